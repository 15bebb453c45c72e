//! Connects for a usage query.

use federation_client::Client;
use federation_client::usage::UsageRows;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use specs::fault::FaultCode;
use specs::version::ClusterVersion;
use specs::wire::client::UsageQuery;

pub(super) async fn connect(app: &App) -> Outcome<Client> {
    let mut client = app.client()?;
    match client
        .require_version(ClusterVersion::USAGE, "recording usage")
        .await
        .map_err(Failure::from)
    {
        // The refusal of the request itself names the right that the user lacks.
        Err(failure) if failure.code() != Some(FaultCode::Forbidden) => Err(failure),
        Ok(()) | Err(_) => Ok(client),
    }
}

pub(super) async fn rows(app: &App, query: UsageQuery) -> Outcome<UsageRows> {
    let mut client = connect(app).await?;
    let rows = UsageRows::read(&mut client, query).await?;
    client.close().await;
    Ok(rows)
}
