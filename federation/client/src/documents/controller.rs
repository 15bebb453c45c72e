//! Controllers with their status and their versions.

use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::version::{ClusterVersion, Versions};
use specs::wire::client::{
    ControllerStatus, ControllerVersions, ControllerView, HashHolder, HashState,
};

use super::{CellStyle, Item, Listed};

/// A controller's membership record and its own status.
pub struct ControllerRow {
    pub view: ControllerView,
    /// `None` if it did not respond.
    pub status: Option<ControllerStatus>,
    /// The number of log entries that it lacks. `None` if unknown.
    pub lag: Option<u64>,
}

impl ControllerRow {
    pub fn role(&self) -> &'static str {
        match (self.view.leader, self.view.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        }
    }

    pub fn state(&self) -> (CellStyle, &'static str) {
        match &self.status {
            None => (CellStyle::Bad, "unreachable"),
            Some(status) if status.is_full => (CellStyle::Bad, "disk full"),
            Some(status) if status.recovering => (CellStyle::Busy, "restored"),
            Some(_) if !self.view.voter => (CellStyle::Busy, "catching up"),
            Some(_) => (CellStyle::Good, "ready"),
        }
    }
}

impl Listed for HashHolder {
    const KIND: &'static str = "HashHolder";
    const HEADERS: &'static [&'static str] = &["KIND", "NAME", "STATE"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let style = match self.state {
            HashState::Current => CellStyle::Good,
            HashState::Behind | HashState::Unreported => CellStyle::Busy,
            HashState::Missing | HashState::Other => CellStyle::Bad,
        };
        vec![Item::of(&self.kind), Item::of(&self.name), Item::with(style, self.state.as_str())]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    fn json(&self) -> Value {
        json!({ "kind": self.kind, "name": self.name, "state": self.state.as_str() })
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

/// A controller, and the site's version.
pub struct VersionRow {
    pub controller: ControllerVersions,
    pub version: ClusterVersion,
    /// Some controller supports the next version. Until then, no controller counts as blocking it.
    pub is_next_known: bool,
}

impl Listed for VersionRow {
    const KIND: &'static str = "ControllerVersions";
    const HEADERS: &'static [&'static str] =
        &["ID", "ADDRESS", "ROLE", "BUILD", "SUPPORTS", "SITE VERSION", "BLOCKED BY"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let Self { controller, version, is_next_known } = self;
        let known = Versions { oldest: controller.oldest, newest: controller.newest };
        let is_shown = !controller.hinders.is_empty() && (*is_next_known || !controller.heard);
        let hinders = is_shown.then_some(&controller.hinders);
        vec![
            Item::of(controller.id),
            Item::of(&controller.address),
            Item::of(if controller.leader { "leader" } else { "follower" }),
            Item::maybe((!controller.build.is_empty()).then_some(&controller.build)),
            Item::maybe(controller.heard.then_some(known)),
            Item::of(version),
            hinders.map_or_else(|| Item::of("-"), |why| Item::with(CellStyle::Busy, why)),
        ]
    }

    fn name(&self) -> String {
        self.controller.id.to_string()
    }

    fn json(&self) -> Value {
        let Self { controller, .. } = self;
        json!({
            "id": controller.id.to_string(),
            "address": controller.address,
            "leader": controller.leader,
            "build": controller.build,
            "oldest": controller.heard.then_some(controller.oldest.0),
            "newest": controller.heard.then_some(controller.newest.0),
            "heard": controller.heard,
            "hinders": controller.hinders,
        })
    }
}
