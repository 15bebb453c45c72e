//! Lists and verifies the audit log, and commits the entries that other controllers send.

use federation_core::{ChainHash, Command, RecordRefusals, RefusedRequest};
use specs::fault::Fault;
use specs::version::ClusterVersion;
use specs::wire::client::{AuditEntries, AuditList, AuditPosition, AuditVerified, AuditVerify};
use specs::wire::method::Method;

use crate::access::pending_audit::AuditBatch;
use crate::audit::{query, verify};
use crate::journals::unreadable;
use crate::shared::Shared;

pub(crate) async fn commit(shared: &Shared, batch: AuditBatch) -> Result<(), Fault> {
    // An envelope with commands would let a follower act for a user without the leader's checks.
    let reads = batch.reads.into_iter().filter(|read| read.commands.is_empty());
    let mut commands: Vec<Command> = reads.map(Command::Audited).collect();
    let mut refusals = batch.refusals;
    let version = shared.group.version();
    refusals.iter_mut().for_each(|refusal| replace_new_method(&mut refusal.request, version));
    if !refusals.is_empty() {
        commands.push(Command::RecordRefusals(RecordRefusals { refusals }));
    }
    shared.agree(&commands).await.map(drop)
}

/// A member stops at a log entry with a method that it does not know. Until the site's version
/// excludes such members, a refusal names a new method only as its object.
fn replace_new_method(request: &mut RefusedRequest, version: ClusterVersion) {
    if version < request.method.since() {
        request.object = format!("method/{}", request.method);
        request.method = Method::UserWhoami;
    }
}

pub(crate) async fn list(shared: &Shared, args: AuditList) -> Result<AuditEntries, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::USERS, "the audit log")?;
    if args.before == 0 {
        // The listing includes this controller's refusals so far.
        let batch = shared.pending_audit.take(true);
        if commit(shared, batch.clone()).await.is_err() {
            shared.pending_audit.restore(batch);
        }
    }
    let newest = shared.group.state().access.audit_entries;
    let page = shared.group.journals().audit.off_thread(move |store| {
        store.flush(newest);
        query::list(store, &args, newest)
    });
    page.await.map_err(|error| unreadable(&error))
}

/// Verifies a part of this controller's copy against its own state.
pub(crate) async fn verify(
    shared: &Shared,
    AuditVerify { after }: AuditVerify,
) -> Result<AuditVerified, Fault> {
    let state = shared.group.state();
    state.version.require(ClusterVersion::USERS, "the audit log")?;
    let hash = state.access.audit_hash.map(ChainHash::to_blob).unwrap_or_default();
    let head = AuditPosition { number: state.access.audit_entries, hash };
    let store = &shared.group.journals().audit;
    let progress = store.off_thread(move |store| {
        store.flush(head.number);
        verify::verify(store, after, &head)
    });
    let progress = progress.await.map_err(|error| unreadable(&error))?;
    Ok(AuditVerified {
        controller: shared.id,
        first: store.status().index.dropped + 1,
        reached: progress.reached,
        is_complete: progress.is_complete,
        defects: progress.defects,
    })
}

#[cfg(test)]
mod tests {
    use specs::fault::FaultCode;
    use specs::wire::client::Actor;

    use super::*;

    /// The number of methods in the first release.
    const RELEASED_METHODS: usize = 130;

    #[test]
    fn the_log_of_the_first_release_gets_only_its_own_methods() {
        let is_kept = Method::ALL.iter().map(|method| {
            let mut request = RefusedRequest {
                actor: Actor::default(),
                gateway: None,
                method: *method,
                object: String::new(),
                code: FaultCode::Forbidden,
                claims: String::new(),
            };
            replace_new_method(&mut request, ClusterVersion::FILES);
            request.method == *method
        });
        let kept = is_kept.filter(|is_kept| *is_kept).count();
        assert_eq!(kept, RELEASED_METHODS, "a new method needs a new site version in its row");
    }
}
