//! `chaos`: injects faults into sites, and reports which promises held.
//!
//! ```text
//!   scenario ─┬─ local      starts sites in a sandbox, with an emulated network and disks
//!             ├─ live       uses existing sites; `hold` injects each fault on its machine
//!             └─ chaos-sim  simulates sites
//!                  │        `workload` submits jobs and queries local and live sites
//!               history ─▶ judge (chaos-scenario) ─▶ report
//! ```

mod builtin_scenarios;
mod commands;
mod hold;
mod live;
mod local;
mod programs;
mod report;
mod run_folder;
mod workload;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::{fs, io};

use anyhow::{anyhow, bail};
use chaos_scenario::history::History;
use chaos_scenario::judge::{Breach, Checked, Verdict, judge};
use chaos_scenario::scenario::{SCHEMA, Scenario};
use clap::{CommandFactory, Parser, Subcommand, ValueEnum};

use commands::{compare, mutants, soak};
use local::sites::{RunWorld, WorldSetup};
use local::{run, sandbox};
use programs::find_programs;
use report::html;
use workload::heartbeat_job;

/// Breaks sites on purpose, and says what held.
#[derive(Debug, Parser)]
#[command(name = "chaos", version, arg_required_else_help = true)]
struct ChaosArgs {
    #[command(subcommand)]
    command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Run a scenario on real processes: exit code 0 if all promises held, 1 if one was broken, 3 if a fault hit nothing
    Run(RunArgs),
    /// List the scenarios that come with this program
    #[command(visible_alias = "list")]
    Ls {
        /// How to print
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: ReportFormat,
    },
    /// Print a scenario, to begin one of your own with
    Show {
        /// As `ls` shows it
        scenario: String,
    },
    /// Say whether a scenario file is right
    Check {
        /// A file, or the name of a scenario that `ls` shows
        scenario: String,
    },
    /// Put known bugs into real programs, and see whether scenarios find them: exit code 1 if one is not found
    #[command(hide = true)]
    Mutants(mutants::MutantArgs),
    /// Break the same sites for hours: exit code 1 if anything breaks, or grows without need
    Soak(soak::SoakArgs),
    /// Undo all faults on live sites at once: of runs that began here, and of this machine
    Halt(live::HaltArgs),
    /// Break another system in the same ways, and show both
    #[command(hide = true)]
    Compare(compare::CompareArgs),
    /// Make a fault on this machine, and undo it
    #[command(hide = true)]
    Hold(hold::HoldArgs),
    /// Undo a fault of this machine when its time is over
    #[command(hide = true)]
    Keep { id: String },
    /// Run a command as process 1
    #[command(hide = true)]
    Init {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Print the JSON Schema of a scenario file
    Schema,
    /// Print a completion script for a shell
    Completion { shell: clap_complete::Shell },
    /// Write the manual pages into a folder
    #[command(hide = true)]
    Manual { dir: PathBuf },
    /// Write down that this job runs
    #[command(hide = true)]
    Beat(heartbeat_job::BeatArgs),
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    /// A file, or the name of a scenario that `ls` shows
    scenario: String,
    /// Where it runs
    #[arg(long, value_name = "PLACE", default_value = "processes")]
    on: Place,
    /// Where `federation` and `gpu-agent` are; beside this program if absent
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// The programs that an upgrade brings; the same again if absent
    #[arg(long, value_name = "DIR")]
    next: Option<PathBuf>,
    /// Another seed moves the faults, and draws others where a scenario leaves them to chance
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    seed: u64,
    /// Keep the history of the run in this file
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Keep the logs of all programs in this folder
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// Write the report as a page, too
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// How to print
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: ReportFormat,
    #[command(flatten)]
    live: live::LiveArgs,
    #[arg(long, hide = true)]
    caged: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Place {
    /// On real programs, each machine in a network namespace of its own
    Processes,
    /// In the simulator, which takes milliseconds and knows fewer faults
    Sim,
    /// On sites that others use, too, where they allow it: a game day
    Live,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ReportFormat {
    /// For people; not stable
    Table,
    /// For programs; stable
    Json,
}

/// The exit code for a wrong file or flag, as in the other programs.
pub(crate) const WRONG_USAGE: u8 = 2;

fn main() -> ExitCode {
    match dispatch(ChaosArgs::parse().command) {
        Ok(code) => code,
        // The reader has closed the pipe and needs no more output.
        Err(error) if report::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            report::print_error(&error);
            ExitCode::from(WRONG_USAGE)
        }
    }
}

fn dispatch(command: ChaosCommand) -> anyhow::Result<ExitCode> {
    match command {
        ChaosCommand::Run(args) => {
            let (name, scenario) = builtin_scenarios::find(&args.scenario)?;
            for file in [&args.html, &args.history].into_iter().flatten() {
                report::check_writable(file)?;
            }
            if args.on == Place::Sim {
                args.live.check_unused()?;
                let (history, violation) = simulate(&scenario, args.seed)?;
                return report(&name, &scenario, &args, &history, violation);
            }
            if args.on == Place::Live {
                let bin = args.bin.clone();
                let history = live::run(&scenario, args.seed, bin, &args.live)?;
                let Some(history) = history else { return Ok(ExitCode::SUCCESS) };
                return report(&name, &scenario, &args, &history, None);
            }
            args.live.check_unused()?;
            if !args.caged {
                return sandbox::enter("--caged");
            }
            let history = once(&name, &scenario, &args)?;
            report(&name, &scenario, &args, &history, None)
        }
        ChaosCommand::Mutants(args) => mutants::check(&args),
        ChaosCommand::Soak(args) if !args.caged => sandbox::enter("--caged"),
        ChaosCommand::Soak(args) => soak::soak(&args),
        ChaosCommand::Compare(args) if !args.is_caged() => sandbox::enter("--caged"),
        ChaosCommand::Compare(args) => compare::compare(&args),
        ChaosCommand::Halt(args) => live::halt(&args),
        ChaosCommand::Hold(args) => hold::hold(&args),
        ChaosCommand::Keep { id } => hold::keep(&id),
        ChaosCommand::Init { command } => sandbox::init(&command),
        ChaosCommand::Ls { output } => report::list(&builtin_scenarios::all()?, output),
        ChaosCommand::Show { scenario } => {
            report::line(builtin_scenarios::text(&scenario)?.trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
        ChaosCommand::Schema => {
            report::line(SCHEMA.trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
        ChaosCommand::Completion { shell } => {
            clap_complete::generate(shell, &mut ChaosArgs::command(), "chaos", &mut io::stdout());
            Ok(ExitCode::SUCCESS)
        }
        ChaosCommand::Manual { dir } => {
            fs::create_dir_all(&dir)?;
            clap_mangen::generate_to(ChaosArgs::command(), dir)?;
            Ok(ExitCode::SUCCESS)
        }
        ChaosCommand::Check { scenario } => {
            builtin_scenarios::find(&scenario)?;
            report::line(&format!("{scenario} is right"))?;
            Ok(ExitCode::SUCCESS)
        }
        ChaosCommand::Beat(args) => {
            let is_done = heartbeat_job::run(args)?;
            Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
    }
}

/// Founds local sites and runs the scenario on them once.
fn once(name: &str, scenario: &Scenario, args: &RunArgs) -> anyhow::Result<History> {
    report::progress(&format!("{name}: {}", scenario.about));
    let programs = find_programs(args.bin.clone())?;
    let next = args.next.clone();
    let next = next.map_or_else(|| Ok(programs.clone()), |dir| find_programs(Some(dir)))?;
    let timeline = scenario.timeline(args.seed);
    let folder = run_folder::RunFolder::new()?;
    let setup = WorldSetup {
        scenario,
        timeline: &timeline,
        seed: args.seed,
        programs,
        next,
        dir: folder.path(),
        settings: "",
    };
    let history =
        RunWorld::new(setup).and_then(|world| run::run(&world, scenario, &timeline, "load"));
    if let Some(logs) = &args.logs {
        folder.keep_logs(logs)?;
    }
    history
}

/// Runs the scenario in the simulator. Also returns a violation of the simulator's own properties.
fn simulate(scenario: &Scenario, seed: u64) -> anyhow::Result<(History, Option<Checked>)> {
    if let Some(nth) = scenario.load.iter().position(|load| load.files) {
        bail!("load[{nth}]: the simulator has no `files` in scenarios: run it on processes");
    }
    let timeline = scenario.timeline(seed);
    let (run, mut history) =
        chaos_sim::run_scenario(scenario, &timeline, seed).map_err(|why| anyhow!("{why}"))?;
    history.rules = run::rules(scenario);
    let found = run.violation.map(|it| {
        let breach = Breach { what: it.detail, job: String::new(), at: it.at_millis };
        Checked { promise: "sim", what: it.property, seen: String::new(), broken: vec![breach] }
    });
    Ok((history, found))
}

/// Judges the history, and writes and prints the requested reports.
fn report(
    name: &str,
    scenario: &Scenario,
    args: &RunArgs,
    history: &History,
    found: Option<Checked>,
) -> anyhow::Result<ExitCode> {
    let mut judged = judge(history);
    if let Some(found) = found {
        judged.verdict = Verdict::Broken;
        judged.checks.push(found);
    }
    if let Some(file) = &args.history {
        report::write_file(file, &serde_json::to_string_pretty(history)?)?;
    }
    if let Some(file) = &args.html {
        let about = scenario.about.as_str();
        let known = scenario.known.as_deref();
        let on = match args.on {
            Place::Processes => "",
            Place::Sim => " --on sim",
            Place::Live => " --on live",
        };
        let command = format!("chaos run {} --seed {}{on}", args.scenario, args.seed);
        let facts = html::PageFacts { name, about, known, command: &command };
        report::write_file(file, &html::render(&facts, history, &judged))?;
    }
    report::print(name, scenario, history, &judged, args.output)
}
