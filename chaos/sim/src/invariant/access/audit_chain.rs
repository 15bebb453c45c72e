//! The audit log has one entry for each envelope and each recorded refusal. Its numbers have no
//! gaps, each entry names the hash of the one before, and the state holds the newest hash. Source:
//! the invariants of `apply/access/audit.rs`.

use federation_core::{ChainHash, Command, JournalRecord};
use specs::codec::Message;
use specs::wire::client::{AuditEntry, OUTCOME_DONE};

use crate::access::world::proposal::Commit;
use crate::invariant::BrokenProperties;

const PROPERTY: &str = "the audit chain is complete";

/// `stored` is the log before the commit, and `added` are the commit's entries.
pub(crate) fn on_commit(
    stored: &[JournalRecord],
    added: &[JournalRecord],
    commit: &Commit<'_>,
) -> BrokenProperties {
    Vec::from_iter(check(stored, added, commit).err().map(|detail| (PROPERTY, detail)))
}

fn check(
    stored: &[JournalRecord],
    added: &[JournalRecord],
    commit: &Commit<'_>,
) -> Result<(), String> {
    let is_envelope = matches!(commit.command, Command::Audited(_));
    let expected = if let Command::RecordRefusals(it) = commit.command {
        it.refusals.len()
    } else {
        usize::from(is_envelope)
    };
    if added.len() != expected {
        return Err(format!("{} entries instead of {expected}", added.len()));
    }
    let is_done = is_envelope && !commit.effective().is_empty();
    let mut number = stored.len() as u64;
    let mut hash = stored.last().map(|record| record.hash);
    for record in added {
        number += 1;
        let entry = AuditEntry::decode(&record.bytes).map_err(|error| error.to_string())?;
        let previous = hash.map(Vec::from).unwrap_or_default();
        if entry.number != number || record.number != number || entry.previous.0 != previous {
            return Err(format!("entry {} does not follow entry {}", entry.number, number - 1));
        }
        if (entry.outcome == OUTCOME_DONE) != is_done {
            return Err(format!("entry {number} has the outcome {}", entry.outcome));
        }
        hash = Some(record.hash);
    }
    let head = &commit.after.access;
    if head.audit_entries != number || head.audit_hash != hash.map(ChainHash::from_bytes) {
        return Err(format!("the state does not name entry {number} as the newest"));
    }
    Ok(())
}
