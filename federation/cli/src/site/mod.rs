//! `federation site …`: this site and its peers.

pub(crate) mod capacity;
pub(crate) mod costs;
pub(crate) mod country;
mod data;
pub(crate) mod doctor;
mod lend_rules;
pub(crate) mod lending;
mod link;
pub(crate) mod members;
mod members_file;
pub(crate) mod peering;
mod peering_terms;
mod probe;
mod requests;
pub(crate) mod settings;
mod stages;
mod weights;

use clap::Subcommand;
use federation_client::display::{self, heard, joined};
use federation_client::documents::capacity::rows;
use federation_client::documents::site::{is_left_by_force, state};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, note};
use specs::fault::FaultCode;
use specs::id::{Country, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{SiteView, SiteViews};
use specs::wire::method::rpc;
use specs::wire::peer::LendingPause;

use costs::CostsCommand;
use data::DataCommand;
use link::LinkCommand;
use requests::all;
use settings::SiteSetArgs;
use weights::WeightsCommand;

pub(crate) async fn run(app: &App, command: SiteCommand) -> Outcome<()> {
    match command {
        SiteCommand::Ls(format) => list(app, format).await,
        SiteCommand::Show { name, format } => show(app, &name, app.output(format)).await,
        SiteCommand::Set(args) => settings::run(app, *args).await,
        SiteCommand::Probe { name, format } => probe::run(app, name, format).await,
        SiteCommand::Lend(command) => lend_rules::run(app, command).await,
        SiteCommand::Accept { name, country } => country::accept(app, name, country).await,
        SiteCommand::Pause { name } => stages::pause(app, name).await,
        SiteCommand::Resume { name } => stages::resume(app, name).await,
        SiteCommand::Drain(args) => stages::drain(app, args).await,
        SiteCommand::Leave(args) => stages::leave(app, args).await,
        SiteCommand::Costs(command) => costs::run(app, command).await,
        SiteCommand::Weights(command) => weights::run(app, command).await,
        SiteCommand::Data(command) => data::run(app, command).await,
        SiteCommand::Link(command) => link::run(app, command).await,
    }
}

async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let (views, stale) = all(app, rpc::SiteList).await?;
    let output = app.output(format).as_of(stale);
    output.list(&views.sites, Some(views.revision))?;
    if output.format() != Format::Table {
        return Ok(());
    }
    let now = app.env().clock.wall();
    for view in &views.sites {
        remarks(view, now).iter().for_each(|remark| note(&format!("{}: {remark}", view.site)));
    }
    for awaited in &views.awaited {
        let why =
            if awaited.obstacle.is_empty() { "it is being dialed" } else { &awaited.obstacle };
        note(&format!("{}: is listed, and has not joined: {why}", awaited.listed.site));
    }
    Ok(())
}

/// What the table does not show of a site.
fn remarks(view: &SiteView, now: Timestamp) -> Vec<String> {
    let mut remarks = Vec::new();
    if !view.trouble.is_empty() {
        remarks.push(view.trouble.clone());
    }
    remarks.extend(recovery(view, now));
    remarks.extend(country_change(view).map(|change| format!("reports the country {change}")));
    if is_left_by_force(view) {
        remarks.push(
            "was left with --force; it is listed until its loans and guests have ended".into(),
        );
    }
    for pause in &view.lending_pauses {
        remarks.push(format!("lending is paused: {}", pause_text(pause)));
    }
    if is_unreachable(view) {
        remarks.extend(view.link_errors.iter().filter(|it| !it.is_over).map(|it| it.why.clone()));
    }
    remarks
}

fn country_change(view: &SiteView) -> Option<String> {
    let country = view.announced_country?;
    let site = &view.site;
    Some(format!(
        "{country}; jobs have to allow both until `site accept {site} --country {country}`"
    ))
}

fn own_view(views: &SiteViews) -> Outcome<&SiteView> {
    let own = views.sites.iter().find(|view| view.own);
    own.ok_or_else(|| Failure::internal("the answer lacks this site"))
}

async fn show(app: &App, name: &SiteId, output: Output) -> Outcome<()> {
    let (views, stale) = all(app, rpc::SiteList).await?;
    let found = views.sites.iter().find(|view| view.site == *name);
    let view = found.ok_or_else(|| {
        let failure = Failure::new(FaultCode::NotFound, format!("there is no site `{name}` here"));
        failure.with_hint("see `federation site ls`; a site is added with `federation join`")
    })?;
    let now = app.env().clock.wall();
    output.as_of(stale).one(view, Some(views.revision), || {
        let country = view.country.map(|country| country.to_string());
        let mut rows = vec![
            ("Site", view.site.to_string()),
            ("State", state(view).1.to_owned()),
            ("Problem", view.trouble.clone()),
            ("Recovery", recovery(view, now).unwrap_or_default()),
            ("Last seen", if view.own { String::new() } else { heard(view.heard) }),
            ("Country", country.unwrap_or_default()),
            ("New country", country_change(view).unwrap_or_default()),
            ("Controllers", joined(&view.addresses)),
            ("Key fingerprint", view.key_fingerprint.clone()),
            ("Outbound link", link_error(view, false, now)),
            ("Inbound link", link_error(view, true, now)),
            ("Loans given", view.loans_out.to_string()),
            ("Guests taken", view.guests_in.to_string()),
        ];
        rows.extend(view.former_fingerprints.iter().map(|it| ("Former key", it.clone())));
        rows.extend(view.lending_pauses.iter().map(|it| ("Lending paused", pause_text(it))));
        rows.extend(view.peering.iter().flat_map(stages::details));
        rows
    })?;
    let capacity = rows(std::slice::from_ref(view));
    if output.format() == Format::Table && !capacity.is_empty() {
        output::line("", "\n")?;
        output.list(&capacity, None)?;
    }
    Ok(())
}

/// True if the link works, regardless of which side opened its connections.
pub(crate) fn is_connected(view: &SiteView) -> bool {
    view.connected && !view.suspected
}

/// True for a peer that is silent, unless it recovers from a restore or was left by force.
pub(crate) fn is_unreachable(view: &SiteView) -> bool {
    !view.own && !is_connected(view) && view.recovers_until.is_none() && !is_left_by_force(view)
}

fn pause_text(pause: &LendingPause) -> String {
    let remaining = display::span(pause.remaining);
    format!("{} {} for another {remaining}, after a recall", pause.gpus, pause.class)
}

/// Describes the site's recovery from a restore, if one is in progress.
pub(crate) fn recovery(view: &SiteView, now: Timestamp) -> Option<String> {
    let until = view.recovers_until?;
    let effect = if view.own { "it starts no jobs" } else { "it takes no jobs from this site" };
    if until == Timestamp::ZERO {
        return Some(format!("was restored from a backup and recovers; meanwhile {effect}"));
    }
    Some(format!(
        "was restored from a backup and recovers until {} (in {}); until then {effect}",
        display::moment(until),
        display::span(Millis(until.minus(now).0))
    ))
}

/// The last error in one direction of the link. Empty if there was none.
fn link_error(view: &SiteView, inbound: bool, now: Timestamp) -> String {
    // Its notices arrive, so the link works. Recorded errors are from the time when it was down.
    if view.recovers_until.is_some() {
        return String::new();
    }
    let Some(error) = view.link_errors.iter().find(|error| error.inbound == inbound) else {
        let is_known = !is_unreachable(view);
        return if is_known {
            String::new()
        } else {
            "unknown, because the peer is unreachable".into()
        };
    };
    let ago = display::span(Millis(now.minus(error.at).0));
    let state = match (error.is_over, is_connected(view)) {
        (true, _) => ", and works again",
        (false, true) => "; the link goes over connections that the peer makes",
        (false, false) => "",
    };
    format!("{} ({ago} ago, {}){state}", error.why, error.controller)
}

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// List the sites
    Ls(FormatArgs),
    /// Show one site
    Show {
        /// The site; see `federation site ls`
        name: SiteId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Change this site's country, timeouts, lending and job isolation; without flags, show them
    Set(Box<SiteSetArgs>),
    /// List and change what this site lends, to whom, and with which notice
    #[command(subcommand)]
    Lend(lend_rules::LendCommand),
    /// Accept the new country of a peer, so that jobs no longer have to allow its old one too
    Accept {
        /// The peer
        name: SiteId,
        /// The country that the peer reports
        #[arg(long)]
        country: Country,
    },
    /// Stop sending new jobs and lending more GPUs to a peer; running jobs continue
    Pause {
        /// The peer
        name: SiteId,
    },
    /// Resume sending jobs and lending GPUs to a paused or drained peer
    Resume {
        /// The peer
        name: SiteId,
    },
    /// Pause a peer, stop its jobs at this site, and let this site's jobs there finish
    Drain(stages::PeerDrainArgs),
    /// Drain a peer, and then end the peering on both sides
    Leave(stages::PeerLeaveArgs),
    /// Test the network path to a peer in both directions: UDP reachability, packet size,
    /// throughput and clock skew
    Probe {
        /// The peer
        name: SiteId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List or set the prices, energy, carbon and water figures that placement uses
    #[command(subcommand, name = "costs", alias = "signals")]
    Costs(CostsCommand),
    /// Show or set placement weights: how waiting time and costs count in the choice of a site
    #[command(subcommand)]
    Weights(WeightsCommand),
    /// List or register data sets, their locations and where they may be used
    #[command(subcommand, name = "residency", alias = "data")]
    Data(DataCommand),
    /// List or set the link speeds to peers, for estimates of transfer times
    #[command(subcommand)]
    Link(LinkCommand),
}
