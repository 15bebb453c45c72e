//! `federation grant ls` and `federation loan ls`.

use clap::Subcommand;
use serde_json::{Value, json};
use specs::unit::Timestamp;
use specs::wire::client::{GrantView, GrantViews, LoanView, LoanViews};

use crate::app::App;
use crate::client::pages;
use crate::error::Outcome;
use crate::options::FormatArgs;
use crate::output::{Item, Listed, joined, texts};

/// `federation grant …`.
pub(crate) async fn grants(app: &App, command: ListCommand) -> Outcome<()> {
    let ListCommand::Ls(format) = command;
    let mut client = app.client()?;
    let GrantViews { revision, grants, .. } = pages::grants(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&grants, Some(revision))
}

/// `federation loan …`.
pub(crate) async fn loans(app: &App, command: ListCommand) -> Outcome<()> {
    let ListCommand::Ls(format) = command;
    let mut client = app.client()?;
    let LoanViews { revision, loans, .. } = pages::loans(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&loans, Some(revision))
}

impl Listed for GrantView {
    const KIND: &'static str = "Grant";
    const HEADERS: &'static [&'static str] =
        &["GRANT", "HOST", "HOME", "CLASS", "GPUS", "USED", "VERIFIED", "STATE", "NODES"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.grant),
            Item::of(&self.host),
            Item::of(&self.home),
            Item::maybe(self.class.as_ref()),
            Item::of(self.gpus),
            Item::of(self.gpus_used),
            Item::maybe(self.gpus_verified.map(|proven| format!("{proven}/{}", self.gpus))),
            Item::of(&self.state),
            Item::of(joined(&self.nodes)),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.host, self.grant)
    }

    fn json(&self) -> Value {
        json!({
            "grant": self.grant.to_string(),
            "host": self.host.as_str(),
            "home": self.home.as_str(),
            "class": self.class.as_ref().map(ToString::to_string),
            "gpus": self.gpus.0,
            "gpus_used": self.gpus_used.0,
            "gpus_verified": self.gpus_verified.map(|proven| proven.0),
            "state": self.state,
            "nodes": texts(&self.nodes),
        })
    }
}

impl Listed for LoanView {
    const KIND: &'static str = "Loan";
    const HEADERS: &'static [&'static str] =
        &["JOB", "NAME", "EPOCH", "HOME", "HOST", "GPUS", "STATE", "GRANTS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.job),
            Item::of(&self.name),
            Item::of(self.epoch),
            Item::of(&self.home),
            Item::of(&self.host),
            Item::of(self.gpus),
            Item::of(&self.state),
            Item::of(joined(&self.grants)),
        ]
    }

    fn name(&self) -> String {
        self.job.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "job": self.job.to_string(),
            "name": self.name,
            "epoch": self.epoch.0,
            "home": self.home.as_str(),
            "host": self.host.as_str(),
            "gpus": self.gpus.0,
            "state": self.state,
            "grants": texts(&self.grants),
        })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// List them
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
}
