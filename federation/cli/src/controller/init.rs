//! `federation init`: founds a site with its first controller.

use std::path::{Path, PathBuf};

use clap::Args;
use fabric_daemon::flag_file;
use federation_controller::InitOptions;
use federation_terminal::app::App;
use federation_terminal::config::{Config, Context};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{self, note};
use specs::codec::OrDefault;
use specs::fault::FaultCode;
use specs::id::{Country, SiteId};
use specs::isolation::RunAs;
use specs::isolation::network::NetworkPolicy;
use specs::site::{GuestPolicy, IsolationPolicy, LendRule, Terms, Trust, UidRange};

use super::args::{IsolationArgs, Listen, TermsArgs, parse_lend};
use super::{absolute, authority, how_to_run};
use crate::context;
use crate::controller::refused;
use crate::gpu::classes;
use crate::site::country;
use crate::store::setup::{BuiltInStoreArgs, note_address};

pub(crate) fn run(app: &App, args: InitArgs) -> Outcome<()> {
    let store = args.store.settings(app.env(), args.listen.listen)?;
    let InitArgs {
        site, listen, country, lend, trust, no_context, terms, isolation, check, ..
    } = args;
    let Listen { listen, advertise, metrics, dir } = listen;
    let dir = absolute(&dir)?;
    let terms = terms.changes().onto(&Terms::of_new_site());
    let mut options = InitOptions {
        site: site.clone(),
        listen,
        advertise,
        dir,
        metrics,
        country,
        terms,
        lend,
        trust,
        isolation: isolation.changes().onto(&default_isolation(trust)),
        store,
        next_key: None,
    };
    if !no_context {
        check_unknown(&app.config_path()?, site.as_str(), &options.dir)?;
    }
    note_country(&options);
    classes::warn_of_unknown(&options.lend);
    classes::warn_of_shadowed(&options.lend);
    let IsolationPolicy { run_as, guests, .. } = &options.isolation;
    if *run_as == RunAs::Agent && *guests == GuestPolicy::Isolated && !options.lend.is_empty() {
        note("note: nodes that run jobs as `agent` lend nothing; `--guests any` lets them lend");
    }
    if check {
        federation_controller::check_init(&options).map_err(refused)?;
        let summary = format!("site {site}, its first controller in {}", options.dir.display());
        return output::line(&summary, "\n");
    }
    if let Some(file) = &args.next_key {
        options.next_key = Some(create_next_key(app, &options, file)?);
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
        "site {site} is created; run its controller at {}:\n  {}",
        done.address,
        how_to_run(&options.dir)
    ));
    if let Some(store) = &options.store {
        note_address(store, listen, &done.address);
    }
    if let Some(file) = &args.next_key {
        authority::note_next_key(file);
    }
    Ok(())
}

fn note_country(options: &InitOptions) {
    let Some(stated) = options.country else {
        return note(&format!(
            "warning: without --country, the site is assumed to be in {}; {}",
            Country::assumed(),
            country::STATE_ADVICE
        ));
    };
    country::warn(stated.warning_for_site());
    note(&format!("the site is in {stated}"));
}

fn create_next_key(app: &App, options: &InitOptions, file: &Path) -> Outcome<[u8; 32]> {
    federation_controller::check_init(options).map_err(refused)?;
    if absolute(file)?.starts_with(&options.dir) {
        return Err(Failure::usage("the next key must not be in the controller's directory")
            .with_hint("name a file elsewhere with --next-key"));
    }
    authority::next_hash(app, file)
}

/// A site with declared GPUs is usually a trial, on machines that cannot isolate jobs.
fn default_isolation(trust: Trust) -> IsolationPolicy {
    let guests = match trust {
        Trust::Proven => GuestPolicy::Isolated,
        Trust::Declared => GuestPolicy::Any,
    };
    IsolationPolicy {
        run_as: RunAs::Pool,
        uids: UidRange::DEFAULT,
        guests,
        refuses_guest_sessions: false,
        withholds_names: false,
        withholds_credentials: true,
        network: OrDefault(NetworkPolicy { is_separate: true, ..NetworkPolicy::SHARED }),
    }
}

/// Refuses to overwrite the context of an existing site with the same name.
fn check_unknown(path: &Path, name: &str, dir: &Path) -> Outcome<()> {
    let config = Config::load(path)?;
    match config.contexts.get(name) {
        // An interrupted `init` left this context. If it did finish, the directory is refused
        // later.
        Some(known) if known.credentials.parent() == Some(dir) => Ok(()),
        Some(known) if known.credentials.exists() => {
            let message = format!("a context named {name} already exists in {}", path.display());
            Err(Failure::new(FaultCode::Conflict, message)
                .with_hint("add --no-context, or name another file with --config"))
        }
        Some(_) | None => Ok(()),
    }
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// A TOML file with values for these flags, such as `site = "berlin"`; flags override it
    #[arg(id = flag_file::ID, long = "file", value_name = "FILE")]
    pub(crate) _file: Option<PathBuf>,
    /// Validate only; create nothing
    #[arg(long)]
    pub(crate) check: bool,
    /// The site's name
    #[arg(long, value_name = "NAME")]
    pub(crate) site: SiteId,
    #[command(flatten)]
    pub(crate) listen: Listen,
    /// The site's country, as a two-letter code; without it, DE is assumed
    #[arg(long)]
    pub(crate) country: Option<Country>,
    /// Lend up to MAX GPUs of a class, or of `all` classes, to peers; keep KEEP GPUs of the class
    /// free
    #[arg(long, value_parser = parse_lend, value_name = "CLASS=MAX[:KEEP]")]
    pub(crate) lend: Vec<LendRule>,
    /// Which GPUs may run jobs: only those that passed a burn-in, or also untested ones from
    /// `gpu-agent run --declare`
    #[arg(long, value_parser = parse_trust, default_value = "proven", value_name = "PROVEN|DECLARED")]
    pub(crate) trust: Trust,
    /// Create the site's next signing key in this file, as `federation authority prepare` does
    #[arg(long, value_name = "FILE")]
    pub(crate) next_key: Option<PathBuf>,
    /// Do not save an administrator's context in your configuration file
    #[arg(long)]
    pub(crate) no_context: bool,
    #[command(flatten)]
    pub(crate) store: BuiltInStoreArgs,
    #[command(flatten)]
    pub(crate) terms: TermsArgs,
    #[command(flatten)]
    pub(crate) isolation: IsolationArgs,
}

fn parse_trust(text: &str) -> Result<Trust, String> {
    let known = Trust::ALL.iter().copied();
    let found = known.clone().find(|it| it.as_str() == text);
    found.ok_or_else(|| {
        let names: Vec<&str> = known.map(Trust::as_str).collect();
        format!("`{text}` is not one of {}", names.join(", "))
    })
}
