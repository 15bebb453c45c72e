//! The data sets that users push. The log checks the rights for each change again.

use federation_core::{
    BeginDataPush, Command, CommitDataPush, State, check_owner, check_push, pushed_set_view,
    pushed_set_views,
};
use specs::fault::Fault;
use specs::id::{AccountId, DataName};
use specs::job::PlacementSpec;
use specs::wire::client::{
    DataChange, DataDelete, DataPush, DataQuery, DataResidency, PushedSetView, PushedSetViews,
    UploadTarget,
};

use super::files::upload_target;
use super::stores::check_store_started;
use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Checks a push before its first byte is sent, and names the stores.
pub(crate) async fn prepare(
    shared: &Shared,
    request: &ClientRequest,
    push: DataPush,
) -> Result<UploadTarget, Fault> {
    let state = shared.confirm().await?;
    let owner = authorize(shared, request, &state, &push.name)?;
    let at = shared.env.clock.wall();
    check_store_started(shared, &state)?;
    check_push(&state, &push, at)?;
    let DataResidency { countries, sites } = push.residency.clone().unwrap_or_default();
    let placement = PlacementSpec { spill: false, sites, residency: countries };
    let target = upload_target(shared, &state, owner, placement)?;
    if !push.folders.is_empty() {
        audited::propose(shared, request, Command::BeginDataPush(BeginDataPush { push, at }))
            .await?;
    }
    Ok(target)
}

pub(crate) async fn commit(
    shared: &Shared,
    request: &ClientRequest,
    push: DataPush,
) -> Result<PushedSetView, Fault> {
    let name = push.name.clone();
    authorize(shared, request, &shared.confirm().await?, &name)?;
    let at = shared.env.clock.wall();
    audited::propose(shared, request, Command::CommitDataPush(CommitDataPush { push, at })).await?;
    pushed_set_view(&shared.confirm().await?, request.principal()?, &name)
}

pub(crate) async fn change(
    shared: &Shared,
    request: &ClientRequest,
    change: DataChange,
) -> Result<PushedSetView, Fault> {
    let before = owned(shared, request, &change.name).await?;
    audited::propose(shared, request, Command::ChangeData(change)).await?;
    let after = pushed_set_view(&shared.confirm().await?, request.principal()?, &before.name);
    // A removed data set disappears with its last rule.
    Ok(after.unwrap_or(PushedSetView { residency: DataResidency::default(), ..before }))
}

/// Returns the data set as it was.
pub(crate) async fn delete(
    shared: &Shared,
    request: &ClientRequest,
    delete: DataDelete,
) -> Result<PushedSetView, Fault> {
    let before = owned(shared, request, &delete.name).await?;
    audited::propose(shared, request, Command::DeleteData(delete)).await?;
    Ok(before)
}

pub(crate) async fn list(
    shared: &Shared,
    request: &ClientRequest,
    query: DataQuery,
) -> Result<PushedSetViews, Fault> {
    let state = shared.confirm().await?;
    let views = pushed_set_views(&state, request.principal()?, &query)?;
    let stores = shared.with_leader(|leader, _| leader.store_addresses(&state))?;
    Ok(PushedSetViews { stores, ..views })
}

async fn owned(
    shared: &Shared,
    request: &ClientRequest,
    name: &DataName,
) -> Result<PushedSetView, Fault> {
    let state = shared.confirm().await?;
    authorize(shared, request, &state, name)?;
    pushed_set_view(&state, request.principal()?, name)
}

fn authorize(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    name: &DataName,
) -> Result<AccountId, Fault> {
    check_owner(state, request.principal()?, name).inspect_err(|fault| {
        audited::note_refusal(shared, request, &format!("data/{name}"), fault.code);
    })
}
