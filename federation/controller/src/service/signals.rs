//! Sets the inputs of placement across sites: costs, weights, data sets and link speeds.

use std::sync::Arc;

use federation_core::{
    Command, RemoveDataSet, Reply, SetCosts, SetDataSet, SetLink, SetWeights, default_data_owner,
};
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, RemoveDataSetRequest, SetCostsRequest, SetDataSetRequest, SetLinkRequest,
    SetWeightsRequest,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn set(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    costs: SetCostsRequest,
) -> Result<Empty, Fault> {
    let at = shared.env.clock.wall();
    propose(shared, request, Command::SetCosts(SetCosts { request: costs, at })).await
}

pub(crate) async fn set_weights(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    SetWeightsRequest { weights }: SetWeightsRequest,
) -> Result<Empty, Fault> {
    let version = shared.confirm().await?.version;
    if weights.price_max.is_some() {
        version.require(ClusterVersion::V35, "a highest price")?;
    }
    let at = (version >= ClusterVersion::BILLING).then(|| shared.env.clock.wall());
    propose(shared, request, Command::SetWeights(SetWeights { weights, at })).await
}

pub(crate) async fn set_data(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    SetDataSetRequest { name, mut set, is_public }: SetDataSetRequest,
) -> Result<Empty, Fault> {
    if set.account.is_none() && !is_public {
        set.account = default_data_owner(&shared.confirm().await?, &name);
    }
    propose(shared, request, Command::SetDataSet(SetDataSet { name, set })).await
}

pub(crate) async fn remove_data(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    RemoveDataSetRequest { name }: RemoveDataSetRequest,
) -> Result<Empty, Fault> {
    let message = format!("there is no data set {name}");
    let hint = "see `federation site residency ls`";
    let none = Fault::new(FaultCode::NotFound, message).with_hint(hint);
    check(shared).await?;
    match audited::propose(shared, request, Command::RemoveDataSet(RemoveDataSet { name })).await? {
        Reply::NoOp(_) => Err(none),
        Reply::Done
        | Reply::Jobs { .. }
        | Reply::Controller(_)
        | Reply::Placed { .. }
        | Reply::Each(_)
        | Reply::Refused(_) => Ok(Empty {}),
    }
}

pub(crate) async fn set_link(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    SetLinkRequest { peer, link }: SetLinkRequest,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    if link.is_none() && state.peers.contains(&peer) && !state.links.contains(&peer) {
        let message = format!("no speed is set for the link to {peer}");
        let hint = "see `federation site link ls`";
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    }
    propose(shared, request, Command::SetLink(SetLink { peer, link })).await
}

async fn check(shared: &Shared) -> Result<(), Fault> {
    shared
        .confirm()
        .await?
        .version
        .require(ClusterVersion::SITES, "changing costs, links or data sets")
}

async fn propose(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    command: Command,
) -> Result<Empty, Fault> {
    check(shared).await?;
    audited::propose(shared, request, command).await?;
    Ok(Empty {})
}
