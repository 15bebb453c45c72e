//! `federation grant ls` and `federation loan …`.

use clap::Subcommand;
use serde_json::{Value, json};
use specs::id::SiteId;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{
    GrantView, GrantViews, LoanView, LoanViews, RecallRequest, RecalledGuests,
};
use specs::wire::method::Method;

use crate::app::App;
use crate::client::pages;
use crate::error::Outcome;
use crate::options::{Format, FormatArgs};
use crate::output::{Item, Listed, joined, moment, moment_ms, note, texts};

/// `federation grant …`.
pub(crate) async fn grants(app: &App, command: ListCommand) -> Outcome<()> {
    let ListCommand::Ls(format) = command;
    let mut client = app.client()?;
    let GrantViews { revision, grants, .. } = pages::grants(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&grants, Some(revision))
}

/// `federation loan …`.
pub(crate) async fn loans(app: &App, command: LoanCommand) -> Outcome<()> {
    match command {
        LoanCommand::Ls(format) => list_loans(app, format).await,
        LoanCommand::Recall { jobs, peer, format } => {
            let mut client = app.client()?;
            client.require_version(ClusterVersion::RECALLS, "recalling guests").await?;
            let request = RecallRequest { jobs, peer };
            let RecalledGuests { guests } = client.change(Method::LoanRecall, &request).await?;
            client.close().await;
            note(&format!("recalled guests: {}", guests.len()));
            print_recalled(app, format, guests)
        }
    }
}

pub(super) fn print_recalled(app: &App, format: FormatArgs, guests: Vec<LoanView>) -> Outcome<()> {
    let output = app.output(format);
    if guests.is_empty() && output.format() == Format::Table {
        return Ok(());
    }
    output.list(&guests.into_iter().map(RecalledGuest).collect::<Vec<_>>(), None)
}

async fn list_loans(app: &App, format: FormatArgs) -> Outcome<()> {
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
        &["JOB", "NAME", "EPOCH", "HOME", "HOST", "GPUS", "STATE", "GRANTS", "NOTICE"];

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
            Item::of(super::lend_rules::notice_text(self.notice)),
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
            "notice_ms": self.notice.map(|notice| notice.0),
            "recall": self.recall.as_ref().map(|recall| json!({
                "reason": recall.reason,
                "stops_at_ms": recall.stops_at.map(moment_ms),
                "ends_by_ms": recall.ends_by.map(moment_ms),
            })),
        })
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// List the GPUs that this site and its peers have set aside for each other
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum LoanCommand {
    /// List the jobs that run on GPUs borrowed from or lent to a peer
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
    /// Take GPUs back: stop peers' jobs at this site, even protected ones; each gets its grace
    /// period, and its home site restarts it
    Recall {
        /// Job names, ids or id prefixes; see `federation loan ls`
        #[arg(value_name = "JOB", required_unless_present = "peer")]
        jobs: Vec<String>,
        /// Only jobs of this peer; without JOB, all of them
        #[arg(long)]
        peer: Option<SiteId>,
        #[command(flatten)]
        format: FormatArgs,
    },
}

/// A guest with the times at which it leaves.
struct RecalledGuest(LoanView);

impl Listed for RecalledGuest {
    const KIND: &'static str = LoanView::KIND;
    const HEADERS: &'static [&'static str] = &["JOB", "NAME", "HOME", "GPUS", "STOPS", "ENDS BY"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let LoanView { job, name, home, gpus, recall, .. } = &self.0;
        let stops_at = recall.as_ref().and_then(|recall| recall.stops_at);
        vec![
            Item::of(job),
            Item::of(name),
            Item::of(home),
            Item::of(gpus),
            Item::of(stops_at.map_or_else(|| "never: it has no notice".into(), moment)),
            Item::maybe(recall.as_ref().and_then(|recall| recall.ends_by).map(moment)),
        ]
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn json(&self) -> Value {
        self.0.json()
    }
}
