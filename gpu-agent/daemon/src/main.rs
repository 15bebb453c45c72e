//! The command line of the GPU agent.

mod cli;
mod emulator;

#[cfg(test)]
mod reference;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use fabric_daemon::flag_file;
use fabric_daemon::log::{self, Log, Reopen};
use fabric_daemon::systemd;
use fabric_quic::env::{Env, abort_on_panic};
use gpu_agent_core::burn_in::Tier;
use gpu_agent_daemon::burn_in::{self, BurnInProgress, Outcome, Stop};
use gpu_agent_daemon::hollow::{self, HollowAction, HollowOptions};
use gpu_agent_daemon::{
    AgentEnd, Declared, Departure, PACKAGE_CONFIG, PACKAGE_DIRECTORY, host_name, inventory,
    remote_shell,
};
use indicatif::{ProgressBar, ProgressStyle};
use specs::fault::{Fault, FaultCode};
use specs::node_names::NodeNames;
use specs::unit::Millis;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::filter::{LevelFilter, Targets};

use crate::cli::engine::EngineCommand;
use crate::cli::faults::{file_fault, internal};
use crate::cli::probe::{self, ProbeArgs};
use crate::cli::settings::{AgentSettings, DeclareArgs, token};

/// Environment variable with the directory of the agent that a supervisor works for.
const DIRECTORY_VARIABLE: &str = "SPILLWAY_AGENT_DIR";
/// Worker threads of the runtime. Enough remain if one blocks on a disk.
const WORKERS: usize = 4;
/// The exit code that tells systemd that the node has left. After any other exit, except for an
/// invalid configuration, systemd restarts the agent.
const LEFT: u8 = 9;

/// Runs on every node: says which GPUs it has, and runs what the controllers want.
#[derive(Parser)]
#[command(name = "gpu-agent", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the agent. The first start needs a token, in SPILLWAY_ENROL_TOKEN or in a file.
    Run(Box<RunArgs>),
    /// Checks whether this machine can run jobs, and prints a remedy for each problem. Changes nothing.
    ///
    /// Accepts the flags of `run`. Without --config and --dir, it reads /etc/spillway/agent.toml. Exit code: 0 if the
    /// machine is ready, 1 if jobs would fail, 2 for invalid settings.
    Check(Box<CheckArgs>),
    /// Runs an engine, which stands for a cluster and requests temporary nodes from it.
    #[command(subcommand)]
    Engine(EngineCommand),
    /// Lists this machine's GPUs.
    Inventory {
        #[command(flatten)]
        declare: DeclareArgs,
        #[arg(short, long, value_enum, default_value_t = Format::Table)]
        output: Format,
    },
    /// Takes this machine out of service: stops the agent, and requeues its jobs without using a
    /// retry. No job starts here until the agent is started again. To restart an agent, just stop
    /// and start it: its jobs keep running.
    Leave {
        /// The directory of the agent. The default is `dir` in /etc/spillway/agent.toml, or /var/lib/spillway/agent without
        /// that file.
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// The agent's configuration file, whose `dir` is used.
        #[arg(long, value_name = "FILE", conflicts_with = "dir")]
        config: Option<PathBuf>,
    },
    /// Stress-tests GPUs and reports faults. Exit code: 0 healthy, 1 a fault was found, 2 invalid
    /// usage, 3 no GPU, 4 inconclusive.
    BurnIn(BurnInArgs),
    /// Checks whether a GPU miscalculates, by repeating a training step that a job has saved. Exit
    /// code: 0 the results agree, 1 they differ, 2 invalid usage, 3 no GPU, 4 inconclusive.
    Replay(ReplayArgs),
    /// Writes emulated NVIDIA driver libraries into a folder, to try Spillway without a GPU.
    Emulator {
        /// The folder to write. Add it to LD_LIBRARY_PATH, and set SPILLWAY_EMULATOR to a file that
        /// describes the GPUs.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Simulates many nodes in one process, to test a site at full scale. Jobs and GPUs are
    /// simulated too.
    Hollow(HollowArgs),
    /// Disconnects, kills or restarts simulated (hollow) nodes, or injects a GPU fault, and prints
    /// their status as JSON.
    HollowControl {
        /// The socket that was passed to `gpu-agent hollow --control`.
        #[arg(long, value_name = "SOCKET")]
        control: PathBuf,
        #[arg(value_enum)]
        action: HollowAction,
        /// A node name, or a pattern such as 'dgx[0001-0100]' or '*'.
        #[arg(value_name = "NODES")]
        nodes: NodeNames,
    },
    /// Prints a shell completion script.
    Completion { shell: Shell },
    /// Writes a man page for each command into a folder.
    Manual {
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Checks the reports that `on-gpu.sh` wrote against the acceptance criteria.
    #[command(hide = true)]
    Bars {
        /// The folder with the reports.
        reports: PathBuf,
    },
    /// Internal: runs one check of a burn-in.
    #[command(hide = true)]
    GpuCheck,
    /// The task of an agent's probe.
    #[command(hide = true)]
    Probe(ProbeArgs),
    /// Internal: forwards the driver's events to an agent.
    #[command(hide = true)]
    Listen {
        /// Ids of the GPUs.
        gpus: Vec<String>,
    },
    /// Internal: runs an operator's command for an agent.
    #[command(hide = true)]
    RunShell {
        /// A shell command.
        line: String,
    },
    /// Internal: serves SFTP in a job.
    #[command(hide = true)]
    Sftp,
    /// Internal: creates the listeners of `ssh -R` in a job.
    #[command(hide = true)]
    Bind {
        /// Zero for a free port.
        port: u16,
    },
    /// Internal: runs one attempt of a job for an agent.
    #[command(hide = true)]
    Supervise {
        /// Only tests whether a namespace can be created.
        #[arg(long)]
        probe: bool,
        /// The node's name, shown in the process list.
        #[arg(long, value_name = "SITE/NODE")]
        of: Option<String>,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Validates the settings, and starts nothing. `gpu-agent check` examines the machine.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    settings: AgentSettings,
}

// The other flags of `run` are accepted too, because both commands read one file.
#[derive(Args)]
#[command(mut_args = |arg: Arg| {
    let is_shown = [flag_file::ID, "dir", "token_file", "output"].contains(&arg.get_id().as_str());
    arg.hide(!is_shown)
})]
struct CheckArgs {
    #[command(flatten)]
    settings: AgentSettings,
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Args)]
struct HollowArgs {
    /// The names of the nodes: 'dgx[0001-1250]'.
    #[arg(long, value_name = "NODES")]
    nodes: NodeNames,
    /// The number of GPUs of each node.
    #[arg(long, value_name = "COUNT", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=64))]
    gpus: u16,
    /// A file with a token for these nodes; `-` reads standard input. SPILLWAY_ENROL_TOKEN if left out.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// How long each burn-in takes, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = clap::value_parser!(u64).range(..=3_600))]
    burn_in_seconds: u64,
    /// A Unix socket to create for `gpu-agent hollow-control`.
    #[arg(long, value_name = "SOCKET")]
    control: Option<PathBuf>,
    /// A file to which the start and the end of each attempt are appended, as lines of JSON.
    #[arg(long, value_name = "FILE")]
    attempt_log: Option<PathBuf>,
}

#[derive(Args)]
struct BurnInArgs {
    /// The test level: t0 reads error counters, t1 is a test of a few seconds, t2 is the full test
    /// that admits a GPU to service, t3 repeats t2 for half an hour, t4 is a single 2 s check.
    #[arg(long, value_enum)]
    tier: TierArg,
    /// Tests only the GPU with this driver index. The default is all GPUs.
    #[arg(long, value_name = "INDEX")]
    gpu: Option<u16>,
    /// Duration of the load, in seconds. The default is 5 for t1, 60 for t2 and 2 for t4. For t3 it
    /// is the total duration, by default 1,800.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(..=86_400))]
    seconds: Option<u32>,
    /// Runs the checks at least this many times, unless one fails.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Selects the check that t4 runs; consecutive numbers rotate through the checks.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    turn: u32,
    /// The seed of the test patterns. The same seed gives the same result digests on GPUs of the
    /// same model.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The PCIe lanes that each GPU must have. The default is as many as most other GPUs of the machine have.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=32))]
    pcie_lanes: Option<u32>,
    /// Timeout of each check, in seconds beyond the duration of its load.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 120,
        value_parser = clap::value_parser!(u64).range(1..=3_600)
    )]
    patience: u64,
    /// Output format; `health-events` prints lines in NVSentinel's event format.
    #[arg(short, long, value_enum, default_value_t = ReportFormat::Table)]
    output: ReportFormat,
}

#[derive(Args)]
struct ReplayArgs {
    /// The matrices of the step, written by the job; specs/manual/operate/gpus.md describes
    /// the format.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Writes an example dump to FILE instead of reading it.
    #[arg(long, conflicts_with_all = ["gpu", "output", "patience"])]
    example: bool,
    /// Tests only the GPU with this driver index. The default is all GPUs.
    #[arg(long, value_name = "INDEX")]
    gpu: Option<u16>,
    /// Timeout for each GPU, in seconds.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 120,
        value_parser = clap::value_parser!(u64).range(1..=3_600)
    )]
    patience: u64,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TierArg {
    #[value(alias = "counters")]
    T0,
    #[value(alias = "quick")]
    T1,
    #[value(alias = "admission")]
    T2,
    #[value(alias = "soak")]
    T3,
    #[value(alias = "idle")]
    T4,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Json,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ReportFormat {
    Table,
    Json,
    HealthEvents,
}

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next().and_then(|it| remote_shell::program_name(Path::new(&it))) {
        return ExitCode::from(remote_shell::run(&Env::system(), name, arguments));
    }
    let parsed = flag_file::parse_from::<Cli>(command_line()).unwrap_or_else(|error| error.exit());
    let outcome = match parsed.command {
        Command::Run(args) => match run(*args) {
            Ok(code) => return code,
            Err(fault) => Err(fault),
        },
        Command::Check(args) => match check(*args) {
            Ok(code) => return code,
            Err(fault) => Err(fault),
        },
        Command::Engine(command) => run_engine(command),
        Command::Inventory { declare, output } => show_inventory(&declare.declare, output),
        Command::Leave { dir, config } => leave(dir, config.as_deref()),
        Command::BurnIn(args) => return exit_code(try_burn_in(&args)),
        Command::Replay(args) => return exit_code(try_replay(&args)),
        Command::Emulator { dir } => emulator::write_to(&dir)
            .map_err(|error| file_fault("write the emulator to", &dir, &error)),
        Command::Hollow(args) => run_hollow(args),
        Command::HollowControl { control, action, nodes } => {
            hollow::send_action(&control, action, &nodes).and_then(|status| {
                let mut out = io::stdout().lock();
                finish_output(writeln!(out, "{status:#}"), out)
            })
        }
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "gpu-agent", &mut io::stdout());
            Ok(())
        }
        Command::Manual { dir } => write_manual(&dir),
        Command::Bars { reports } => return show_criteria(&reports),
        Command::GpuCheck => burn_in::answer_stdin(),
        Command::Probe(args) => return probe::run(&args),
        Command::Listen { gpus } => burn_in::listen(&gpus, &mut io::stdout().lock()),
        Command::RunShell { line } => return gpu_agent_daemon::supervise_command(&line).into(),
        Command::Sftp => gpu_agent_daemon::serve_sftp().map_err(|it| internal("serve SFTP", &it)),
        Command::Bind { port } => {
            gpu_agent_daemon::send_listeners(port);
            Ok(())
        }
        Command::Supervise { probe, of: _ } => supervise(probe),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            // Without standard error, only the exit code reports the fault.
            let _ = gpu_agent_daemon::print_fault(&fault, &mut io::stderr());
            ExitCode::from(fault.code.exit_code())
        }
    }
}

/// The arguments. A `check` that names no agent gets that of the packaged service.
fn command_line() -> Vec<OsString> {
    let mut line: Vec<OsString> = std::env::args_os().collect();
    let mut flags = line.iter().filter_map(|argument| argument.to_str()?.split('=').next());
    let names_agent = flags.any(|flag| ["--config", "--dir"].contains(&flag));
    if line.get(1).is_some_and(|command| command == "check") && !names_agent {
        let has_config = Path::new(PACKAGE_CONFIG).exists();
        let default =
            if has_config { ["--config", PACKAGE_CONFIG] } else { ["--dir", PACKAGE_DIRECTORY] };
        line.splice(2..2, default.map(OsString::from));
    }
    line
}

fn check(args: CheckArgs) -> Result<ExitCode, Fault> {
    let options = args.settings.without_missing_token().into_options()?;
    gpu_agent_daemon::check(&options)?;
    let env = Env::configured()?;
    let runtime = runtime()?;
    let checked = runtime.block_on(async {
        // A signal drops the check, which then removes its files.
        let signalled = termination()?;
        let mut hangup = listen(SignalKind::hangup())?;
        tokio::select! {
            _ = hangup.recv() => Err(Fault::new(FaultCode::Internal, "the terminal was closed")),
            report = Box::pin(gpu_agent_daemon::check_machine(&env, &options)) => report,
            () = signalled => Err(Fault::new(FaultCode::Internal, "the check was interrupted")),
        }
    });
    runtime.shutdown_background();
    let report = checked?;
    let mut out = io::stdout().lock();
    let written = match args.output {
        Format::Table => report.write_table(&mut out),
        Format::Json => report.write_json(&mut out),
    };
    finish_output(written, out)?;
    Ok(if report.is_ready() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Completes at the first SIGTERM or SIGINT.
fn termination() -> Result<impl Future<Output = ()>, Fault> {
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

fn leave(directory: Option<PathBuf>, config: Option<&Path>) -> Result<(), Fault> {
    let directory = match directory {
        Some(directory) => directory,
        None => gpu_agent_daemon::configured_directory(config)?,
    };
    let node = gpu_agent_daemon::leave(&directory)?;
    writeln!(io::stdout(), "{node} has left; its jobs are requeued if they allow a retry")
        .map_err(|error| internal("write", &error))
}

fn write_manual(dir: &Path) -> Result<(), Fault> {
    let made = std::fs::create_dir_all(dir);
    let written = made.and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| file_fault("write to", dir, &error))
}

fn run(args: RunArgs) -> Result<ExitCode, Fault> {
    let log = start_log(args.settings.log_file.clone().filter(|_| !args.check))?;
    // Supervisors handle an abort like any other exit of the agent.
    abort_on_panic();
    let options = args.settings.into_options()?;
    let env = Env::configured()?;
    if args.check {
        let what = gpu_agent_daemon::check(&options)?;
        let written = writeln!(io::stdout(), "{what}");
        return written.map(|()| ExitCode::SUCCESS).map_err(|error| internal("write", &error));
    }
    let is_service = systemd::is_service();
    let runtime = runtime()?;
    let left = Arc::new(AtomicBool::new(false));
    let ended = runtime.block_on(async {
        let shutdown = shutdown(log.reopen(), left.clone())?;
        Box::pin(gpu_agent_daemon::run(env, options, shutdown)).await
    });
    // A hanging name lookup must not delay the exit.
    runtime.shutdown_background();
    if ended? == AgentEnd::Restart {
        drop(log);
        return Err(restart());
    }
    let has_left = left.load(Ordering::Relaxed) && is_service;
    Ok(if has_left { ExitCode::from(LEFT) } else { ExitCode::SUCCESS })
}

fn run_engine(command: EngineCommand) -> Result<(), Fault> {
    command.confine()?;
    let _log = start_log(command.log_file())?;
    abort_on_panic();
    let runtime = runtime()?;
    let ended = runtime.block_on(async { command.run(termination()?).await });
    runtime.shutdown_background();
    ended
}

fn run_hollow(args: HollowArgs) -> Result<(), Fault> {
    // Thousands of nodes would each log their connections and their retries.
    let _log = start_log_at(LevelFilter::ERROR, None)?;
    abort_on_panic();
    let token = token(args.token_file.as_deref())?.ok_or_else(|| {
        Fault::new(FaultCode::InvalidArgument, "hollow nodes need a token").with_hint(format!(
            "make one with `federation node add '{}'`, and name it with --token-file",
            args.nodes
        ))
    })?;
    let options = HollowOptions {
        nodes: args.nodes,
        gpus: args.gpus,
        token,
        burn_in_span: Millis(args.burn_in_seconds * 1_000),
        control: args.control,
        attempt_log: args.attempt_log,
    };
    // The other half of the processors is left to the controllers under test.
    let workers = std::thread::available_parallelism().map_or(1, |all| all.get().div_ceil(2));
    // This runtime runs its tasks in order. A saturated worker of the other one starves some for seconds.
    let runtime = if workers == 1 { single_threaded_runtime()? } else { runtime_with(workers)? };
    let ended =
        runtime.block_on(async { hollow::run(Env::system(), options, termination()?).await });
    runtime.shutdown_background();
    ended
}

/// Replaces this process with a new agent that has the same arguments. Returns only on an error.
fn restart() -> Fault {
    const RENAMED: &str = "--renamed";
    // An upgrade may have replaced the file. The path is preferred, because it names the process.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command =
        std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments.filter(|argument| argument != RENAMED)).arg(RENAMED);
    internal("restart the agent", &command.exec())
}

fn runtime() -> Result<Runtime, Fault> {
    runtime_with(WORKERS)
}

fn runtime_with(workers: usize) -> Result<Runtime, Fault> {
    let built = Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    built.map_err(|error| internal("start a runtime", &error))
}

fn single_threaded_runtime() -> Result<Runtime, Fault> {
    let built = Builder::new_current_thread().enable_all().build();
    built.map_err(|error| internal("start a runtime", &error))
}

fn listen(kind: SignalKind) -> Result<Signal, Fault> {
    signal(kind).map_err(|error| internal("listen to signals", &error))
}

/// Completes at the first signal that stops the agent. Service managers send SIGTERM and restart
/// the agent; a user at its terminal sends SIGINT. SIGHUP reopens the log file, unless it means
/// that the terminal is gone.
fn shutdown(
    reopen: Reopen,
    left: Arc<AtomicBool>,
) -> Result<impl Future<Output = Departure>, Fault> {
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hang_up = listen(SignalKind::hangup())?;
    let has_terminal = io::stderr().is_terminal();
    Ok(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => return Departure::Restart,
                _ = interrupt.recv() => {
                    left.store(true, Ordering::Relaxed);
                    return Departure::Leave;
                }
                _ = hang_up.recv() => {
                    if has_terminal {
                        return Departure::Leave;
                    }
                    reopen.now();
                }
            }
        }
    })
}

fn start_log(file: Option<PathBuf>) -> Result<Log, Fault> {
    start_log_at(LevelFilter::INFO, file)
}

fn start_log_at(default: LevelFilter, file: Option<PathBuf>) -> Result<Log, Fault> {
    let configured = std::env::var("RUST_LOG").ok().and_then(|text| cli::log_filter::parse(&text));
    let filter = configured.unwrap_or_else(|| Targets::new().with_default(default));
    let name = file.as_ref().map_or_else(|| "log".into(), |path| path.display().to_string());
    log::start(filter, file).map_err(|error| internal(&format!("open {name}"), &error))
}

fn show_inventory(declared: &[Declared], output: Format) -> Result<(), Fault> {
    let _log = start_log(None)?;
    let gpus = inventory::find(declared)?;
    let mut out = io::stdout().lock();
    let written = match output {
        Format::Table => inventory::write_table(&gpus, &mut out),
        Format::Json => inventory::write_json(&gpus, &mut out),
    };
    finish_output(written, out)
}

fn finish_output(written: io::Result<()>, mut out: impl Write) -> Result<(), Fault> {
    match written.and_then(|()| out.flush()) {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other.map_err(|error| internal("write", &error)),
    }
}

fn exit_code(outcome: Result<Outcome, Fault>) -> ExitCode {
    match outcome {
        Ok(outcome) => ExitCode::from(outcome as u8),
        Err(fault) => {
            let _ = gpu_agent_daemon::print_fault(&fault, &mut io::stderr());
            let is_usage = fault.code == FaultCode::InvalidArgument;
            let is_absent = fault.code == FaultCode::NotFound;
            let outcome = if is_absent { Outcome::NoGpu } else { Outcome::Unknown };
            if is_usage { ExitCode::from(2) } else { ExitCode::from(outcome as u8) }
        }
    }
}

fn try_burn_in(args: &BurnInArgs) -> Result<Outcome, Fault> {
    let tier = match args.tier {
        TierArg::T0 => Tier::T0,
        TierArg::T1 => Tier::T1,
        TierArg::T2 => Tier::T2,
        TierArg::T3 => Tier::T3,
        TierArg::T4 => Tier::T4,
    };
    let soak = u32::try_from(tier.budget().0 / 1_000).unwrap_or(u32::MAX);
    let usual = if tier == Tier::T3 { soak } else { tier.work_seconds() };
    let options = burn_in::BurnInOptions {
        tier,
        gpu: args.gpu,
        uuid: None,
        seconds: args.seconds.unwrap_or(usual),
        rounds_min: args.rounds,
        seed: args.seed,
        first: None,
        patience: Duration::from_secs(args.patience),
        turn: args.turn,
        pcie_lanes: args.pcie_lanes,
        peers: None,
        stop: Stop::never(),
        clock: Env::system().clock,
    };
    let runtime = single_threaded_runtime()?;
    let mut meter = Meter::new(args.output);
    let done = runtime.block_on(burn_in::run(&options, &mut |it| meter.show(it)));
    meter.end();
    let Some(report) = done? else {
        return Err(Fault::new(FaultCode::Internal, "the burn-in was stopped"));
    };
    let mut out = io::stdout().lock();
    let written = match args.output {
        ReportFormat::Table => burn_in::write_text(&report, &mut out),
        ReportFormat::Json => burn_in::write_json(&report, &mut out),
        ReportFormat::HealthEvents => {
            let node = host_name();
            let at = Env::system().clock.wall();
            burn_in::write_events(&report, &node, at, &mut out)
        }
    };
    finish_output(written, out)?;
    Ok(Outcome::of(&report))
}

/// Shows the progress of a burn-in: a bar on a terminal, lines elsewhere, and nothing with
/// machine-readable output.
struct Meter {
    format: ReportFormat,
    bar: Option<ProgressBar>,
}

impl Meter {
    fn new(format: ReportFormat) -> Self {
        let is_watched = format == ReportFormat::Table && io::stderr().is_terminal();
        let style =
            ProgressStyle::with_template("[{elapsed_precise}] {bar:30} {percent:>3} %  {msg}");
        let bar = is_watched.then(|| ProgressBar::new(1_000));
        let bar = bar.map(|bar| match style {
            Ok(style) => bar.with_style(style),
            Err(_) => bar,
        });
        if let Some(bar) = &bar {
            bar.enable_steady_tick(Duration::from_millis(500));
        }
        Self { format, bar }
    }

    fn show(&mut self, progress: BurnInProgress) {
        let text = format!("GPU {}: {}", progress.gpu, progress.check);
        match &self.bar {
            Some(bar) => {
                bar.set_message(text);
                bar.set_position(progress.done_permille);
            }
            None if self.format == ReportFormat::Table => {
                // Progress lines are optional.
                let _ = writeln!(io::stderr(), "{text}");
            }
            None => {}
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn try_replay(args: &ReplayArgs) -> Result<Outcome, Fault> {
    let path = &args.file;
    if args.example {
        let written = std::fs::File::create_new(path)
            .and_then(|mut file| file.write_all(&burn_in::example(1)));
        return written.map(|()| Outcome::Pass).map_err(|error| file_fault("write", path, &error));
    }
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(|error| file_fault("read", path, &error))?;
    // One byte more than the limit, so that a longer file is detected.
    let read = file.take(burn_in::DUMP_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| file_fault("read", path, &error))?;
    let patience = Duration::from_secs(args.patience);
    let options = burn_in::ReplayOptions { gpu: args.gpu, patience };
    let runtime = single_threaded_runtime()?;
    let name = path.display().to_string();
    let report = runtime.block_on(burn_in::replay(&options, &name, bytes))?;
    let mut out = io::stdout().lock();
    let written = match args.output {
        Format::Table => burn_in::write_replay_text(&report, &mut out),
        Format::Json => burn_in::write_replay_json(&report, &mut out),
    };
    finish_output(written, out)?;
    Ok(report.outcome())
}

fn show_criteria(reports: &Path) -> ExitCode {
    match gpu_agent_daemon::acceptance::judge(reports, &mut io::stdout().lock()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

fn supervise(is_probe: bool) -> Result<(), Fault> {
    gpu_agent_daemon::settle().map_err(|error| internal("have a /proc of its own", &error))?;
    if is_probe {
        return Ok(());
    }
    let directory = std::env::var_os(DIRECTORY_VARIABLE).ok_or_else(|| {
        Fault::new(FaultCode::InvalidArgument, "this internal command is started only by an agent")
    })?;
    // A signal that is meant for the agent must not kill its supervisors. The handlers replace the
    // default action for as long as this runtime lives.
    let runtime = single_threaded_runtime()?;
    let _entered = runtime.enter();
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    let _handlers: Vec<Signal> = kinds.into_iter().map(listen).collect::<Result<_, _>>()?;
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.map_err(|error| internal("take the socket", &error))?;
    gpu_agent_daemon::supervise(&Env::system(), directory.into(), socket)
        .map_err(|error| internal("supervise an attempt", &error))
}
