//! `federation node ls --reason`.

use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::wire::client::{NodeState, NodeView};
use specs::wire::node::{NodeOutage, RebootPhase};

use super::{all, state_word};
use crate::app::App;
use crate::error::Outcome;
use crate::options::FormatArgs;
use crate::output::{self, Item, Listed};

/// A node that is out of service.
struct OutageRow(NodeView);

pub(super) async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let (views, stale) = all(app).await?;
    let rows: Vec<OutageRow> = views.nodes.into_iter().filter_map(OutageRow::of).collect();
    app.output(format).as_of(stale).list(&rows, Some(views.revision))
}

/// The outage in one line; empty for a node in service.
pub(super) fn text(view: &NodeView) -> String {
    let Some(outage) = &view.outage else { return String::new() };
    let mut text = outage.reason.clone();
    if !outage.by.is_empty() {
        text = format!("{text}, by {}", outage.by);
    }
    if outage.since != Timestamp::ZERO {
        text = format!("{text}, since {}", output::moment(outage.since));
    }
    text
}

pub(super) fn json(outage: &NodeOutage) -> Value {
    json!({
        "reason": outage.reason,
        "by": outage.by,
        "since_ms": output::moment_ms(outage.since),
    })
}

impl OutageRow {
    fn of(mut view: NodeView) -> Option<Self> {
        if view.state == NodeState::Ready {
            return None;
        }
        // A controller of an earlier release reports neither the author nor the time.
        if view.outage.is_none() {
            let known = [&view.drained, &view.unsound].into_iter().find(|text| !text.is_empty());
            let reason = known.cloned().unwrap_or_else(|| view.state.to_string());
            view.outage = Some(NodeOutage { reason, by: String::new(), since: Timestamp::ZERO });
        }
        Some(Self(view))
    }

    fn state(&self) -> &'static str {
        let view = &self.0;
        if view.reboot.as_ref().is_some_and(|reboot| reboot.phase == RebootPhase::Rebooting) {
            return "rebooting";
        }
        match view.state {
            NodeState::Suspected | NodeState::Awaited => view.state.as_str(),
            NodeState::Draining
                if view.draining && view.jobs.is_empty() && view.hidden_jobs == 0 =>
            {
                "drained"
            }
            NodeState::Draining if view.draining => "draining",
            NodeState::Draining | NodeState::Ready => state_word(view),
        }
    }
}

impl Listed for OutageRow {
    const KIND: &'static str = NodeView::KIND;
    const HEADERS: &'static [&'static str] = &["NODE", "STATE", "SINCE", "BY", "REASON"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let outage = self.0.outage.as_ref();
        let since = outage.map(|it| it.since).filter(|since| *since != Timestamp::ZERO);
        vec![
            Item::of(&self.0.node),
            Item::of(self.state()),
            Item::maybe(since.map(output::moment)),
            Item::maybe(outage.map(|it| &it.by).filter(|by| !by.is_empty())),
            Item::maybe(outage.map(|it| &it.reason)),
        ]
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn json(&self) -> Value {
        self.0.json()
    }
}
