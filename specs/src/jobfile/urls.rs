//! URLs in the path fields of a job file. No reason repeats a URL, because it may contain a token.

use super::error::{JobFileError, Path};
use super::raw::RawRun;
use crate::job::buckets::{BucketUrl, SCHEME, is_url};

pub(super) const PATH_HINT: &str =
    "only `spec.inputs[].from` (--input) and `spec.outputs[].to` (--outputs PATH=URL) take `s3://`";
pub(super) const OUTPUT_HINT: &str = "name the path that the job writes too: \
    `--outputs results=s3://BUCKET/KEY`, or `{from: results, to: s3://BUCKET/KEY}` in a job file";
pub(super) const CHECKPOINT_HINT: &str = "checkpoints stay in the site's stores: name a path such as \
    `ckpt`, and add `--outputs ckpt=s3://BUCKET/KEY` for a copy when the job ends";

pub(super) fn bucket_url(text: &str, path: Path) -> Result<BucketUrl, JobFileError> {
    if !text.starts_with(SCHEME) {
        let error =
            JobFileError::new(path, "only URLs of the form `s3://BUCKET/KEY` are supported");
        return Err(error.with_hint(alternative(text)));
    }
    if text.contains(['*', '?', '$']) {
        return Err(JobFileError::new(path, "patterns, variables and queries are not expanded")
            .with_hint("name one object, or a prefix for all objects below it"));
    }
    text.parse::<BucketUrl>().map_err(|reason| JobFileError::new(path, reason))
}

fn alternative(text: &str) -> &'static str {
    let scheme = text.split_once(':').map_or("s3", |(scheme, _)| scheme);
    match scheme.to_ascii_lowercase().as_str() {
        "s3" | "s3a" => "begin it with `s3://`, in lower case and with two slashes",
        "gs" | "r2" => "write `s3://`; an admin registers the service's S3 endpoint",
        "file" => "write a local path without `file://`",
        _ => "transfer these files in the job's command, or download them with `--setup`",
    }
}

pub(super) fn refuse_url(text: &str, path: &Path, hint: &str) -> Result<(), JobFileError> {
    if !is_url(text) {
        return Ok(());
    }
    Err(JobFileError::new(path.clone(), "is a URL, but has to be a path").with_hint(hint))
}

/// Refuses URLs in the paths of `spec.run`.
pub(super) fn check_run(run: &RawRun) -> Result<(), JobFileError> {
    refuse_url(&run.workdir, &Path::of("spec.run.workdir"), PATH_HINT)?;
    refuse_url(&run.stdout, &Path::of("spec.run.stdout"), PATH_HINT)?;
    refuse_url(&run.stderr, &Path::of("spec.run.stderr"), PATH_HINT)?;
    // The colon of `/data://data` separates two paths.
    for (index, mount) in run.mounts.iter().enumerate().filter(|(_, it)| !it.starts_with('/')) {
        refuse_url(mount, &Path::of("spec.run.mounts").index(index), PATH_HINT)?;
    }
    Ok(())
}
