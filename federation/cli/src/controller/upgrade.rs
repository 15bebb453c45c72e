//! `federation upgrade …`: shows the versions that controllers support, and raises the site's.

use clap::Subcommand;
use federation_client::display;
use federation_client::documents::Listed;
use federation_client::documents::controller::VersionRow;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, note};
use serde_json::{Value, json};
use specs::id::ControllerId;
use specs::version::ClusterVersion;
use specs::wire::client::{UpgradeFinalize, UpgradeRehearse, UpgradeStatus};
use specs::wire::listing::VersionList;
use specs::wire::method::rpc;

pub(crate) async fn run(app: &App, command: UpgradeCommand) -> Outcome<()> {
    match command {
        UpgradeCommand::Status(format) => status(app, app.output(format)).await,
        UpgradeCommand::Finalize(format) => finalize(app, app.output(format)).await,
        UpgradeCommand::Rehearse { text } => {
            let mut client = app.client()?;
            let request = UpgradeRehearse { text };
            client.call(rpc::UpgradeRehearse, &request).await?;
            client.close().await;
            Ok(())
        }
    }
}

async fn status(app: &App, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let UpgradeStatus { version, controllers, notes } = client
        .poll(rpc::UpgradeStatus, &VersionList { site_only: false }, specs::unit::Millis::ZERO)
        .await?;
    client.close().await;
    let is_next_known =
        controllers.iter().any(|controller| controller.heard && controller.newest > version);
    let rows: Vec<VersionRow> = controllers
        .into_iter()
        .map(|controller| VersionRow { controller, version, is_next_known })
        .collect();
    if output.format() == Format::Json {
        let controllers: Vec<Value> = rows.iter().map(Listed::json).collect();
        let body = json!({ "version": version.0, "controllers": controllers, "notes": notes });
        return output.document("UpgradeStatus", body);
    }
    output.list(&rows, None)?;
    if output.format() == Format::Table {
        note(&advice(version, &rows));
    }
    Ok(())
}

fn advice(version: ClusterVersion, rows: &[VersionRow]) -> String {
    let next = version.next();
    let hindering: Vec<ControllerId> = rows
        .iter()
        .filter(|row| !row.controller.hinders.is_empty())
        .map(|row| row.controller.id)
        .collect();
    if hindering.is_empty() {
        return format!(
            "all controllers support version {next}; when you will not need to roll back, run \
             `federation upgrade finalize`"
        );
    }
    if rows.iter().all(|row| row.controller.heard && row.controller.newest == version) {
        return format!("the site has the newest version that its controllers support, {version}");
    }
    format!("version {next} waits for {}", display::joined(&hindering))
}

async fn finalize(app: &App, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let before = client
        .poll(rpc::UpgradeStatus, &VersionList { site_only: false }, specs::unit::Millis::ZERO)
        .await?;
    let version = before.version;
    if before.controllers.iter().all(|controller| controller.heard && controller.newest == version)
    {
        // This changes nothing, but the site checks the caller's role.
        let request = UpgradeFinalize { to: version };
        let _ = client.query(rpc::UpgradeFinalize, &request).await?;
        client.close().await;
        note(&format!("the site has the newest version that its controllers support, {version}"));
        return print_version(output, version);
    }
    // The target version is explicit, so that a retried request raises the version once.
    let request = UpgradeFinalize { to: before.version.next() };
    let done = client.call(rpc::UpgradeFinalize, &request).await?;
    client.close().await;
    note(&format!("the site has version {}; older releases can no longer be used", done.version));
    if before.controllers.iter().all(|controller| controller.newest > done.version) {
        note(&format!(
            "all controllers support version {}, too; finalize again",
            done.version.next()
        ));
    }
    print_version(output, done.version)
}

fn print_version(output: Output, version: ClusterVersion) -> Outcome<()> {
    if output.format() == Format::Json {
        return output.document("UpgradeFinalized", json!({ "version": version.0 }));
    }
    output::line(&version.to_string(), "\n")
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show which site versions each controller supports, and what blocks an upgrade
    Status(FormatArgs),
    /// Enable the features of the next site version once all controllers are upgraded; older
    /// controllers cannot run afterwards
    Finalize(FormatArgs),
    /// Commit a test command that only a build with the feature `next` supports
    #[command(hide = true)]
    Rehearse { text: String },
}
