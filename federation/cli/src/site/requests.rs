//! Requests that several `site` subcommands send.

use specs::codec::Message;
use specs::wire::client::{Empty, SiteViews};
use specs::wire::method::Method;

use crate::app::App;
use crate::client::Stale;
use crate::error::Outcome;

pub(crate) async fn all(app: &App, method: Method) -> Outcome<(SiteViews, Option<Stale>)> {
    let mut client = app.client()?;
    let views = client.read(method, &Empty {}).await?;
    Ok((views, client.close().await))
}

pub(super) async fn change(app: &App, method: Method, request: &impl Message) -> Outcome<()> {
    let mut client = app.client()?;
    let Empty {} = client.change(method, request).await?;
    client.close().await;
    Ok(())
}
