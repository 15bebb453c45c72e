//! Reads the status of every controller, for `controller ls` and `doctor`.

use federation_client::Stale;
use federation_client::documents::controller::ControllerRow;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use specs::fault::FaultCode;
use specs::id::Revision;
use specs::unit::Millis;
use specs::wire::client::{ControllerViews, Empty};
use specs::wire::method::rpc;

/// How long a listing of the controllers waits for a leader before it accepts stale data.
const LEADER_SPAN: Millis = Millis(4_000);
/// How long a controller may take to report its status.
const STATUS_SPAN: Millis = Millis(1_500);

/// The controllers of a site, each with its own status.
pub(crate) struct Survey {
    pub(crate) rows: Vec<ControllerRow>,
    pub(crate) revision: Revision,
    pub(crate) stale: Option<Stale>,
}

/// Reads the members from the leader, or from any controller if there is no leader. Then requests
/// the status of each member.
pub(crate) async fn survey(app: &App) -> Outcome<Survey> {
    let mut client = app.client_with_timeout_max(LEADER_SPAN)?;
    let views: ControllerViews = match client.call(rpc::ControllerList, &Empty {}).await {
        Ok(views) => views,
        Err(failure) if is_leaderless(failure.code()) && !client.is_stale() => {
            client.accept_stale();
            client.call(rpc::ControllerList, &Empty {}).await?
        }
        Err(failure) => return Err(failure.into()),
    };
    let statuses = views
        .controllers
        .iter()
        .map(|view| client.call_at(&view.address, rpc::ControllerStatus, &Empty {}, STATUS_SPAN));
    let statuses = futures::future::join_all(statuses).await;
    let stale = client.close().await;
    let last = statuses.iter().flatten().map(|status| status.last_log).max().unwrap_or(0);
    let last = last.max(views.last_log);
    let mut rows = Vec::new();
    for (view, status) in views.controllers.into_iter().zip(statuses) {
        // Another process may have the address.
        let status = status.ok().filter(|status| status.id == view.id);
        let stored = status.as_ref().map_or(view.matched, |status| status.last_log);
        let lag = (status.is_some() || view.matched > 0).then(|| last.saturating_sub(stored));
        rows.push(ControllerRow { view, status, lag });
    }
    Ok(Survey { rows, revision: views.revision, stale })
}

/// True if the site may have no leader at present.
fn is_leaderless(code: FaultCode) -> bool {
    [FaultCode::NotLeader, FaultCode::Timeout, FaultCode::Unreachable, FaultCode::Busy]
        .contains(&code)
}
