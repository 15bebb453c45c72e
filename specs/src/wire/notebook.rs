//! Notebooks, and a site's settings for them. See `specs/decisions/sessions.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::client::JobState;
use crate::fault::{Fault, FaultCode};
use crate::id::{AccountId, ExposedName, JobId, UserId};
use crate::job::expose::EndpointId;
use crate::unit::{Millis, Timestamp};

const IMAGES_MAX: usize = 32;
const COMMAND_BYTES_MAX: usize = 4_096;

crate::message! {
    /// The defaults with which clients start a notebook.
    pub struct NotebookSettings {
        /// The first is the default. Without any, a notebook uses the programs of its node.
        1 => images: Vec<String>,
        /// Jupyter's program and its arguments, quoted as in a shell.
        2 => command: String,
        /// Zero for none.
        3 => idle_limit: Millis,
    }

    /// Absent fields keep their values.
    #[derive(Default)]
    pub struct NotebookSettingsChange {
        1 => images: Option<NotebookImages>,
        2 => command: Option<String>,
        3 => idle_limit: Option<Millis>,
    }

    pub struct NotebookImages {
        1 => names: Vec<String>,
    }

    pub struct NotebookView {
        1 => name: ExposedName,
        2 => account: AccountId,
        3 => user: UserId,
        /// It belongs to the caller, and not to an earlier user of the same name.
        4 => is_own: bool,
        /// The latest start.
        5 => job: JobId,
        /// None once that job has ended.
        6 => state: Option<JobState>,
        /// The last save of a stopped attempt is in transit.
        7 => is_saving: bool,
        8 => saved: Option<NotebookSave>,
        /// The obstacle of a later save, or what the last one lacks; usually empty.
        9 => warning: String,
        /// The latest start has neither ended nor been cancelled, so no other one is admitted.
        10 => is_active: bool,
    }

    /// The stored folder with which a notebook starts.
    pub struct NotebookSave {
        /// The job whose checkpoint it is.
        1 => job: JobId,
        2 => at: Timestamp,
        3 => bytes: u64,
        4 => files: u64,
    }

    /// The caller's notebooks. An admin gets those of all users.
    pub struct NotebookViews {
        1 => notebooks: Vec<NotebookView>,
        2 => settings: NotebookSettings,
        /// The account of the caller's jobs that name none.
        3 => default_account: Option<AccountId>,
    }

    /// Deletes every save of the notebook that this job has run.
    pub struct NotebookRemoval {
        1 => job: JobId,
    }
}

impl Default for NotebookSettings {
    fn default() -> Self {
        Self { images: Vec::new(), command: "jupyter-lab".into(), idle_limit: Millis(3_600_000) }
    }
}

impl NotebookSettingsChange {
    /// # Errors
    /// `invalid-argument` if the result exceeds a limit.
    pub fn onto(self, before: NotebookSettings) -> Result<NotebookSettings, Fault> {
        let images = self.images.map_or(before.images, |images| images.names);
        if images.len() > IMAGES_MAX {
            let message = format!("a site offers at most {IMAGES_MAX} images for notebooks");
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        let command = self.command.unwrap_or(before.command);
        if command.trim().is_empty() || command.len() > COMMAND_BYTES_MAX {
            let message = format!("the command of notebooks has 1 to {COMMAND_BYTES_MAX} bytes");
            return Err(Fault::new(FaultCode::InvalidArgument, message));
        }
        let idle_limit = self.idle_limit.unwrap_or(before.idle_limit);
        Ok(NotebookSettings { images, command, idle_limit })
    }
}

impl NotebookView {
    #[must_use]
    pub fn endpoint(&self) -> EndpointId {
        let user = Some(self.user.clone());
        EndpointId { account: self.account.clone(), name: self.name.clone(), user }
    }
}
