//! The input of every subcommand: the environment, the global options and the terminal.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use fabric_daemon::log::Reopen;
use fabric_quic::env::Env;
use fabric_quic::pki::Credentials;
use federation_client::documents::Listed;
use federation_client::{Client, Observer, Target};
use specs::fault::Fault;
use specs::unit::Millis;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{self, Config, UsedContext};
use crate::error::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::options::{FormatArgs, Global};
use crate::output::{Console, Output, Terminal, note};
use crate::target::target;

/// The folder below the home directory in which read-only contexts follow their sites' keys.
const CERTIFICATES: &str = ".local/state/spillway/certificates";

/// Everything that the process receives from its environment.
pub struct App {
    env: Env,
    global: Global,
    terminal: Terminal,
    config_home: Option<PathBuf>,
    home: Option<PathBuf>,
    log: Option<Reopen>,
    /// Credentials renewed during this command. They override those of the context.
    renewed: OnceLock<Credentials>,
    /// The result of the login with `SPILLWAY_TOKEN`. It replaces the context.
    token: OnceLock<Result<Target, Fault>>,
}

impl App {
    pub fn new(
        env: Env,
        global: Global,
        terminal: Terminal,
        config_home: Option<PathBuf>,
        home: Option<PathBuf>,
    ) -> Self {
        let renewed = OnceLock::new();
        Self {
            env,
            global,
            terminal,
            config_home,
            home,
            log: None,
            renewed,
            token: OnceLock::new(),
        }
    }

    pub fn with_log(self, log: Option<Reopen>) -> Self {
        Self { log, ..self }
    }

    pub fn renew(&self, credentials: Credentials) {
        self.renewed.get_or_init(|| credentials);
    }

    /// A failed login is reported only when the command connects: some commands work offline too.
    pub fn use_token(&self, login: Result<Target, Fault>) {
        self.token.get_or_init(|| login);
    }

    /// True if the command uses no context, and so must not change one.
    pub fn uses_token(&self) -> bool {
        self.token.get().is_some()
    }

    /// The site to connect to, and the user's credentials.
    pub fn target(&self) -> Outcome<Target> {
        if let Some(login) = self.token.get() {
            return Ok(login.clone()?);
        }
        let config = Config::load_for_use(&self.config_path()?, &self.global)?;
        let mut target = target(&self.env, &config, &self.global)?;
        if let Some(home) = &self.home {
            let name = format!("{}.pem", target.credentials.key_id(&self.env));
            target.credentials =
                target.credentials.with_fallback(home.join(CERTIFICATES).join(name));
        }
        let key = target.credentials.key_id(&self.env);
        if let Some(renewed) = self.renewed.get().filter(|it| it.key_id(&self.env) == key) {
            target.credentials = renewed.clone();
        }
        Ok(target)
    }

    pub fn env(&self) -> &Env {
        &self.env
    }

    pub fn global(&self) -> &Global {
        &self.global
    }

    pub fn terminal(&self) -> Terminal {
        self.terminal
    }

    pub fn config_path(&self) -> Outcome<PathBuf> {
        config::path(self.global.config.as_deref(), self.config_home.clone(), self.home.clone())
    }

    /// A client of the site that the options and the configuration name.
    pub fn client(&self) -> Outcome<Client> {
        self.connect(self.target()?)
    }

    /// Like [`App::client`], for a request with its own field for allowing stale data.
    pub fn consistent_client(&self) -> Outcome<Client> {
        let mut target = self.target()?;
        target.is_stale = false;
        self.connect(target)
    }

    /// Like [`App::client`] with a shorter timeout, for a request that has a fallback.
    pub fn client_with_timeout_max(&self, timeout_max: Millis) -> Outcome<Client> {
        let mut target = self.target()?;
        target.budget = target.budget.min(timeout_max);
        self.connect(target)
    }

    /// Like [`App::client`], for a command whose `--timeout` means something else.
    pub fn client_for_waiting(&self) -> Outcome<Client> {
        let mut target = self.target()?;
        target.budget = federation_client::BUDGET;
        self.connect(target)
    }

    fn connect(&self, target: Target) -> Outcome<Client> {
        let observer = CommandObserver(self.used_context());
        let client = Client::new(&self.env, target)?.observed_by(Arc::new(observer));
        Ok(if self.global.server.is_empty() { client.learning_controllers() } else { client })
    }

    /// None for a command that uses a token.
    pub fn used_context(&self) -> Option<UsedContext> {
        if self.uses_token() {
            return None;
        }
        let path = self.config_path().ok()?;
        let config = Config::load(&path).ok()?;
        let (name, context) = config.pick(self.global.context.as_deref()).ok()?;
        let credentials = context.credentials.clone();
        Some(UsedContext { config: path, name: name.to_owned(), credentials })
    }

    pub fn output(&self, format: FormatArgs) -> Output {
        Output::new(format, self.terminal, self.env.clock.wall())
    }

    /// Prints on stderr the rows that a command has deleted, as their listing showed them.
    pub fn note_deleted<T: Listed>(&self, rows: impl IntoIterator<Item = T>) {
        let rows: Vec<T> = rows.into_iter().collect();
        if rows.is_empty() {
            return;
        }
        let format = FormatArgs::TABLE;
        let terminal = Terminal { is_coloured: false, ..self.terminal };
        let table = Output::new(format, terminal, self.env.clock.wall()).table_text(&rows);
        note("deleted:");
        table.lines().for_each(|line| note(&format!("  {line}")));
    }

    /// The value of `--timeout`.
    pub fn timeout(&self) -> Option<Millis> {
        self.global.timeout
    }
}

/// Prints a client's messages, and saves the controllers that it finds.
struct CommandObserver(Option<UsedContext>);

impl Observer for CommandObserver {
    fn note(&self, text: &str) {
        Console.note(text);
    }

    fn changed(&self) {
        Console.changed();
    }

    fn found_controllers(&self, addresses: &[String]) {
        // A context may be read-only.
        let _ = self.0.as_ref().map(|context| context.add_servers(addresses));
    }
}

/// Runs `work` to completion. On Ctrl-C, prints `advice` and exits.
pub async fn unless_interrupted<T>(
    work: impl Future<Output = Outcome<T>>,
    advice: impl FnOnce() -> String,
) -> Outcome<T> {
    tokio::select! {
        outcome = work => outcome,
        signal = tokio::signal::ctrl_c() => match signal {
            Ok(()) => {
                let advice = advice();
                if !advice.is_empty() {
                    note(&advice);
                }
                Err(Failure::Exit(EXIT_INTERRUPTED))
            }
            Err(error) => Err(Failure::signal(error)),
        },
    }
}

/// Completes when a daemon has to stop. On a terminal, SIGHUP means that the terminal has closed.
/// Otherwise it opens the log file again, and calls `reload`.
pub fn shutdown_signal(app: &App, reload: impl Fn()) -> Outcome<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::signal)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::signal)?;
    let mut hang_up = signal(SignalKind::hangup()).map_err(Failure::signal)?;
    let log = app.log.clone().filter(|_| !app.terminal.is_stderr);
    Ok(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = hang_up.recv() => {
                    let Some(log) = &log else { return };
                    log.now();
                    reload();
                }
            }
        }
    })
}
