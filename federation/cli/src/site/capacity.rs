//! `federation capacity`: the GPUs, CPUs and memory of each site.

use federation_client::documents::capacity::rows;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use specs::wire::method::rpc;

use super::requests::all;

pub(crate) async fn run(app: &App, format: FormatArgs) -> Outcome<()> {
    let (views, stale) = all(app, rpc::Capacity).await?;
    app.output(format).as_of(stale).list(&rows(&views.sites), Some(views.revision))
}
