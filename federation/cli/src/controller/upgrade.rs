//! `federation upgrade …`: shows the versions that controllers support, and raises the site's.

use clap::Subcommand;
use serde_json::{Value, json};
use specs::id::ControllerId;
use specs::unit::Timestamp;
use specs::version::{ClusterVersion, Versions};
use specs::wire::client::{
    ControllerVersions, Empty, UpgradeFinalize, UpgradeFinalized, UpgradeRehearse, UpgradeStatus,
};
use specs::wire::method::Method;

use crate::app::App;
use crate::error::Outcome;
use crate::options::{Format, FormatArgs};
use crate::output::{self, CellStyle, Item, Listed, Output, note};

pub(crate) async fn run(app: &App, command: UpgradeCommand) -> Outcome<()> {
    match command {
        UpgradeCommand::Status(format) => status(app, app.output(format)).await,
        UpgradeCommand::Finalize(format) => finalize(app, app.output(format)).await,
        UpgradeCommand::Rehearse { text } => {
            let mut client = app.client()?;
            let request = UpgradeRehearse { text };
            let Empty {} = client.change(Method::UpgradeRehearse, &request).await?;
            client.close().await;
            Ok(())
        }
    }
}

async fn status(app: &App, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let UpgradeStatus { version, controllers, notes } =
        client.poll(Method::UpgradeStatus, &Empty {}, specs::unit::Millis::ZERO).await?;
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
    format!("version {next} waits for {}", output::joined(&hindering))
}

async fn finalize(app: &App, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let before: UpgradeStatus =
        client.poll(Method::UpgradeStatus, &Empty {}, specs::unit::Millis::ZERO).await?;
    let version = before.version;
    if before.controllers.iter().all(|controller| controller.heard && controller.newest == version)
    {
        // This changes nothing, but the site checks the caller's role.
        let request = UpgradeFinalize { to: version };
        let _: UpgradeFinalized = client.read(Method::UpgradeFinalize, &request).await?;
        client.close().await;
        note(&format!("the site has the newest version that its controllers support, {version}"));
        return print_version(output, version);
    }
    // The target version is explicit, so that a retried request raises the version once.
    let request = UpgradeFinalize { to: before.version.next() };
    let done: UpgradeFinalized = client.change(Method::UpgradeFinalize, &request).await?;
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

/// A controller, and the site's version.
struct VersionRow {
    controller: ControllerVersions,
    version: ClusterVersion,
    /// Some controller supports the next version. Until then, no controller counts as blocking it.
    is_next_known: bool,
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
