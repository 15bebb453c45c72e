//! Lists and deletes the results that a restore has recovered.

use federation_core::{Command, DeleteRecovered, recovered_results};
use specs::fault::Fault;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, RecoveredQuery, RecoveredRemove, RecoveredResults};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(super) async fn list(
    shared: &Shared,
    query: RecoveredQuery,
) -> Result<RecoveredResults, Fault> {
    let state = shared.confirm().await?;
    let stores = shared.with_leader(|leader, _| leader.store_addresses(&state))?;
    Ok(RecoveredResults { stores, ..shared.run_long(|| recovered_results(&state, &query)) })
}

pub(super) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    RecoveredRemove { job }: RecoveredRemove,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::COPIES, "recovering results")?;
    audited::propose(shared, request, Command::DeleteRecovered(DeleteRecovered { job })).await?;
    Ok(Empty {})
}
