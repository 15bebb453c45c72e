//! Lists notebooks, deletes their folders, and changes the site's settings for them.

use federation_core::{Command, notebook_views};
use specs::fault::Fault;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::notebook::{
    NotebookRemoval, NotebookSettings, NotebookSettingsChange, NotebookViews,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

const FEATURE: &str = "a notebook";

pub(crate) async fn list(shared: &Shared, request: &ClientRequest) -> Result<NotebookViews, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDPOINTS, FEATURE)?;
    let principal = request.principal()?;
    shared.with_leader(|leader, now| notebook_views(&state, leader, now, principal))
}

pub(crate) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    removal: NotebookRemoval,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::ENDPOINTS, FEATURE)?;
    audited::propose(shared, request, Command::DeleteNotebook(removal)).await?;
    Ok(Empty {})
}

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    change: NotebookSettingsChange,
) -> Result<NotebookSettings, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::ENDPOINTS, FEATURE)?;
    audited::propose(shared, request, Command::SetNotebooks(change)).await?;
    Ok(shared.confirm().await?.notebook_settings.as_deref().cloned().unwrap_or_default())
}
