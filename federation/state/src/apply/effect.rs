//! Effects of a change: keys, never payloads. The shell reads the state when it executes one.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{NodeId, SiteId};
use specs::unit::Timestamp;

use crate::state::{CredentialKey, State};

/// An action that a change of state requires. A lost effect only costs time: agents, peers and the
/// leader poll anyway.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The node's orders changed: prompt its agent to report.
    SyncNode(NodeId),
    /// Something changed that concerns a peer: send it a report, and prompt it to report.
    SyncPeer(SiteId),
    /// Capacity or the queue changed: plan.
    Plan,
    /// The sites or the keys that may connect changed.
    SyncTrust,
    /// The site's controllers changed.
    SyncMembers,
}

/// An encoded entry of the audit log or of the usage journal, ready to be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalRecord {
    pub number: u64,
    pub bytes: Vec<u8>,
    pub hash: [u8; 32],
}

/// The entries that commands have produced.
#[derive(Debug, Default)]
pub struct JournalRecords {
    pub audit: Vec<JournalRecord>,
    pub usage: Vec<JournalRecord>,
}

/// The effects of one command, collected while it is applied.
#[derive(Debug, Default)]
pub struct Effects {
    keys: Vec<Effect>,
    /// The new entries of the usage journal.
    pub(crate) usage: Vec<JournalRecord>,
    pub(crate) secret_uses: Vec<SecretUseEvent>,
}

/// An attempt or a store that gets secrets. It becomes an entry of the audit log.
#[derive(Debug)]
pub(crate) struct SecretUseEvent {
    pub at: Timestamp,
    pub submitter: String,
    /// The names and values of the attributes that say who gets them, and for what.
    pub purpose: Vec<(&'static str, String)>,
    pub secrets: Vec<CredentialKey>,
}

impl Effects {
    pub(crate) fn insert(&mut self, effect: Effect) {
        self.keys.push(effect);
    }

    /// Sorted, without duplicates.
    pub(crate) fn into_sorted(mut self) -> Vec<Effect> {
        self.keys.sort_unstable();
        self.keys.dedup();
        self.keys
    }
}

/// Notifies the homes that hold grants on the node of a change of the node.
pub(crate) fn sync_homes(state: &State, fx: &mut Effects, node: &NodeId) {
    let Some(node) = state.nodes.get(node) else { return };
    for grant in node.gpus.iter().filter_map(|gpu| gpu.grant) {
        if let Some(grant) = state.grants.get(&grant) {
            fx.insert(Effect::SyncPeer(grant.home.clone()));
        }
    }
}
