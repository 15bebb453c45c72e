//! This program under the names of Slurm's commands.

pub(crate) mod links;

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use federation_client::Client;
use federation_slurm::commands::{self, Invocation, Site};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::method::Method;
use tokio::runtime::Runtime;

use crate::access::login;

/// How long a call is repeated. Most tools give up a whole workflow when one command fails, and
/// some end a command after a minute.
pub(crate) const PATIENCE: Millis = Millis(50_000);

/// The site of the current context.
struct ContextSite<'a> {
    app: &'a App,
    runtime: &'a Runtime,
    /// None until the first call.
    client: Option<Client>,
}

/// The command of Slurm under whose name the program was started.
pub(crate) fn invoked_name() -> Option<&'static str> {
    let program = PathBuf::from(env::args_os().next()?);
    links::names().find(|name| program.ends_with(name))
}

/// Runs the command, and returns its exit code.
pub(crate) fn run(app: &App, name: &str) -> Outcome<u8> {
    if let Some(program) = command_of_job(name) {
        let error = Command::new(&program).args(env::args_os().skip(1)).exec();
        return Err(Failure::file("run", &program, &error));
    }
    let runtime = federation_controller::runtime()
        .map_err(|error| Failure::internal(format!("cannot start the runtime: {error}")))?;
    let now = app.env().clock.wall();
    let invocation = Invocation::of_process(env::args_os().skip(1), now, app.env().random_u64());
    let mut site = ContextSite { app, runtime: &runtime, client: None };
    let code = commands::run(name, &invocation, &mut site);
    if let Some(client) = site.client {
        runtime.block_on(client.close());
    }
    runtime.shutdown_background();
    Ok(code)
}

/// A batch script has its own commands. Activating an environment can put the links before them.
fn command_of_job(name: &str) -> Option<PathBuf> {
    let remote_shell = env::var_os("SPILLWAY_RSH")?;
    let program = Path::new(&remote_shell).with_file_name("bin").join(name);
    program.exists().then_some(program)
}

impl Site for ContextSite<'_> {
    fn call(&mut self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, Fault> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.runtime.block_on(connect(self.app))?,
        };
        let answer = self.runtime.block_on(client.call_encoded(method, request));
        self.client = Some(client);
        answer.map_err(|error| error.fault)
    }
}

async fn connect(app: &App) -> Result<Client, Fault> {
    Box::pin(login::prepare_credentials(app)).await;
    app.client().map_err(|failure| match failure {
        Failure::Fault { fault, .. } => fault,
        Failure::JobFile(_) | Failure::Exit(_) | Failure::Closed => {
            Fault::new(FaultCode::Internal, failure.message())
        }
    })
}
