//! `federation job cp`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use federation_client::documents::job_file::EnvValues;
use federation_client::jobs::files::copy::{Copier, CopyRequest};
use federation_client::jobs::files::{self, FEATURE};
use federation_client::jobs::show::{Extent, read};
use federation_client::{Client, display, documents};
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{EXIT_TIMED_OUT, Failure, Outcome};
use federation_terminal::options::local_path;
use federation_terminal::output::{self, note};
use specs::fault::FaultCode;
use specs::id::{JobId, NodeId};
use specs::job::files::{FileSpec, normalize};
use specs::version::ClusterVersion;
use specs::wire::client::{JobState, JobView};

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// JOB:PATH in the job's outputs or checkpoint, such as `train:results` or
    /// `'sweep[3]:results'`; without a path, all outputs
    #[arg(value_name = "JOB[:PATH]")]
    source: String,
    /// The local folder that receives a folder's content, or the file to write. Existing files with
    /// the same names are replaced
    #[arg(value_name = "DEST", value_hint = ValueHint::AnyPath, value_parser = local_path())]
    destination: PathBuf,
    /// Copy only the files from this node of a multi-node job
    #[arg(long)]
    node: Option<NodeId>,
    /// Copy from the checkpoint, also if the path is among the outputs
    #[arg(long)]
    checkpoint: bool,
    /// Copy from this kept checkpoint: its number or label in `job show`, or `previous`
    #[arg(long, value_name = "NAME")]
    from_checkpoint: Option<String>,
}

pub(crate) async fn run(app: &App, args: CopyArgs) -> Outcome<()> {
    let advice = "repeat the command; it continues where it stopped";
    let work = unless_interrupted(Box::pin(copy_all(app, &args)), || advice.into());
    let Some(span) = app.timeout() else { return work.await };
    app.env().timeout(span, work).await.unwrap_or_else(|_| {
        note(&format!("the copy is not complete after {}; {advice}", display::span(span)));
        Err(Failure::Exit(EXIT_TIMED_OUT))
    })
}

async fn copy_all(app: &App, args: &CopyArgs) -> Outcome<()> {
    let (text, path) = args.source.split_once(':').unwrap_or((&args.source, ""));
    if text.starts_with(['.', '/']) || text.is_empty() {
        return Err(Failure::usage(format!("`{}` names no job", args.source))
            .with_hint("`job cp` copies from a job; to send files, use `job run --upload`"));
    }
    if args.destination == Path::new("-") {
        return Err(
            Failure::usage("`job cp` does not write to standard output").with_hint("name a file")
        );
    }
    let path = normalize(path).map_err(Failure::usage)?;
    let mut client = app.client_for_waiting()?;
    client.require_version(ClusterVersion::FILES, FEATURE).await?;
    let shown_jobs = read(&mut client, text, EnvValues::Hidden, Extent::All).await?;
    let no_files = FileSpec { keeps_no_outputs: true, ..FileSpec::default() };
    let files = shown_jobs.spec.files.as_deref().unwrap_or(&no_files);
    let is_checkpoint = args.checkpoint || args.from_checkpoint.is_some();
    let request = CopyRequest {
        path,
        node: args.node.clone(),
        checkpoint: is_checkpoint,
        timeout: app.timeout(),
    };
    let copier = Copier::new(request, text, files)?.with_checkpoint(args.from_checkpoint.clone());
    let jobs = &shown_jobs.views.jobs;
    copier.request_snapshots(&mut client, text, jobs).await?;
    let reruns = reruns(&mut client, text, shown_jobs.spec.array).await?;
    let mut exit_code = None;
    for job in jobs {
        let mut destination = args.destination.clone();
        if jobs.len() > 1 {
            // The final slash makes it a folder, also for a file.
            destination.push(format!("{}/", job.array_index));
        }
        let job = reruns.get(&job.id).unwrap_or(job);
        let has_succeeded = job.state == JobState::Finished && job.exit_code == Some(0);
        if !is_checkpoint && job.state.is_terminal() && !has_succeeded {
            let name = documents::job::name(job);
            note(&format!("warning: {name} did not succeed, so its results may be incomplete"));
        }
        if let Err(failure) =
            copier.copy(&mut client, job, &destination).await.map_err(Failure::from)
        {
            // The other elements of an array would wait for the same store.
            if failure.code() == Some(FaultCode::Unreachable) {
                return Err(failure);
            }
            output::failure(&failure, app.terminal());
            exit_code.get_or_insert(failure.exit_code());
        }
    }
    client.close().await;
    exit_code.map_or(Ok(()), |code| Err(Failure::Exit(code)))
}

/// The successful reruns of an array's failed elements, by element.
async fn reruns(client: &mut Client, text: &str, length: u32) -> Outcome<BTreeMap<JobId, JobView>> {
    let mut reruns = BTreeMap::new();
    if length == 1 {
        return Ok(reruns);
    }
    for view in files::read(client, text).await?.jobs {
        let Some(id) = view.rerun else { continue };
        note(&format!("note: element {} is copied from its rerun {id}", view.array_index));
        let shown = read(client, &id.to_string(), EnvValues::Hidden, Extent::All).await?;
        reruns.extend(shown.views.jobs.into_iter().map(|rerun| (view.job, rerun)));
    }
    Ok(reruns)
}
