//! `federation store …`.

mod endpoint;
mod recovered;
pub(crate) mod serve;
pub(crate) mod setup;
pub(crate) mod supervisor;

use clap::{Args, Subcommand};
use federation_client::Client;
use federation_controller::{Finding, Findings};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::StoreId;
use specs::job::files::size_text;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, StoreRemove};
use specs::wire::method::rpc;

use crate::access::confirmation::Unconfirmed;
use crate::node::wait::wait_for;

const FEATURE: &str = "a store";
const POLL_INTERVAL: Millis = Millis(500);
/// How long a removal waits for a store that is down, unless `--timeout` is given.
const DOWN_PATIENCE: Millis = Millis(60_000);

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Run a store for jobs' files; its first start enrols it through the current context
    Serve(serve::StoreServeArgs),
    /// Enrol a store through the current context, so that a service can run it without one
    #[command(name = "add", aliases = ["enroll", "enrol"])]
    Enroll(serve::StoreIdentityArgs),
    /// List the stores of the site
    Ls(FormatArgs),
    /// Move the files that only this store has to the others, then remove it and revoke its key
    Rm(StoreRemoveArgs),
    /// The S3 servers from which stores import, and to which they export
    #[command(subcommand, name = "s3", alias = "endpoint")]
    Endpoint(endpoint::EndpointCommand),
    /// After a restore: the results of jobs that ran after the backup
    #[command(subcommand)]
    Recovered(recovered::RecoveredCommand),
}

#[derive(Debug, Args)]
pub(crate) struct StoreRemoveArgs {
    name: StoreId,
    /// Revoke it at once; files that no other store has are lost
    #[arg(long)]
    force: bool,
    /// Cancel a removal that is in progress
    #[arg(long, conflicts_with = "force")]
    undo: bool,
}

pub(crate) async fn run(app: &App, command: StoreCommand) -> Outcome<()> {
    match command {
        StoreCommand::Serve(args) => Box::pin(serve::run(app, args)).await,
        StoreCommand::Recovered(command) => Box::pin(recovered::run(app, command)).await,
        StoreCommand::Endpoint(command) => Box::pin(endpoint::run(app, command)).await,
        StoreCommand::Enroll(args) => serve::enrol_only(app, args).await,
        StoreCommand::Ls(format) => {
            let mut client = app.client()?;
            client.require_version(ClusterVersion::FILES, FEATURE).await?;
            let views = client.call(rpc::StoreList, &Empty {}).await?;
            let stale = client.close().await;
            for view in &views.stores {
                if let Some(copies) =
                    view.single_copies.as_ref().filter(|it| !it.obstacle.is_empty())
                {
                    note(&format!("warning: {} has {copies}", view.store.name));
                }
            }
            app.output(format).as_of(stale).list(&views.stores, Some(views.revision))
        }
        StoreCommand::Rm(StoreRemoveArgs { name, force, undo }) => {
            let begun = app.env().clock.now();
            let mut client = app.client_for_waiting()?;
            client.require_version(ClusterVersion::FILES, FEATURE).await?;
            let problem = format!("{name} is not removed");
            let advice = format!(
                "it takes no new files; repeat the command, or cancel with `federation store rm {name} --undo`"
            );
            let request = StoreRemove { name, force, undo };
            let patience = app.timeout().is_none().then_some(DOWN_PATIENCE);
            wait_for(app, begun, remove(&mut client, &request, patience), &problem, &advice)
                .await?;
            client.close().await;
            Ok(())
        }
    }
}

/// Fails once the store has been down for `patience`.
async fn remove(
    client: &mut Client,
    request: &StoreRemove,
    patience: Option<Millis>,
) -> Outcome<()> {
    let name = &request.name;
    let mut reported = String::new();
    let mut reported_at = client.env().clock.now();
    loop {
        let removed = client.call(rpc::StoreRemove, request).await?;
        let sole = format!("{} of files", size_text(removed.sole_bytes));
        if request.undo {
            note(&format!("the removal of {name} is cancelled"));
            return Ok(());
        }
        if removed.is_done {
            let lost = if removed.sole_folders > 0 {
                format!("; lost with it: {sole}")
            } else {
                String::new()
            };
            note(&format!("{name} is removed, and its key is revoked{lost}"));
            removed.lost.iter().flat_map(|it| &it.entries).for_each(|it| note(&format!("  {it}")));
            Unconfirmed::wait_for(client).await.note();
            return Ok(());
        }
        let status = match removed.obstacle.as_str() {
            "" if removed.sole_folders == 0 => String::new(),
            "" => format!("left to move: {sole}"),
            obstacle => format!("left to move: {sole}; {obstacle}"),
        };
        if status != reported && !status.is_empty() {
            note(&status);
            reported = status;
            reported_at = client.env().clock.now();
        }
        let stalled_for = client.env().clock.now().since(reported_at);
        if removed.is_down && patience.is_some_and(|it| stalled_for >= it) {
            let message = format!("{name} is not removed: {}", removed.obstacle);
            return Err(Failure::new(FaultCode::Unreachable, message).with_hint(format!(
                "repeat the command, or run `federation store rm {name} --undo`"
            )));
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
}

/// The findings of `federation doctor`.
pub(crate) async fn examine(app: &App) -> Vec<Finding> {
    let Ok(mut client) = app.client() else { return Vec::new() };
    let views = client.call(rpc::StoreList, &Empty {}).await;
    client.close().await;
    let stores = views.map(|views| views.stores).unwrap_or_default();
    let mut findings = Findings::of("site");
    for view in stores.iter().filter(|view| !view.is_up) {
        let advice = "jobs wait for files that only it has: start it, or see its log";
        findings.warn("store", format!("{} is down", view.store), advice);
    }
    for view in stores.iter().filter(|view| view.is_full) {
        let advice = "it may refuse uploads: add a store, give it more space, or run \
                      `federation job files rm`";
        findings.warn("store", format!("{} is full", view.store), advice);
    }
    if findings.found.is_empty() && !stores.is_empty() {
        findings.ok("stores", "all report");
    }
    if stores.len() == 1 {
        findings.ok("copies", "each file has one copy; a second store would keep another");
    }
    for view in &stores {
        let Some(copies) = &view.single_copies else { continue };
        let text = format!("{} has {copies}", view.store);
        if copies.obstacle.is_empty() {
            findings.ok("copies", text);
            continue;
        }
        let advice =
            "they would be lost with it: start or add another store, or give one more space";
        findings.warn("copies", text, advice);
    }
    findings.found
}
