//! Which files are a job's results, and which of them its next attempt gets.
//! `specs/manual/use/files.md` describes these rules.

use alloc::string::String;

use super::checkpoint_logs::matches_name;
use super::files::{FileSpec, is_within, normalize};
use super::{JobClass, JobSpec};

/// Most bytes in the default results of one node.
pub const DEFAULT_RESULT_BYTES_MAX: u64 = 10 << 30;
/// Most files in the default results of one node.
pub const DEFAULT_RESULT_FILES_MAX: usize = 200_000;

crate::message! {
    /// A home fixes them when it admits the job. The default is that of a job that was admitted
    /// below `ClusterVersion::V35`.
    #[derive(Copy, Default)]
    pub struct OutputRules {
        /// The job names no outputs, so its new and changed files are its results.
        1 => has_default_results: bool,
        /// Each attempt starts with the named outputs of the one before it.
        2 => restores_outputs: bool,
        /// The same, for the files among its results that get its standard output or error.
        3 => restores_streams: bool,
    }
}

impl OutputRules {
    #[must_use]
    pub fn restores_any(self) -> bool {
        self.restores_outputs || self.restores_streams
    }
}

impl JobSpec {
    /// The rules for a job that is admitted now.
    #[must_use]
    pub fn output_rules(&self) -> OutputRules {
        let Some(files) = &self.files else { return OutputRules::default() };
        let is_batch =
            self.expose.is_none() && !self.launch.is_interactive && self.class != JobClass::Service;
        let has_default_results = is_batch && files.outputs.is_empty() && !files.keeps_no_outputs;
        let streams = [&self.output_files.stdout, &self.output_files.stderr];
        let streams = streams.into_iter().flat_map(|pattern| normalize(pattern));
        let restores_streams = streams.filter(|pattern| !pattern.is_empty()).any(|pattern| {
            has_default_results || files.outputs.iter().any(|it| may_contain(it, &pattern))
        });
        let restores_outputs = files.has_outputs_beside_checkpoint() && !files.omits_outputs();
        OutputRules { has_default_results, restores_outputs, restores_streams }
    }
}

impl FileSpec {
    /// True if the job has a checkpoint, and an output that is not inside it.
    #[must_use]
    pub fn has_outputs_beside_checkpoint(&self) -> bool {
        let Some(checkpoint) = &self.checkpoint else { return false };
        self.outputs.iter().any(|output| !is_within(output, &checkpoint.path))
    }

    /// True for `checkpoint.outputs: false`.
    #[must_use]
    pub fn omits_outputs(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.omits_outputs)
    }
}

/// True if the pattern names a path in the output, for some values of its placeholders.
fn may_contain(output: &str, pattern: &str) -> bool {
    let mut patterns = pattern.split('/');
    output.split('/').filter(|name| !name.is_empty()).all(|name| {
        patterns.next().is_some_and(|it| matches_name(&with_wildcards(it), name.as_bytes()))
    })
}

/// Slurm's placeholders may have a width, as in `%4a`.
fn with_wildcards(pattern: &str) -> String {
    let mut text = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        if c == '%' {
            chars.find(|c| !c.is_ascii_digit());
        }
        text.push(if c == '%' { '*' } else { c });
    }
    text
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::vec::Vec;

    use super::*;
    use crate::job::files::CheckpointSpec;

    fn job(outputs: &[&str], checkpoint: Option<&str>, stdout: &str) -> JobSpec {
        let checkpoint =
            checkpoint.map(|path| CheckpointSpec { path: path.into(), ..Default::default() });
        let outputs = Vec::from_iter(outputs.iter().map(|path| String::from(*path)));
        let files = FileSpec { outputs, checkpoint, ..FileSpec::default() };
        let mut spec = JobSpec { files: Some(Box::new(files)), ..JobSpec::sample() };
        spec.output_files.0.stdout = stdout.into();
        spec
    }

    #[test]
    fn only_a_batch_job_without_named_outputs_has_default_results() {
        let mut spec = job(&[], None, "");
        assert!(spec.output_rules().has_default_results);
        assert!(!job(&["results"], None, "").output_rules().has_default_results);
        assert!(!JobSpec::sample().output_rules().has_default_results);
        let service = JobSpec { class: JobClass::Service, ..spec.clone() };
        assert!(!service.output_rules().has_default_results);
        spec.launch.0.is_interactive = true;
        assert!(!spec.output_rules().has_default_results);
    }

    #[test]
    fn outputs_beside_a_checkpoint_are_restored() {
        assert!(job(&["results"], Some("ckpt"), "").output_rules().restores_outputs);
        assert!(job(&[""], Some("ckpt"), "").output_rules().restores_outputs);
        assert!(!job(&["ckpt/best"], Some("ckpt"), "").output_rules().restores_outputs);
        assert!(!job(&["results"], None, "").output_rules().restores_outputs);
    }

    #[test]
    fn a_file_for_standard_output_is_restored_if_it_can_be_a_result() {
        for (output, pattern, expected) in [
            ("logs", "./logs/%x-%j.out", true),
            ("rank-0.txt", "rank-%2t.txt", true),
            ("", "out", true),
            ("model", "%x-%j.out", false),
            ("logs/a", "logs", false),
            ("", "/tmp/out", false),
        ] {
            let rules = job(&[output], None, pattern).output_rules();
            assert_eq!(rules.restores_streams, expected, "{pattern} in {output}");
        }
    }
}
