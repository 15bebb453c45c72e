//! `federation job exec`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use fabric_quic::lane::session_stream::SessionStream;
use federation_client::Client;
use federation_client::jobs::session::TaskAccess;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::codec::Blob;
use specs::wire::client::{JobState, JobView};
use specs::wire::session::{JobTask, SessionCommand, SessionKind};

use super::standard_streams::{attach, has_terminal, terminal_request};
use super::target::{
    TaskArgs, explain_end, find_job, not_the_command, require_running, until_signal,
};

#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    target: TaskArgs,
    /// Use a terminal, also if stdin or stdout is none
    #[arg(long, short = 't')]
    tty: bool,
    /// Use no terminal
    #[arg(long, short = 'T', conflicts_with = "tty")]
    no_tty: bool,
    /// Has no effect, because stdin is always passed. Users of `kubectl` type `-it`.
    #[arg(short = 'i', hide = true)]
    _stdin: bool,
    /// The program and its arguments [default: a shell]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn run(app: &App, args: ExecArgs) -> Outcome<()> {
    let mut client = app.client().map_err(|failure| not_the_command(app, failure))?;
    let code = until_signal(Box::pin(exec(&mut client, args))).await;
    client.close().await;
    exit_with(code.map_err(|failure| not_the_command(app, failure))?)
}

async fn exec(client: &mut Client, args: ExecArgs) -> Outcome<i32> {
    let job = find_job(client, &args.target.job).await?;
    let mut access = TaskAccess::new(client, JobTask { job: job.id, task: args.target.task });
    if job.state != JobState::Running {
        // A refusal comes before a wait.
        access.stores(SessionKind::Exec).await?;
    }
    let job = require_running(client, job).await?;
    let uses_terminal = args.tty || (has_terminal() && !args.no_tty);
    let command = SessionCommand {
        arguments: args.command.into_iter().map(|word| Blob(word.into_vec())).collect(),
        shell_line: None,
        terminal: uses_terminal.then(terminal_request),
        is_main: false,
    };
    let stream = access.exec(job.epoch, command).await?;
    follow(client, &job, stream, uses_terminal).await
}

/// Returns the exit code of a command that has started.
pub(super) async fn follow(
    client: &mut Client,
    job: &JobView,
    stream: SessionStream,
    uses_terminal: bool,
) -> Outcome<i32> {
    let ended = attach(stream, uses_terminal).await;
    let Err(Failure::Fault { fault, .. }) = ended else { return ended };
    if uses_terminal {
        // The cursor is behind a prompt.
        note("");
    }
    Err(explain_end(client, job, fault).await.into())
}

pub(super) fn exit_with(code: i32) -> Outcome<()> {
    if code == 0 { Ok(()) } else { Err(Failure::Exit(u8::try_from(code).unwrap_or(u8::MAX))) }
}
