//! Controllers: `init`, `serve` and `controller …`.

pub(crate) mod backup;
pub(crate) mod doctor;
pub(crate) mod upgrade;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::{Args, Subcommand};
use fabric_daemon::{flag_file, systemd};
use fabric_quic::env::abort_on_panic;
use federation_controller::raft::CutLog;
use federation_controller::{ControllerError, InitOptions, Joining, Ready, Reload};
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::{ControllerId, Country, GpuClass, Revision, SiteId};
use specs::site::{LendRule, Terms, TermsChange, Trust, each_address};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::{
    ControllerAdd, ControllerAdded, ControllerRemove, ControllerStatus, ControllerTransfer,
    ControllerTransferred, ControllerView, ControllerViews, Empty,
};
use specs::wire::method::Method;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::client::{Client, Stale};
use crate::context::{self, Config, Context};
use crate::error::{Failure, Outcome};
use crate::options::{Format, FormatArgs, parse_span};
use crate::output::{self, Item, Listed, Mood, Output, note};

/// How long a listing of the controllers waits for a leader before it accepts stale data.
const LEADER_SPAN: Millis = Millis(4_000);
/// How long a controller may take to report its status.
const STATUS_SPAN: Millis = Millis(1_500);

/// `federation init`.
pub(crate) fn init(app: &App, args: InitArgs) -> Outcome<()> {
    let InitArgs { site, listen, country, lend, trust, no_context, terms, check, .. } = args;
    let Listen { listen, advertise, metrics, dir } = listen;
    let dir = absolute(&dir)?;
    let terms = terms.changes().onto(&Terms::of_new_site());
    let options = InitOptions {
        site: site.clone(),
        listen,
        advertise,
        dir,
        metrics,
        country,
        terms,
        lend,
        trust,
    };
    if !no_context {
        check_unknown(&app.config_path()?, site.as_str(), &options.dir)?;
    }
    crate::gpu::classes::warn_of_unknown(&options.lend);
    crate::gpu::classes::warn_of_shadowed(&options.lend);
    if check {
        federation_controller::check_init(&options).map_err(refused)?;
        let summary = format!("site {site}, its first controller in {}", options.dir.display());
        return output::line(&summary, "\n");
    }
    let staged = federation_controller::stage_init(app.env(), &options).map_err(refused)?;
    let done = if no_context {
        staged.commit().map_err(refused)?
    } else {
        let context = Context::of_admin(&staged.outcome().address, &staged.outcome().admin);
        let done = context::commit_with(app, site.as_str(), context, staged)?;
        note(&format!("context {site} is in {}", app.config_path()?.display()));
        done
    };
    note(&format!(
        "site {site} is founded; run its controller at {}:\n  {}",
        done.address,
        how_to_run(&options.dir)
    ));
    Ok(())
}

/// The directory of the controller that the installed service runs.
const SERVICE_DIR: &str = "/var/lib/spillway/controller";

pub(crate) fn how_to_run(dir: &Path) -> String {
    if dir == Path::new(SERVICE_DIR) && systemd::is_here() {
        "systemctl enable --now spillway-controller".into()
    } else {
        format!("federation serve --dir {}", dir.display())
    }
}

/// Refuses to overwrite the context of an existing site with the same name.
fn check_unknown(path: &Path, name: &str, dir: &Path) -> Outcome<()> {
    let config = Config::load(path)?;
    match config.contexts.get(name) {
        // An interrupted `init` left this context. If it did finish, the directory is refused later.
        Some(known) if known.credentials.parent() == Some(dir) => Ok(()),
        Some(known) if known.credentials.exists() => {
            let message = format!("there is a context {name} already, in {}", path.display());
            Err(Failure::new(FaultCode::Conflict, message)
                .with_hint("add --no-context, or name another file with --config"))
        }
        Some(_) | None => Ok(()),
    }
}

/// `federation serve`: runs until SIGTERM or Ctrl-C.
pub(crate) async fn serve(app: &App, args: ServeArgs) -> Outcome<()> {
    if args.check {
        let summary = federation_controller::check_startup(app.env(), &args.dir);
        return output::line(&summary.map_err(refused)?, "\n");
    }
    abort_on_panic();
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::signal)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::signal)?;
    let mut hang_up = signal(SignalKind::hangup()).map_err(Failure::signal)?;
    let running: Arc<OnceLock<Reload>> = Arc::default();
    let reload = running.clone();
    // On a terminal, SIGHUP means that the terminal has closed, and stops the controller. For a
    // daemon it means that the log was rotated or the configuration has changed.
    let log = app.log().filter(|_| !app.terminal().is_stderr).cloned();
    let shutdown = async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = hang_up.recv() => {
                    let Some(log) = &log else { return };
                    log.now();
                    if let Some(reload) = reload.get() {
                        reload.now();
                    }
                }
            }
        }
    };
    let cut_log = if args.accept_cut_log { CutLog::Accept } else { CutLog::Abstain };
    let served = federation_controller::serve(
        app.env().clone(),
        &args.dir,
        cut_log,
        |up: &Ready| {
            let _ = running.set(up.reload.clone());
            announce_ready(app, up);
        },
        shutdown,
    );
    Box::pin(served).await.map_err(refused)
}

fn announce_ready(app: &App, up: &Ready) {
    let address = up.address;
    let metrics = up.metrics;
    tracing::info!(site = %up.site, id = %up.id, %address, %metrics, "ready");
    let status = format!("controller {} of {} at {address}", up.id, up.site);
    systemd::ready(app.env(), &status);
}

pub(crate) async fn run(app: &App, command: ControllerCommand) -> Outcome<()> {
    match command {
        ControllerCommand::Add { listen, format } => {
            add(app, listen, None, app.output(format)).await
        }
        ControllerCommand::Ls(format) => list(app, app.output(format)).await,
        ControllerCommand::Replace { id, listen, format } => {
            add(app, listen, Some(id), app.output(format)).await
        }
        ControllerCommand::Remove { id } => remove(app, id).await,
        ControllerCommand::Transfer { id, format } => transfer(app, id, app.output(format)).await,
    }
}

async fn list(app: &App, output: Output) -> Outcome<()> {
    let Survey { rows, revision, stale } = survey(app).await?;
    // Another user may have added controllers. A read-only context must not fail the listing.
    if stale.is_none() && app.global().server.is_empty() {
        let addresses: Vec<String> = rows.iter().map(|row| row.view.address.clone()).collect();
        let _ = add_servers(app, &addresses);
    }
    output.as_of(stale).list(&rows, Some(revision))
}

/// The controllers of a site, each with its own status.
pub(crate) struct Survey {
    pub(crate) rows: Vec<ControllerRow>,
    pub(crate) revision: Revision,
    pub(crate) stale: Option<Stale>,
}

/// Reads the members from the leader, or from any controller if there is no leader. Then requests
/// the status of each member.
pub(crate) async fn survey(app: &App) -> Outcome<Survey> {
    let mut client = app.client_with_timeout_max(LEADER_SPAN)?;
    let views: ControllerViews = match client.read(Method::ControllerList, &Empty {}).await {
        Ok(views) => views,
        Err(failure) if failure.code().is_some_and(is_leaderless) && !client.is_stale() => {
            client.accept_stale();
            client.read(Method::ControllerList, &Empty {}).await?
        }
        Err(failure) => return Err(failure),
    };
    let statuses = views.controllers.iter().map(|view| {
        let method = Method::ControllerStatus;
        client.call_at::<ControllerStatus>(&view.address, method, &Empty {}, STATUS_SPAN)
    });
    let statuses = futures::future::join_all(statuses).await;
    let stale = client.close().await;
    let last = statuses.iter().flatten().map(|status| status.last_log).max().unwrap_or(0);
    let last = last.max(views.last_log);
    let mut rows = Vec::new();
    for (view, status) in views.controllers.into_iter().zip(statuses) {
        // Another process may have the address.
        let status = status.ok().filter(|status| status.id == view.id);
        let stored = status.as_ref().map_or(view.matched, |status| status.last_log);
        let lag = (status.is_some() || view.matched > 0).then(|| last.saturating_sub(stored));
        rows.push(ControllerRow { view, status, lag });
    }
    Ok(Survey { rows, revision: views.revision, stale })
}

/// True if the site may have no leader at present.
fn is_leaderless(code: FaultCode) -> bool {
    [FaultCode::NotLeader, FaultCode::Timeout, FaultCode::Unreachable, FaultCode::Busy]
        .contains(&code)
}

async fn add(
    app: &App,
    listen: Listen,
    replaces: Option<ControllerId>,
    output: Output,
) -> Outcome<()> {
    let Listen { listen, advertise, metrics, dir } = listen;
    let dir = absolute(&dir)?;
    let env = app.env();
    let advertise = advertise.as_deref();
    let address = federation_controller::address_of(listen, advertise).map_err(refused)?;
    let mut client = app.client()?;
    let is_repeated = resume_pending(&mut client, &dir, &address).await?;
    // Write the directory first, so that the site does not register a member that cannot start.
    let joining = federation_controller::prepare_member(env, &dir, listen, advertise);
    let Joining { key, request } = joining.map_err(refused)?;
    let csr = Blob(key.csr().to_vec());
    let known = federation_controller::KNOWN;
    let request = ControllerAdd {
        address: address.clone(),
        csr,
        request,
        replaces,
        oldest: known.oldest,
        newest: known.newest,
    };
    let answer = client.change(Method::ControllerAdd, &request).await;
    let added: ControllerAdded =
        answer.map_err(|failure| after_failed_add(failure, &dir, is_repeated))?;
    client.close().await;
    federation_controller::write_member(env, &dir, listen, advertise, metrics, &added, key)
        .map_err(|error| refused(error).with_hint(REPEAT_HINT))?;
    if let Err(failure) = add_servers(app, std::slice::from_ref(&address)) {
        note(&format!("the context does not list the new controller: {}", failure.message()));
    }
    if output.format() == Format::Json {
        let replaces = replaces.map(|id| id.to_string());
        let id = added.id.to_string();
        let body = json!({ "id": id, "address": address, "dir": dir, "replaces": replaces });
        return output.document("ControllerAdded", body);
    }
    note(&format!("run controller {} at {address}:", added.id));
    note(&format!("  {}", how_to_run(&dir)));
    match replaces {
        Some(old) => note(&format!("it replaces {old}, and votes as soon as it has caught up")),
        None => note("it votes as soon as it has caught up; see `federation controller ls`"),
    }
    output::line(&added.id.to_string(), "\n")
}

const REPEAT_HINT: &str = "repeat the same command: it continues where it stopped";

/// Returns true if the directory holds an unfinished request for `address`. A request for another address is
/// discarded, unless the site has accepted it.
async fn resume_pending(client: &mut Client, dir: &Path, address: &str) -> Outcome<bool> {
    let Some(pending) = federation_controller::pending_member(dir) else { return Ok(false) };
    if pending == address {
        return Ok(true);
    }
    let views: ControllerViews = client.read(Method::ControllerList, &Empty {}).await?;
    // An accepted request cannot have become a voter: its directory was never written.
    let accepted = views.controllers.iter().find(|view| view.address == pending && !view.voter);
    if let Some(ControllerView { id, .. }) = accepted {
        let message =
            format!("an interrupted command added {id} at {pending} for {}", dir.display());
        return Err(Failure::new(FaultCode::Conflict, message).with_hint(format!(
            "repeat it with that address, or run `federation controller remove {id}` first"
        )));
    }
    federation_controller::discard_member(dir).map_err(refused)?;
    Ok(false)
}

/// Keeps the request if the site may have accepted it, now or in an earlier attempt.
fn after_failed_add(failure: Failure, dir: &Path, is_repeated: bool) -> Failure {
    if failure.code() == Some(FaultCode::OutcomeUnknown) {
        return failure.with_hint(REPEAT_HINT);
    }
    let refusals = [FaultCode::Conflict, FaultCode::NotFound, FaultCode::VersionMismatch];
    if !is_repeated && failure.code().is_some_and(|code| refusals.contains(&code)) {
        // The next attempt discards what remains.
        let _ = federation_controller::discard_member(dir);
    }
    failure
}

/// Adds controller addresses to the current context.
fn add_servers(app: &App, addresses: &[String]) -> Outcome<()> {
    let path = app.config_path()?;
    let known = Config::load(&path)?;
    let name = app.global().context.clone().or_else(|| known.current.clone());
    let servers = name.and_then(|name| known.contexts.get(&name)).map(|it| it.servers.clone());
    let mut all = addresses.iter().flat_map(|address| each_address(address));
    if servers.is_none_or(|servers| all.all(|address| servers.iter().any(|it| it == address))) {
        return Ok(());
    }
    Config::change(&path, |config| {
        let name = app.global().context.clone().or_else(|| config.current.clone());
        let context = name.and_then(|name| config.contexts.get_mut(&name));
        let Some(context) = context else { return };
        for address in addresses.iter().flat_map(|address| each_address(address)) {
            if !context.servers.iter().any(|server| server == address) {
                context.servers.push(address.to_owned());
            }
        }
    })
}

async fn remove(app: &App, id: ControllerId) -> Outcome<()> {
    let mut client = app.client()?;
    let views: ControllerViews = client.read(Method::ControllerList, &Empty {}).await?;
    let Empty {} = client.change(Method::ControllerRemove, &ControllerRemove { id }).await?;
    client.close().await;
    if let Some(gone) = views.controllers.iter().find(|view| view.id == id) {
        let path = app.config_path()?;
        Config::change(&path, |config| {
            for context in config.contexts.values_mut() {
                if context.servers.len() > 1 {
                    context.servers.retain(|it| each_address(&gone.address).all(|gone| gone != it));
                }
            }
        })?;
    }
    let path = app.config_path()?;
    let data_dirs: Vec<PathBuf> = Config::load(&path)?
        .contexts
        .values()
        .filter_map(|context| context.credentials.parent())
        .filter(|dir| federation_controller::is_home_of(dir, id))
        .map(Path::to_path_buf)
        .collect();
    for name in context::relocate_credentials(app.env(), &path, &data_dirs)? {
        note(&format!("context {name} has its credentials beside {} now", path.display()));
    }
    note(&format!("controller {id} is no member any more; stop it and remove its directory"));
    Ok(())
}

async fn transfer(app: &App, to: Option<ControllerId>, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let request = ControllerTransfer { to };
    let done: ControllerTransferred = client.change(Method::ControllerTransfer, &request).await?;
    client.close().await;
    let ControllerTransferred { leader, repeated } = done;
    if output.format() == Format::Json {
        let body = json!({ "leader": leader.to_string(), "repeated": repeated });
        return output.document("ControllerTransferred", body);
    }
    note(&format!("{leader} leads{}", if repeated { ", as before" } else { "" }));
    output::line(&leader.to_string(), "\n")
}

pub(crate) fn absolute(dir: &Path) -> Outcome<PathBuf> {
    std::path::absolute(dir).map_err(|error| Failure::file("use", dir, &error))
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(crate) fn refused(error: ControllerError) -> Failure {
    Failure::from(error.fault().clone())
}

impl TermsArgs {
    /// The terms that were set on the command line.
    pub(crate) fn changes(&self) -> TermsChange {
        TermsChange {
            node_lease: self.node_lease,
            loan_term: self.loan_term,
            suspect_node_after: self.suspect_node_after,
            suspect_peer_after: self.suspect_peer_after,
            grant_idle: self.grant_idle,
            grant_term: self.grant_term,
            heard_percent_min: self.heard_percent_min,
            spill_after: self.spill_after,
        }
    }
}

/// A controller's membership record and its own status.
pub(crate) struct ControllerRow {
    pub(crate) view: ControllerView,
    /// `None` if it did not respond.
    pub(crate) status: Option<ControllerStatus>,
    /// The number of log entries that it lacks. `None` if unknown.
    pub(crate) lag: Option<u64>,
}

impl ControllerRow {
    fn role(&self) -> &'static str {
        match (self.view.leader, self.view.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        }
    }

    fn state(&self) -> (Mood, &'static str) {
        match &self.status {
            None => (Mood::Bad, "unreachable"),
            Some(status) if status.is_full => (Mood::Bad, "disk full"),
            Some(status) if status.recovering => (Mood::Busy, "restored"),
            Some(_) if !self.view.voter => (Mood::Busy, "catching up"),
            Some(_) => (Mood::Good, "ready"),
        }
    }
}

impl Listed for ControllerRow {
    const KIND: &'static str = "Controller";
    const HEADERS: &'static [&'static str] =
        &["ID", "ADDRESS", "ROLE", "STATE", "LAG", "APPLIED", "SNAPSHOT", "ASKED"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (mood, state) = self.state();
        let status = self.status.as_ref();
        vec![
            Item::of(self.view.id),
            Item::of(&self.view.address),
            Item::of(self.role()),
            Item::with(mood, state),
            Item::maybe(self.lag),
            Item::maybe(status.map(|status| status.applied)),
            Item::maybe(status.map(|status| status.snapshot)),
            Item::of(if self.view.own { "*" } else { "" }),
        ]
    }

    fn name(&self) -> String {
        self.view.id.to_string()
    }

    fn json(&self) -> Value {
        let view = &self.view;
        let status = self.status.as_ref();
        json!({
            "id": view.id.to_string(),
            "address": view.address,
            "role": self.role(),
            "state": self.state().1,
            "leader": view.leader,
            "voter": view.voter,
            "matched": view.matched,
            "own": view.own,
            "reachable": status.is_some(),
            "lag": self.lag,
            "applied": status.map(|status| status.applied),
            "snapshot": status.map(|status| status.snapshot),
            "term": status.map(|status| status.term),
            "version": status.map(|status| status.version.clone()),
            "heard_ms": view.heard.map(|heard| heard.0),
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Listen {
    /// Where the controller listens (UDP)
    #[arg(long, value_name = "ADDR")]
    pub(crate) listen: SocketAddr,
    /// Where others reach it, if not at the address above; several with commas between them, such as
    /// one for inside and one for outside
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Where to serve metrics (HTTP)
    #[arg(long, value_name = "ADDR")]
    pub(crate) metrics: Option<SocketAddr>,
    /// A directory for the controller's keys and log, not in use
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// A TOML file that says what these flags would: `site = "berlin"`; flags go before it
    #[arg(id = flag_file::ID, long = "file", value_name = "FILE")]
    pub(crate) _file: Option<PathBuf>,
    /// Say whether all of it is right, and found nothing
    #[arg(long)]
    pub(crate) check: bool,
    /// The site's name
    #[arg(long, value_name = "NAME")]
    pub(crate) site: SiteId,
    #[command(flatten)]
    pub(crate) listen: Listen,
    /// Where the site stands
    #[arg(long, default_value = "DE")]
    pub(crate) country: Country,
    /// Lend up to MAX GPUs of a class, or of `all`, to peers; keep KEEP of the class free
    #[arg(long, value_parser = parse_lend, value_name = "CLASS=MAX[:KEEP]")]
    pub(crate) lend: Vec<LendRule>,
    /// Run jobs on GPUs with a proof of their health, or also on those that were declared
    #[arg(long, value_parser = parse_trust, default_value = "proven", value_name = "PROVEN|DECLARED")]
    pub(crate) trust: Trust,
    /// Write no context
    #[arg(long)]
    pub(crate) no_context: bool,
    #[command(flatten)]
    pub(crate) terms: TermsArgs,
}

/// Spans that all of a site's controllers agree on.
#[derive(Debug, Args)]
#[command(next_help_heading = "Terms")]
pub(crate) struct TermsArgs {
    /// How long a node keeps running jobs without contact with a controller; a new site has 5m
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) node_lease: Option<Millis>,
    /// How long a peer keeps running a job without contact with this site; a new site has 15m
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) loan_term: Option<Millis>,
    /// Silence after which a node gets no new jobs; a new site has 5s
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) suspect_node_after: Option<Millis>,
    /// Silence after which a peer gets no new jobs; a new site has 8s
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) suspect_peer_after: Option<Millis>,
    /// When an unused grant is given back; a new site has 30s
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) grant_idle: Option<Millis>,
    /// When a silent peer's unused grant is taken back; a new site has 10m
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) grant_term: Option<Millis>,
    /// Reclaim silent nodes only while at least this percentage of all nodes is reachable; a new site has 50
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100), value_name = "PERCENT")]
    pub(crate) heard_percent_min: Option<u32>,
    /// How long a job waits for its home before it may spill; a new site has 0s
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) spill_after: Option<Millis>,
}

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The directory that `init` or `controller add` wrote
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Check the configuration, the keys and the addresses, and start nothing; the controller may be running
    #[arg(long)]
    pub(crate) check: bool,
    /// Vote although the end of the log was cut off, when other controllers are lost for good;
    /// what only they and this one had acknowledged is lost
    #[arg(long)]
    pub(crate) accept_cut_log: bool,
    /// Where the log goes instead of standard error; SIGHUP opens the file again
    #[arg(long, value_name = "FILE")]
    pub(crate) log_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ControllerCommand {
    /// Prepare another controller; then run it with `federation serve`
    Add {
        #[command(flatten)]
        listen: Listen,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List the controllers, and ask each how it is
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
    /// Prepare a controller that takes the place of a dead one, at the same address or another. The old one
    /// is removed when the new one votes, or at once if they share an address
    Replace {
        /// The dead controller
        id: ControllerId,
        #[command(flatten)]
        listen: Listen,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Take a controller out of the site; refused while those left could not agree
    #[command(visible_alias = "rm")]
    Remove { id: ControllerId },
    /// Let another controller lead
    Transfer {
        /// Which one [default: the one that has most of the log]
        id: Option<ControllerId>,
        #[command(flatten)]
        format: FormatArgs,
    },
}

fn parse_trust(text: &str) -> Result<Trust, String> {
    let known = Trust::ALL.iter().copied();
    let found = known.clone().find(|it| it.as_str() == text);
    found.ok_or_else(|| {
        let names: Vec<&str> = known.map(Trust::as_str).collect();
        format!("`{text}` is none of {}", names.join(", "))
    })
}

/// Parses a lending rule: `b200=8`, `b200=8:2`, `all=16`.
pub(crate) fn parse_lend(text: &str) -> Result<LendRule, String> {
    const HINT: &str = "write it as `b200=8`, `b200=8:2` or `all=16`";
    let (class, numbers) = text.split_once('=').ok_or(HINT)?;
    let (max, keep) = numbers.split_once(':').unwrap_or((numbers, "0"));
    let class = match class {
        "all" => None,
        class => Some(class.parse::<GpuClass>().map_err(|error| error.to_string())?),
    };
    let gpus_max = GpuCount(max.parse().map_err(|_| HINT)?);
    let keep_free = GpuCount(keep.parse().map_err(|_| HINT)?);
    Ok(LendRule { to: None, class, gpus_max, keep_free })
}
