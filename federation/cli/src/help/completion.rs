//! Completion in shells. The shell's script calls this program, which asks the site for the names
//! of jobs, nodes, accounts and sites.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Command};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate, Shell};
use federation_client::documents::job::{name, short_id, state_text};
use federation_client::jobs::list::{ListQuery, read};
use federation_client::{Client, ClientResult, pages};
use federation_terminal::app::App;
use federation_terminal::config::Config;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::Global;
use federation_terminal::output;
use specs::unit::Millis;
use specs::wire::client::{Empty, QuotaListRequest};
use specs::wire::method::rpc;

use super::spellings::SHORT_COMMANDS;
use crate::access::login;

/// The shell's script sets it to the name of the shell.
const VARIABLE: &str = "SPILLWAY_COMPLETE";
/// The shell is blocked meanwhile.
const TIMEOUT: Millis = Millis(1_500);
/// Only the latest jobs are offered.
const JOBS_MAX: u32 = 200;

/// Zsh would quote the `~` of a path that this program completes.
const ZSH_HOME_PATHS: &str = "    if [[ ${words[CURRENT]} == '~'* ]]; then _files; return; fi\n";

/// Creates the input of a command from the global options.
type NewApp = fn(Global) -> Outcome<App>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NameKind {
    Context,
    Job,
    Node,
    Account,
    Site,
}

/// `federation completion`.
pub(crate) fn print_script(shell: Shell) -> Outcome<()> {
    let shells = Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    let completer = completer.ok_or_else(|| Failure::usage(format!("{shell} is not supported")))?;
    let mut script = Vec::new();
    completer.write_registration(
        VARIABLE,
        "federation",
        "federation",
        "federation",
        &mut script,
    )?;
    let script = String::from_utf8_lossy(&script);
    if shell == Shell::Zsh {
        return output::line(
            &script.replacen("() {\n", &format!("() {{\n{ZSH_HOME_PATHS}"), 1),
            "",
        );
    }
    output::line(&script, "")
}

/// Prints the candidates and exits, if the shell's script has called this program.
pub(crate) fn answer(root: fn() -> Command, new_app: NewApp) {
    CompleteEnv::with_factory(|| with_names(root(), new_app)).var(VARIABLE).complete();
}

fn with_names(root: Command, new_app: NewApp) -> Command {
    let root = add_candidates(root, "", new_app);
    let job = root.find_subcommand("job").into_iter().flat_map(Command::get_subcommands);
    let short = Vec::from_iter(job.filter(|it| SHORT_COMMANDS.contains(&it.get_name())).cloned());
    root.subcommands(short)
}

fn add_candidates(command: Command, parent: &str, new_app: NewApp) -> Command {
    let own_name = command.get_name().to_owned();
    let command = command.mut_args(|argument| match NameKind::of(&argument, parent) {
        Some(kind) => argument
            .add(ArgValueCandidates::new(move || kind.candidates(new_app).unwrap_or_default())),
        None => argument,
    });
    command.mut_subcommands(|inner| add_candidates(inner, &own_name, new_app))
}

impl NameKind {
    /// `group` is the command above the one that has the argument.
    fn of(argument: &Arg, group: &str) -> Option<Self> {
        let id = argument.get_id().as_str();
        match if id == "name" && argument.is_positional() { group } else { id } {
            _ if !argument.get_action().takes_values() => None,
            "context" => Some(Self::Context),
            "job" | "jobs" | "after" => Some(Self::Job),
            "source" if group == "job" => Some(Self::Job),
            "node" | "nodes" | "exclude" if group != "job" || id == "exclude" => Some(Self::Node),
            "account" | "accounts" => Some(Self::Account),
            "site" | "peer" => Some(Self::Site),
            _ => None,
        }
    }

    fn candidates(self, new_app: NewApp) -> Outcome<Vec<CompletionCandidate>> {
        let app = new_app(typed_options(&Vec::from_iter(env::args_os())))?;
        if self == Self::Context {
            let contexts = Config::load(&app.config_path()?)?.contexts;
            return Ok(contexts.into_keys().map(CompletionCandidate::new).collect());
        }
        federation_controller::runtime()?.block_on(Box::pin(async {
            if env::var_os(crate::context::TOKEN_VARIABLE).is_some() {
                login::prepare_credentials(&app).await;
            }
            let mut client = Client::new(app.env(), app.target()?)?;
            let found = self.ask(&mut client).await;
            client.close().await;
            Ok(found?)
        }))
    }

    async fn ask(self, client: &mut Client) -> ClientResult<Vec<CompletionCandidate>> {
        let names: Vec<String> = match self {
            Self::Context => Vec::new(),
            Self::Job => return jobs(client).await,
            Self::Node => {
                let views = pages::nodes(client).await?;
                views.nodes.iter().map(|view| view.node.to_string()).collect()
            }
            Self::Account => {
                let request = QuotaListRequest { with_guests: false };
                let views = client.call(rpc::QuotaList, &request).await?;
                views.quotas.iter().map(|view| view.account.to_string()).collect()
            }
            Self::Site => {
                let views = client.call(rpc::Capacity, &Empty {}).await?;
                views.sites.iter().map(|view| view.site.to_string()).collect()
            }
        };
        Ok(names.into_iter().map(CompletionCandidate::new).collect())
    }
}

/// The numbers and the names of the latest jobs. An array is offered as a whole.
async fn jobs(client: &mut Client) -> ClientResult<Vec<CompletionCandidate>> {
    let query = ListQuery { folded: true, limit: JOBS_MAX, ..ListQuery::default() };
    let mut candidates: Vec<CompletionCandidate> = Vec::new();
    for job in read(client, &query).await?.jobs.iter().rev() {
        let help = output::clean_lines(&format!("{}, {}", name(job), state_text(job)));
        let id = short_id(job);
        for value in [id.split('[').next().unwrap_or_default(), job.spec.name()] {
            if candidates.iter().all(|known| known.get_value() != value) {
                candidates.push(CompletionCandidate::new(value).help(Some(help.clone().into())));
            }
        }
    }
    Ok(candidates)
}

/// The options that select the site, from a line that is not complete yet.
fn typed_options(line: &[OsString]) -> Global {
    Global {
        context: typed_value(line, "--context", "SPILLWAY_CONTEXT"),
        server: Vec::new(),
        timeout: Some(TIMEOUT),
        stale: false,
        config: typed_value(line, "--config", "SPILLWAY_CONFIG").map(PathBuf::from),
    }
}

fn typed_value(line: &[OsString], option: &str, variable: &str) -> Option<String> {
    let words = line.iter().filter_map(|word| word.to_str()).flat_map(|word| word.splitn(2, '='));
    // Bash passes `=` as a word of its own.
    let mut after = words.filter(|word| !word.is_empty()).skip_while(|word| *word != option);
    after.nth(1).map(str::to_owned).or_else(|| env::var(variable).ok().filter(|it| !it.is_empty()))
}
