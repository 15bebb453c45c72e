//! What a restore or a rollback returns to.

use federation_core::{JournalRecord, State};
use specs::id::KeyId;
use specs::usage::UsageEntry;

use super::model::AccessModel;

/// A copy of the controller's disk, and the model at that time.
#[derive(Clone)]
pub(crate) struct Backup {
    pub(crate) state: State,
    pub(crate) term: u64,
    pub(crate) audit: Vec<JournalRecord>,
    pub(crate) usage: Vec<UsageEntry>,
    pub(crate) model: AccessModel,
    pub(crate) admin_key: KeyId,
}
