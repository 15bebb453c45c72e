//! `federation node ls --reason`.

use federation_client::display;
use federation_client::documents::node::OutageRow;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use specs::unit::Timestamp;
use specs::wire::client::NodeView;

use super::all;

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
        text = format!("{text}, since {}", display::moment(outage.since));
    }
    text
}
