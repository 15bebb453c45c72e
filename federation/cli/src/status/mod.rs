//! `federation status`: a user's jobs, GPUs, budgets and problems on one screen.

mod live;
mod report;
mod screen;

use clap::Args;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, TerminalSize};

use report::Report;

/// The size of the output in a pipe, and with `-o wide`.
const LARGE_SCREEN: TerminalSize = TerminalSize { columns: u16::MAX, rows: 100 };

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Keep the screen up to date; select a job with the arrow keys, and read its log with Enter
    #[arg(long, short)]
    watch: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, args: StatusArgs) -> Outcome<()> {
    let output = app.output(args.format);
    if args.watch && !output.is_interactive() {
        let failure = Failure::usage("--watch needs a terminal, and the format `table`");
        return Err(failure.with_hint("in a script, use `federation ls --watch -o json`"));
    }
    let mut client = app.client()?;
    let report = Report::read(&mut client).await?;
    client.close().await;
    if args.watch {
        return live::run(app, report).await;
    }
    match output.format() {
        Format::Json => output.document("Status", report.json()),
        Format::Name => {
            output.list(&Vec::from_iter(report.jobs.into_iter().map(|it| it.job)), None)
        }
        Format::Table => {
            let size = app.terminal().size().filter(|_| !args.format.is_wide);
            let TerminalSize { columns, rows } = size.unwrap_or(LARGE_SCREEN);
            // The command and the next prompt take a row each.
            let size = TerminalSize { columns, rows: rows.saturating_sub(2) };
            output::line(&screen::text(&report, size), "\n")
        }
    }
}
