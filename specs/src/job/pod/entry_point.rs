//! Which jobs depend on the entry point of their image.

use crate::job::JobSpec;

impl JobSpec {
    /// True if the command of some node begins with words from the image's configuration.
    #[must_use]
    pub fn runs_entry_point(&self) -> bool {
        let has_only_arguments = self.pod.as_ref().is_some_and(|pod| pod.keeps_entry_point);
        let first = self.pod.as_ref().and_then(|pod| pod.gang.as_ref()?.first.as_ref());
        let is_for_first = first.is_some_and(|it| it.command.is_empty() || it.keeps_entry_point);
        self.container.is_some() && (self.command.is_empty() || has_only_arguments || is_for_first)
    }

    /// True if the job sends files home from the directory in which its image's own command starts.
    #[must_use]
    pub fn sends_files_from_image(&self) -> bool {
        let Some(files) = &self.files else { return false };
        self.command.is_empty() && files.uploads.is_empty() && files.job_inputs.is_empty()
    }
}
