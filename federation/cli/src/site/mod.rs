//! Sites and what they lend each other: `invite`, `join`, `site`, `capacity`, `grant`, `loan`.

mod probe;
mod settings;
mod signals;

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::{
    Empty, GrantView, GrantViews, LinkError, LoanView, LoanViews, SiteInvite, SiteJoin, SiteJoined,
    SiteView, SiteViews, TokenIssued,
};
use specs::wire::method::Method;
use specs::wire::peer::ClassCapacity;

use crate::app::App;
use crate::client::pages;
use crate::client::{Client, Stale};
use crate::error::{Failure, Outcome};
use crate::input_file;
use crate::options::{Format, FormatArgs, parse_span};
use crate::output::{self, Item, Listed, Mood, Output, heard, joined, moment_ms, note, texts};
use settings::SiteSetArgs;
use signals::args::{CostsCommand, DataCommand, LinkCommand, WeightsCommand};

/// Longest token that is read from stdin, in bytes.
const TOKEN_BYTES_MAX: u64 = 16 << 10;
/// How often `join` checks whether the new peer is connected.
const POLL_INTERVAL: Millis = Millis(200);
/// How many times it checks: five seconds in total.
const POLLS_MAX: u32 = 25;

pub(crate) async fn run(app: &App, command: SiteCommand) -> Outcome<()> {
    match command {
        SiteCommand::Ls(format) => {
            let (views, stale) = all(app, Method::SiteList).await?;
            let output = app.output(format).as_of(stale);
            output.list(&views.sites, Some(views.revision))?;
            if output.format() == Format::Table {
                let troubled = views.sites.iter().filter(|view| !view.trouble.is_empty());
                troubled.for_each(|view| note(&format!("{}: {}", view.site, view.trouble)));
                let now = app.env().clock.wall();
                for view in &views.sites {
                    if let Some(recovery) = recovery(view, now) {
                        note(&format!("{}: {recovery}", view.site));
                    }
                }
                for view in views.sites.iter().filter(|view| is_unreachable(view)) {
                    let open = view.link_errors.iter().filter(|it| !it.is_over);
                    open.for_each(|it| note(&format!("{}: {}", view.site, it.why)));
                }
            }
            Ok(())
        }
        SiteCommand::Show { name, format } => show(app, &name, app.output(format)).await,
        SiteCommand::Set(args) => settings::run(app, args).await,
        SiteCommand::Probe { name, format } => probe::run(app, name, format).await,
        SiteCommand::Costs(command) => signals::run(app, command).await,
        SiteCommand::Weights(command) => signals::weights(app, command).await,
        SiteCommand::Data(command) => signals::data(app, command).await,
        SiteCommand::Link(command) => signals::link(app, command).await,
    }
}

pub(crate) async fn all(app: &App, method: Method) -> Outcome<(SiteViews, Option<Stale>)> {
    let mut client = app.client()?;
    let views = client.read(method, &Empty {}).await?;
    Ok((views, client.close().await))
}

async fn show(app: &App, name: &SiteId, output: Output) -> Outcome<()> {
    let (views, stale) = all(app, Method::SiteList).await?;
    let found = views.sites.iter().find(|view| view.site == *name);
    let view = found.ok_or_else(|| {
        let failure = Failure::new(FaultCode::NotFound, format!("there is no site `{name}` here"));
        failure.with_hint("see `federation site ls`; a site is added with `federation join`")
    })?;
    let now = app.env().clock.wall();
    output.as_of(stale).one(view, Some(views.revision), || {
        let country = view.country.map(|country| country.to_string());
        vec![
            ("Site", view.site.to_string()),
            ("State", state(view).1.to_owned()),
            ("Trouble", view.trouble.clone()),
            ("Recovery", recovery(view, now).unwrap_or_default()),
            ("Heard", if view.own { String::new() } else { heard(view.heard) }),
            ("Country", country.unwrap_or_default()),
            ("Controllers", joined(&view.addresses)),
            ("To it", link_error(view, false, now)),
            ("From it", link_error(view, true, now)),
            ("Loans given", view.loans_out.to_string()),
            ("Guests taken", view.guests_in.to_string()),
        ]
    })?;
    if output.format() == Format::Table && !view.capacity.is_empty() {
        output::line("", "\n")?;
        output.list(&rows(std::slice::from_ref(view)), None)?;
    }
    Ok(())
}

/// `federation invite`: prints only the token on stdout.
pub(crate) async fn invite(app: &App, args: InviteArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let request = SiteInvite { peer: args.peer.clone(), ttl: args.ttl };
    let issued: TokenIssued = client.change(Method::SiteInvite, &request).await?;
    let site = client.site().clone();
    client.close().await;
    let invitee = args.peer.map_or_else(|| "one other site".into(), |peer| format!("site {peer}"));
    let advice = format!(
        "this token lets {invitee} join {site}, once, within {}; it is a secret. At the other site:\n  \
         federation join TOKEN",
        output::span(args.ttl)
    );
    print_token(app.output(args.format), &issued, &advice)
}

/// Prints the token on stdout, and instructions on stderr.
pub(crate) fn print_token(output: Output, issued: &TokenIssued, advice: &str) -> Outcome<()> {
    match output.format() {
        Format::Json => {
            let expires = moment_ms(issued.expires_at);
            let body = json!({ "token": issued.token, "expires_ms": expires });
            output.document("Token", body)
        }
        Format::Table | Format::Name => {
            note(advice);
            output::line(&issued.token, "\n")
        }
    }
    .map_err(|failure| match failure {
        Failure::Closed => failure,
        Failure::Fault { .. } | Failure::JobFile(_) | Failure::Exit(_) => {
            let message = format!("a token is made, and it is lost: {}", failure.message());
            Failure::new(FaultCode::OutcomeUnknown, message).with_hint("make another")
        }
    })
}

/// `federation join`.
pub(crate) async fn join(app: &App, args: JoinArgs) -> Outcome<()> {
    let mut token = args.token;
    if token == "-" {
        token = input_file::read_text(Path::new("-"), TOKEN_BYTES_MAX)?;
    }
    let token = token.trim().to_owned();
    if token.is_empty() {
        return Err(Failure::usage("there is no token")
            .with_hint("`federation invite` at the other site prints one"));
    }
    let mut client = app.client()?;
    let joined: SiteJoined = client.change(Method::SiteJoin, &SiteJoin { token }).await?;
    let site = client.site().clone();
    let SiteJoined { peer, repeated, remark } = joined;
    let is_connected = until_connected(&mut client, &peer).await;
    client.close().await;

    match app.output(args.format).format() {
        Format::Json => app.output(args.format).document(
            "SiteJoined",
            json!({ "site": site.as_str(), "peer": peer.as_str(), "repeated": repeated, "remark": remark }),
        ),
        Format::Table | Format::Name => {
            let how = if repeated { "were joined already" } else { "are joined" };
            note(&format!("{site} and {peer} {how}; see `federation site ls`"));
            if !remark.is_empty() {
                note(&remark);
            }
            if !is_connected {
                note(&format!("{peer} is not connected yet; see `federation site show {peer}`"));
            }
            output::line(peer.as_str(), "\n")
        }
    }
}

/// Waits a moment for the link to a new peer, so that the next command finds it connected.
async fn until_connected(client: &mut Client, peer: &SiteId) -> bool {
    for _ in 0..POLLS_MAX {
        let Ok(SiteViews { sites, .. }) = client.read(Method::SiteList, &Empty {}).await else {
            return false;
        };
        if sites.iter().any(|view| view.site == *peer && is_connected(view)) {
            return true;
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
    false
}

/// `federation capacity`.
pub(crate) async fn capacity(app: &App, format: FormatArgs) -> Outcome<()> {
    let (views, stale) = all(app, Method::Capacity).await?;
    app.output(format).as_of(stale).list(&rows(&views.sites), Some(views.revision))
}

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

/// True if the link works, regardless of which side opened its connections.
pub(crate) fn is_connected(view: &SiteView) -> bool {
    view.connected && !view.suspected
}

/// True for a peer that is silent, unless it has announced that it recovers from a restore.
pub(crate) fn is_unreachable(view: &SiteView) -> bool {
    !view.own && !is_connected(view) && view.recovers_until.is_none()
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
        output::moment(until),
        output::span(Millis(until.minus(now).0))
    ))
}

/// The last error in one direction of the link. Empty if there was none.
fn link_error(view: &SiteView, inbound: bool, now: Timestamp) -> String {
    // Its notices arrive, so the link works. Recorded errors are from the time when it was down.
    if view.recovers_until.is_some() {
        return String::new();
    }
    let Some(error) = view.link_errors.iter().find(|error| error.inbound == inbound) else {
        let is_known = view.own || is_connected(view);
        return if is_known { String::new() } else { "nothing is known since it is silent".into() };
    };
    let ago = output::span(Millis(now.minus(error.at).0));
    let state = match (error.is_over, is_connected(view)) {
        (true, _) => ", and works again",
        (false, true) => "; the link goes over connections that the peer makes",
        (false, false) => "",
    };
    format!("{} ({ago} ago, {}){state}", error.why, error.controller)
}

fn state(view: &SiteView) -> (Mood, &'static str) {
    if !view.trouble.is_empty() {
        return (Mood::Bad, "in trouble");
    }
    if view.recovers_until.is_some() {
        return (Mood::Busy, "recovering");
    }
    match (view.own, view.suspected, view.connected) {
        (true, _, _) => (Mood::Good, "own"),
        (false, true, _) => (Mood::Bad, "suspected"),
        (false, false, true) => (Mood::Good, "connected"),
        (false, false, false) => (Mood::Busy, "not connected"),
    }
}

impl Listed for SiteView {
    const KIND: &'static str = "Site";
    const HEADERS: &'static [&'static str] =
        &["SITE", "STATE", "COUNTRY", "GPUS", "FREE", "LOANS", "GUESTS", "HEARD", "CONTROLLERS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (mood, state) = state(self);
        vec![
            Item::of(&self.site),
            Item::with(mood, state),
            Item::maybe(self.country),
            Item::of(sum_gpus(&self.capacity, |class| class.total)),
            Item::of(sum_gpus(&self.capacity, |class| class.free)),
            Item::of(self.loans_out),
            Item::of(self.guests_in),
            Item::of(if self.own { "-".into() } else { heard(self.heard) }),
            Item::of(joined(&self.addresses)),
        ]
    }

    fn name(&self) -> String {
        self.site.to_string()
    }

    fn json(&self) -> Value {
        json!({
            "site": self.site.as_str(),
            "country": self.country.map(|country| country.to_string()),
            "own": self.own,
            "connected": self.connected,
            "suspected": self.suspected,
            "heard_ms": self.heard.map(|span| span.0),
            "addresses": self.addresses,
            "loans_out": self.loans_out,
            "guests_in": self.guests_in,
            "trouble": self.trouble,
            "recovering": self.recovers_until.is_some(),
            "recovers_until_ms": self.recovers_until.map(moment_ms),
            "link_errors": self.link_errors.iter().map(link_error_json).collect::<Vec<_>>(),
            "capacity": self.capacity.iter().map(capacity_json).collect::<Vec<_>>(),
        })
    }
}

fn sum_gpus(classes: &[ClassCapacity], count: fn(&ClassCapacity) -> GpuCount) -> GpuCount {
    classes.iter().fold(GpuCount::ZERO, |sum, class| sum.plus(count(class)))
}

fn link_error_json(error: &LinkError) -> Value {
    json!({
        "way": if error.inbound { "from_peer" } else { "to_peer" },
        "why": error.why,
        "at_ms": moment_ms(error.at),
        "over": error.is_over,
        "controller": error.controller.to_string(),
    })
}

fn capacity_json(class: &ClassCapacity) -> Value {
    json!({
        "class": class.class.as_str(),
        "gpus": class.total.0,
        "gpus_free": class.free.0,
        "gpus_granted": class.granted.0,
        "gpus_per_node_max": class.node_gpus_max.0,
        "nodes": class.nodes,
        "cpu_milli": class.cpu_milli,
        "cpu_milli_free": class.cpu_milli_free,
        "cpu_milli_per_node_max": class.node_cpu_milli_max,
        "memory_mib": class.memory_mib,
        "memory_mib_free": class.memory_mib_free,
        "memory_mib_per_node_max": class.node_memory_mib_max,
        "attributes": class.tells_attributes.then_some(&class.attributes),
    })
}

/// CPUs in the notation of job files: `1.5`.
fn count_cpus(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1_000, milli % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `1.5 of 2`, or a dash if the total was not reported.
pub(crate) fn cpus(free_milli: u64, milli: u64) -> String {
    if milli == 0 {
        return "-".to_owned();
    }
    format!("{} of {}", count_cpus(free_milli), count_cpus(milli))
}

/// The largest unit in which `mib` has at least three digits: its size in MiB, and its name.
fn unit(mib: u64) -> (u64, &'static str) {
    let units = [(1 << 20, "TiB"), (1 << 10, "GiB")];
    units.into_iter().find(|(size, _)| mib >= 100 * size).unwrap_or((1, "MiB"))
}

/// `20009 of 24105 MiB`, rounded down, or a dash if the total was not reported.
pub(crate) fn memory(free_mib: u64, mib: u64) -> String {
    if mib == 0 {
        return "-".to_owned();
    }
    let (size, name) = unit(mib);
    format!("{} of {} {name}", free_mib / size, mib / size)
}

/// The CPUs and the memory of the largest nodes of a class. Empty if they were not reported.
fn largest(class: &ClassCapacity) -> String {
    let cpu_milli = class.node_cpu_milli_max.into();
    let mib = class.node_memory_mib_max.into();
    if (cpu_milli, mib) == (0, 0) {
        return String::new();
    }
    let (size, name) = unit(mib);
    format!(", up to {} CPUs and {} {name}", count_cpus(cpu_milli), mib / size)
}

/// A class of GPUs at a site.
struct CapacityRow<'a> {
    site: &'a SiteView,
    class: &'a ClassCapacity,
}

fn rows(sites: &[SiteView]) -> Vec<CapacityRow<'_>> {
    sites
        .iter()
        .flat_map(|site| site.capacity.iter().map(move |class| CapacityRow { site, class }))
        .collect()
}

impl Listed for CapacityRow<'_> {
    const KIND: &'static str = "Capacity";
    const HEADERS: &'static [&'static str] = &[
        "SITE",
        "CLASS",
        "GPUS",
        "FREE",
        "GRANTED",
        "LARGEST NODES",
        "CPUS FREE",
        "MEMORY FREE",
        "HEARD",
    ];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let Self { site, class } = self;
        vec![
            Item::of(&site.site),
            Item::of(&class.class),
            Item::of(class.total),
            Item::of(class.free),
            Item::of(class.granted),
            Item::of(format!("{} × {}{}", class.nodes, class.node_gpus_max, largest(class))),
            Item::of(cpus(class.cpu_milli_free, class.cpu_milli)),
            Item::of(memory(class.memory_mib_free, class.memory_mib)),
            Item::of(if site.own { "-".into() } else { heard(site.heard) }),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.site.site, self.class.class)
    }

    fn json(&self) -> Value {
        let mut json = capacity_json(self.class);
        if let Some(object) = json.as_object_mut() {
            object.insert("site".into(), self.site.site.as_str().into());
            object.insert("own".into(), self.site.own.into());
            object.insert("heard_ms".into(), self.site.heard.map(|span| span.0).into());
        }
        json
    }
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

#[derive(Debug, Args)]
pub(crate) struct InviteArgs {
    /// The only site that may use the token
    #[arg(long, value_name = "NAME")]
    pub(crate) peer: Option<SiteId>,
    /// How long the token is good for
    #[arg(long, value_parser = parse_span, default_value = "1h", value_name = "SPAN")]
    pub(crate) ttl: Millis,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The token that `federation invite` printed at the other site; `-` reads it from stdin
    pub(crate) token: String,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// List the sites
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
    /// Show one site
    Show {
        /// The site; see `federation site ls`
        name: SiteId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Change the terms of this site and what it lends; without any, show them
    Set(SiteSetArgs),
    /// Measure the way to a peer, both ways: is UDP let through, packets, rate, clocks
    Probe {
        /// The peer
        name: SiteId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// What running at each site costs
    #[command(subcommand, name = "costs", alias = "signals")]
    Costs(CostsCommand),
    /// How this site weighs what others cost
    #[command(subcommand)]
    Weights(WeightsCommand),
    /// Data sets: where they lie and where they may be used
    #[command(subcommand)]
    Data(DataCommand),
    /// How fast data comes to peers
    #[command(subcommand)]
    Link(LinkCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// List them
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_and_memory_are_shown_in_readable_units() {
        assert_eq!([cpus(1_500, 2_000), cpus(0, 0)], ["1.5 of 2", "-"]);
        assert_eq!(memory(20_009, 24_105), "20009 of 24105 MiB");
        assert_eq!(memory(1_048_576, 2_097_152), "1024 of 2048 GiB");
        assert_eq!(memory(0, 256 << 20), "0 of 256 TiB");
    }
}
