//! How an engine starts a delivery (`specs/decisions/engines.md`), and how that process confines
//! itself.

mod confinement;

use std::path::PathBuf;

use gpu_agent_machine::error;
use specs::fault::Fault;
use specs::wire::engine::DeliveryOrder;

use super::node_folders::{self, NodeFolder};

pub(super) const NEEDS_EXIT_FLAG: &str = "--needs-exit";

/// How a delivery is started.
#[derive(Debug, Clone)]
pub struct DeliveryOptions {
    /// What the paths of the directories begin with.
    pub stem: PathBuf,
    /// None if the site has deleted the request. The directories are then only removed.
    pub order: Option<DeliveryOrder>,
    /// The delivery is a child process of its engine, and ends when its standard input is closed.
    pub is_child: bool,
    /// The user that the child of a root engine becomes.
    pub uid: Option<u32>,
}

impl DeliveryOptions {
    /// The arguments of this program that start the delivery.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut words = vec!["engine".into(), "deliver".into(), self.stem.display().to_string()];
        words.extend(self.order.map(|it| format!("--may-have-crashed={}", it.may_have_crashed)));
        words.extend(self.order.filter(|it| it.needs_exit).map(|_| NEEDS_EXIT_FLAG.into()));
        words.extend(self.uid.map(|uid| format!("--uid={uid}")));
        words.extend(self.is_child.then(|| "--child".into()));
        words
    }

    /// Hides the engine's machine from a child process. Call it before any thread is started.
    ///
    /// # Errors
    /// The user is unknown, or the directories cannot be opened.
    pub fn confine(&self) -> Result<(), Fault> {
        let Some(parent) = self.stem.parent().filter(|_| self.is_child) else { return Ok(()) };
        if let Some(uid) = self.uid {
            confinement::become_user(uid)
                .map_err(|why| error::internal(format!("cannot become the user {uid}: {why}")))?;
        }
        confinement::restrict_to(parent, &self.directories()?)
            .map_err(error::disk("confine the delivery to", parent))
    }

    /// A pod sees only the directories of its request, and its volume may map their owner.
    pub fn directories(&self) -> Result<Vec<PathBuf>, Fault> {
        let mut folders = node_folders::with_stem(&self.stem)?;
        if self.is_child {
            folders.retain(NodeFolder::is_own);
        }
        Ok(folders.into_iter().map(|folder| folder.path).collect())
    }
}
