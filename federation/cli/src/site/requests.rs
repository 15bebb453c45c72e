//! Requests that several `site` subcommands send.

use federation_client::Stale;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use specs::wire::client::{Empty, SiteViews};
use specs::wire::method::Rpc;

pub(crate) async fn all(
    app: &App,
    rpc: impl Rpc<Request = Empty, Answer = SiteViews>,
) -> Outcome<(SiteViews, Option<Stale>)> {
    let mut client = app.client()?;
    let views = client.call(rpc, &Empty {}).await?;
    Ok((views, client.close().await))
}

pub(super) async fn change<R: Rpc>(app: &App, rpc: R, request: &R::Request) -> Outcome<()> {
    let mut client = app.client()?;
    client.call(rpc, request).await?;
    client.close().await;
    Ok(())
}
