//! Notebooks: jobs with a personal endpoint, whose checkpoint is their user's folder. See
//! `specs/decisions/sessions.md`.

use super::files::is_within;
use super::{JobSpec, JobSpecError};

/// The path of a notebook's folder in the work folder.
pub const NOTEBOOK_FOLDER: &str = "notebook";
/// The file of a saved folder that lists its links to other places: a line with the path, and a
/// line with the target. Stores refuse such links, so the notebook's command creates them again.
pub const OUTSIDE_LINKS_FILE: &str = "notebook/.spillway-links";

impl JobSpec {
    #[must_use]
    pub fn is_notebook(&self) -> bool {
        self.expose.as_ref().is_some_and(|expose| expose.is_personal)
    }

    /// Refuses the fields with which a save would lack files, or other users could read them.
    pub(super) fn check_notebook(&self) -> Result<(), JobSpecError> {
        let files = self.files.as_deref().cloned().unwrap_or_default();
        if files.checkpoint.is_none_or(|it| it.path != NOTEBOOK_FOLDER || it.is_sharded) {
            return refuse("spec.checkpoint", "a notebook has the checkpoint `notebook`");
        }
        if self.max_nodes() > 1 || self.tasks_per_node > 1 {
            return refuse("spec.replicas", "a notebook has one task on one node");
        }
        if !files.outputs.is_empty() {
            return refuse("spec.outputs", "a notebook keeps its results in its folder");
        }
        if files.data.iter().any(|mount| is_within(&mount.to, NOTEBOOK_FOLDER)) {
            return refuse("spec.data", "a data set below `notebook` would hide saved files");
        }
        if self.setup.is_some() {
            return refuse("spec.run.setup", "a notebook keeps its packages in its folder");
        }
        Ok(())
    }
}

fn refuse(path: &'static str, reason: &str) -> Result<(), JobSpecError> {
    Err(JobSpecError { path, reason: reason.into() })
}
