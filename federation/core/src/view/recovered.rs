//! Lists the results that a restore has recovered.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use federation_state::state::State;
use federation_state::state::restore::ResultSender;
use specs::job::files::{Folder, FolderId};
use specs::wire::client::{RecoveredQuery, RecoveredResult, RecoveredResults};
use specs::wire::parts::NodeFolder;

/// A page ends with the job that reaches this number of parts.
const PAGE_PARTS: usize = 10_000;

/// One page, without the addresses of stores.
#[must_use]
pub fn recovered_results(state: &State, query: &RecoveredQuery) -> RecoveredResults {
    let first = query.cursor.as_ref().map_or(Bound::Unbounded, Bound::Included);
    let mut results = BTreeMap::new();
    let mut parts = 0;
    let mut last_job = None;
    let mut cursor = None;
    for (id, recovered) in state.recovered.range::<FolderId, _>((first, Bound::Unbounded)) {
        let Some(job) = id.job.filter(|job| query.job.is_none_or(|it| it == *job)) else {
            continue;
        };
        let Some(stored) = state.folders.get(id) else { continue };
        if last_job.replace(job) != Some(job) && parts >= PAGE_PARTS {
            cursor = Some(id.clone());
            break;
        }
        parts += recovered.senders.len();
        for ResultSender { epoch, node } in &recovered.senders {
            let result = results.entry((&id.account, job, *epoch)).or_insert(RecoveredResult {
                job,
                epoch: *epoch,
                account: id.account.clone(),
                parts: Vec::new(),
                keep_until: stored.keep_until,
            });
            let folder = Folder { id: id.clone(), bytes: stored.bytes, files: stored.files };
            result.parts.push(NodeFolder { node: Some(node.clone()), folder });
            result.keep_until = result.keep_until.min(stored.keep_until);
        }
    }
    let results = results.into_values().collect();
    RecoveredResults { revision: state.revision, results, stores: Vec::new(), cursor }
}
