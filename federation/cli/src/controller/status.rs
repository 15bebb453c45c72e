//! Reads the status of every controller, for `controller ls` and `doctor`.

use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::Revision;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{ControllerStatus, ControllerView, ControllerViews, Empty};
use specs::wire::method::Method;

use crate::app::App;
use crate::client::Stale;
use crate::error::Outcome;
use crate::output::{CellStyle, Item, Listed};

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
    let views: ControllerViews = match client.read(Method::ControllerList, &Empty {}).await {
        Ok(views) => views,
        Err(failure) if failure.code().is_some_and(is_leaderless) && !client.is_stale() => {
            client.accept_stale();
            client.read(Method::ControllerList, &Empty {}).await?
        }
        Err(failure) => return Err(failure),
    };
    let statuses = views.controllers.iter().map(|view| {
        let method = Method::ControllerStatus;
        client.call_at::<ControllerStatus>(&view.address, method, &Empty {}, STATUS_SPAN)
    });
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

/// A controller's membership record and its own status.
pub(crate) struct ControllerRow {
    pub(crate) view: ControllerView,
    /// `None` if it did not respond.
    pub(crate) status: Option<ControllerStatus>,
    /// The number of log entries that it lacks. `None` if unknown.
    pub(crate) lag: Option<u64>,
}

impl ControllerRow {
    fn role(&self) -> &'static str {
        match (self.view.leader, self.view.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        }
    }

    fn state(&self) -> (CellStyle, &'static str) {
        match &self.status {
            None => (CellStyle::Bad, "unreachable"),
            Some(status) if status.is_full => (CellStyle::Bad, "disk full"),
            Some(status) if status.recovering => (CellStyle::Busy, "restored"),
            Some(_) if !self.view.voter => (CellStyle::Busy, "catching up"),
            Some(_) => (CellStyle::Good, "ready"),
        }
    }
}

impl Listed for ControllerRow {
    const KIND: &'static str = "Controller";
    const HEADERS: &'static [&'static str] =
        &["ID", "ADDRESS", "ROLE", "STATE", "LAG", "APPLIED", "SNAPSHOT", "CONNECTED"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (cell_style, state) = self.state();
        let status = self.status.as_ref();
        vec![
            Item::of(self.view.id),
            Item::of(&self.view.address),
            Item::of(self.role()),
            Item::with(cell_style, state),
            Item::maybe(self.lag),
            Item::maybe(status.map(|status| status.applied)),
            Item::maybe(status.map(|status| status.snapshot)),
            Item::of(if self.view.own { "*" } else { "" }),
        ]
    }

    fn name(&self) -> String {
        self.view.id.to_string()
    }

    fn json(&self) -> Value {
        let view = &self.view;
        let status = self.status.as_ref();
        json!({
            "id": view.id.to_string(),
            "address": view.address,
            "role": self.role(),
            "state": self.state().1,
            "leader": view.leader,
            "voter": view.voter,
            "matched": view.matched,
            "own": view.own,
            "reachable": status.is_some(),
            "lag": self.lag,
            "applied": status.map(|status| status.applied),
            "snapshot": status.map(|status| status.snapshot),
            "term": status.map(|status| status.term),
            "version": status.map(|status| status.version.clone()),
            "heard_ms": view.heard.map(|heard| heard.0),
        })
    }
}
