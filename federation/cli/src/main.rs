//! The `federation` command: runs controllers, and is their client.
//!
//! ```text
//!   args ──▶ main ──▶ one function for each subcommand ──▶ client ──▶ any controller of a site
//!                │                                                       │
//!                └──▶ init, serve: the controller library       output ◀─┘
//! ```
//!
//! # Invariants
//! * Stdout carries only data. Messages for people are written to stderr.
//! * A retried request reuses its id, so that it takes effect once.
//! * An unknown outcome is reported as unknown, with its own exit code.
//! * The environment, the clock and the random source are created here and passed down.

mod access;
mod args;
mod context;
mod controller;
mod data;
mod decimal;
mod endpoint;
mod gpu;
mod help;
mod job;
#[cfg(test)]
mod manual_test;
mod node;
mod notify;
mod quota;
mod replay;
mod reservation;
mod simulate;
mod site;
mod site_file;
mod slurm;
mod status;
mod store;
mod usage;
mod web;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs};

use clap::CommandFactory;
use clap::error::ErrorKind;
use fabric_daemon::flag_file;
use fabric_daemon::log::{self, Log};
use fabric_quic::env::Env;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, Global};
use federation_terminal::output::{self, Terminal};
use serde_json::json;
use specs::fault::FaultCode;
use tracing_subscriber::filter::Targets;

use access::{audit, login, user};
use args::{Cli, Command};
use context::renewal;
use controller::{authority, backup, doctor, init, serve, upgrade};
use help::{completion, spellings};
use site::{capacity, lending, members, peering};
use store::StoreCommand;

/// A controller's state is many small allocations, made by one thread and freed by others.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Holds the log filter, in the syntax of `tracing-subscriber`.
const LOG_VARIABLE: &str = "SPILLWAY_LOG";

const NO_TERMINAL: Terminal = Terminal { is_stdout: false, is_stderr: false, is_coloured: false };

fn main() -> ExitCode {
    if let Some(name) = slurm::invoked_name() {
        return ExitCode::from(run_slurm_command(name));
    }
    completion::answer(Cli::command, |global| new_app(global, NO_TERMINAL));
    let is_stdout = io::stdout().is_terminal();
    let has_no_color = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_coloured = is_stdout && !has_no_color;
    let terminal = Terminal { is_stdout, is_stderr: io::stderr().is_terminal(), is_coloured };
    let line = job::input::mark_operands(spellings::expand_short_command(env::args_os().collect()));
    let Cli { global, command } = match flag_file::parse_from(line.clone()) {
        Ok(parsed) => parsed,
        Err(error) => return explain_usage(error, &line, terminal),
    };
    make_private(&command);
    let log = match start_log(&command) {
        Ok(log) => log,
        Err(failure) => {
            output::failure(&failure, terminal);
            return ExitCode::from(failure.exit_code());
        }
    };
    let outcome = new_app(global, terminal)
        .and_then(|app| start(&app.with_log(log.as_ref().map(Log::reopen)), command));
    match outcome.map_err(|it| access::refusal::name_main_method(it, Cli::command())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::failure(&failure, terminal);
            ExitCode::from(failure.exit_code())
        }
    }
}

/// The arguments are those of Slurm's command, so only variables select the context.
fn run_slurm_command(name: &str) -> u8 {
    let global = Global {
        context: env::var("SPILLWAY_CONTEXT").ok().filter(|name| !name.is_empty()),
        server: Vec::new(),
        timeout: Some(slurm::PATIENCE),
        stale: false,
        config: env_path("SPILLWAY_CONFIG"),
    };
    let outcome = new_app(global, NO_TERMINAL).and_then(|app| slurm::run(&app, name));
    outcome.unwrap_or_else(|failure| {
        output::failure(&failure, NO_TERMINAL);
        failure.exit_code()
    })
}

fn new_app(global: Global, terminal: Terminal) -> Outcome<App> {
    let env = Env::configured()?;
    Ok(App::new(env, global, terminal, env_path("XDG_CONFIG_HOME"), env_path("HOME")))
}

/// Prints the help, or the usage error without a token that it quotes.
fn explain_usage(mut error: clap::Error, line: &[OsString], terminal: Terminal) -> ExitCode {
    let root = Cli::command();
    let lacks_command =
        [ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, ErrorKind::MissingSubcommand];
    if lacks_command.contains(&error.kind()) {
        output::raw_note(&help::short(&root, line, terminal.size()));
        return ExitCode::from(FaultCode::InvalidArgument.exit_code());
    }
    if error.kind() == ErrorKind::DisplayHelp {
        let is_short = line.iter().any(|word| word == "-h");
        let short = is_short.then(|| help::short(&root, line, terminal.size()));
        if let Some(text) = short.or_else(|| help::long(&root, line, terminal.size())) {
            let _ = output::line(&text, "");
            return ExitCode::SUCCESS;
        }
    }
    spellings::add_tip(&mut error, &root, line);
    let text = error.to_string();
    let hidden = fabric_quic::token::hide_tokens(&text);
    if hidden == text {
        error.exit()
    }
    clap::Error::raw(error.kind(), hidden.trim_start_matches("error: ")).exit()
}

/// The path in an environment variable, unless the variable is unset or empty.
fn env_path(name: &str) -> Option<PathBuf> {
    env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// A controller's default log filter. Openraft logs every heartbeat that a dead member misses.
const SERVE_LOG: &str = "info,openraft=error";

/// Servers always log. Other commands log only if [`LOG_VARIABLE`] is set.
fn start_log(command: &Command) -> Outcome<Option<Log>> {
    let file = if let Command::Serve(args) = command {
        Some(args.log_file.clone().filter(|_| !args.check))
    } else if let Command::Store(StoreCommand::Serve(args)) = command {
        Some(args.log_file.clone())
    } else if let Command::Web(_) | Command::Notify(notify::NotifyCommand::Serve { .. }) = command {
        Some(None)
    } else {
        None
    };
    let default = if file.is_some() { SERVE_LOG } else { "off" };
    let directives = match env::var(LOG_VARIABLE) {
        Ok(directives) => directives,
        Err(_) if file.is_some() => default.to_owned(),
        Err(_) => return Ok(None),
    };
    let filter = directives.parse().or_else(|_| default.parse::<Targets>()).unwrap_or_default();
    let file = file.flatten();
    let started = log::start(filter, file.clone());
    started.map(Some).map_err(|error| match &file {
        Some(path) => Failure::file("open", path, &error),
        None => Failure::internal(format!("cannot start the log: {error}")),
    })
}

/// Restricts new files to their owner, regardless of the inherited umask. A controller's data
/// contains the scripts and the keys of all jobs.
fn make_private(command: &Command) {
    let writes = matches!(
        command,
        Command::Init(_)
            | Command::Serve(_)
            | Command::Controller(_)
            | Command::Restore(_)
            | Command::Backup(_)
            | Command::Context(_)
            | Command::Login(_)
            | Command::Store(StoreCommand::Serve(_) | StoreCommand::Enroll(_))
    );
    if writes {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    }
}

/// A controller's nice value. Followers start an election after a quarter of a second without their
/// leader, and a process waits longer than that when hundreds of agents start on the same machine.
const CONTROLLER_NICENESS: i32 = -10;

/// Raises the controller's scheduling priority, which requires root. Under systemd the unit sets
/// the priority, and may kill a process that tries to change it.
fn raise_priority() {
    if rustix::process::geteuid().is_root() && env::var_os("NOTIFY_SOCKET").is_none() {
        // In a container this may fail even for root.
        let _ = rustix::process::setpriority_process(None, CONTROLLER_NICENESS);
    }
}

fn start(app: &App, command: Command) -> Outcome<()> {
    if let Command::Serve(_) = &command {
        raise_priority();
    }
    let runtime = federation_controller::runtime()
        .map_err(|error| Failure::internal(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(Box::pin(run(app, command)));
    // A thread that reads stdin must not block the exit.
    runtime.shutdown_background();
    outcome
}

async fn run(app: &App, command: Command) -> Outcome<()> {
    if renewal::needs_credentials(&command) {
        Box::pin(login::prepare_credentials(app)).await;
    }
    match command {
        Command::Dev(args) => Box::pin(federation_demo::dev::run(app, args)).await,
        Command::Demo(args) => Box::pin(federation_demo::run(app, args)).await,
        Command::Bench(args) => Box::pin(federation_demo::measure(app, args)).await,
        Command::DemoRouter(args) => federation_demo::router::run(app, args).await,
        Command::Init(args) => init::run(app, *args),
        Command::Serve(args) => serve::run(app, args).await,
        Command::Controller(command) => controller::run(app, command).await,
        Command::Backup(args) => Box::pin(backup::run(app, args)).await,
        Command::Restore(args) => Box::pin(backup::restore(app, *args)).await,
        Command::Doctor(args) => doctor::run(app, args).await,
        Command::Authority(command) => authority::run(app, command).await,
        Command::Upgrade(command) => upgrade::run(app, command).await,
        Command::Invite(args) => peering::invite(app, args).await,
        Command::Join(args) => Box::pin(peering::join(app, args)).await,
        Command::Apply(args) => Box::pin(site_file::apply(app, args)).await,
        Command::Diff(args) => Box::pin(site_file::diff(app, args)).await,
        Command::Export(args) if args.member => members::print_entry(app).await,
        Command::Export(args) => Box::pin(site_file::export(app, &args)).await,
        Command::Site(command) => site::run(app, command).await,
        Command::Node(command) => node::run(app, command).await,
        Command::Store(command) => store::run(app, command).await,
        Command::Web(args) => Box::pin(web::run(app, args)).await,
        Command::Notify(command) => Box::pin(notify::run(app, command)).await,
        Command::Gpu(command) => gpu::run(app, command).await,
        Command::Status(args) => Box::pin(status::run(app, args)).await,
        Command::Capacity(format) => capacity::run(app, format).await,
        Command::Grant(command) => lending::grants(app, command).await,
        Command::Loan(command) => lending::loans(app, command).await,
        Command::Token(command) => Box::pin(access::api_token::run(app, command)).await,
        Command::Endpoint(command) => Box::pin(endpoint::run(app, command)).await,
        Command::Notebook(args) => Box::pin(job::notebook::run(app, *args)).await,
        Command::Secret(command) => Box::pin(access::secret::run(app, command)).await,
        Command::Registry(command) => access::registry::run(app, command).await,
        Command::Usage(command) => Box::pin(usage::run(app, command)).await,
        Command::Data(command) => Box::pin(data::run(app, command)).await,
        Command::Quota(command) => quota::run(app, command).await,
        Command::Reservation(command) => reservation::run(app, command).await,
        Command::Job(command) => Box::pin(job::run(app, command)).await,
        Command::User(command) => Box::pin(user::run(app, command)).await,
        Command::Login(args) => Box::pin(login::run(app, args)).await,
        Command::Sso(command) => Box::pin(access::sso::run(app, command)).await,
        Command::Audit(command) => audit::run(app, command).await,
        Command::Simulate(args) => simulate::run(app, &args),
        Command::Replay(command) => replay::run(app, command),
        Command::Context(command) => context::run(app, command),
        Command::Completion { shell } => completion::print_script(shell),
        Command::SlurmCommands { dir } => slurm::links::install(&dir),
        Command::Manual { dir } => manual(&dir),
        Command::Version(format) => version(app, format),
    }
}

fn manual(dir: &Path) -> Outcome<()> {
    let written =
        fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| Failure::file("write to", dir, &error))
}

fn version(app: &App, format: FormatArgs) -> Outcome<()> {
    let version = env!("CARGO_PKG_VERSION");
    let output = app.output(format);
    match output.format() {
        Format::Json => output.document("Version", json!({ "version": version })),
        Format::Table => output::line(&format!("federation {version}"), "\n"),
        Format::Name => output::line(version, "\n"),
    }
}
