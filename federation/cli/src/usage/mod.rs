//! `federation usage …` and `federation job usage`.

mod credit;
mod export;
pub(crate) mod job;
mod price;
mod query;
mod report;
mod statement;

use std::path::PathBuf;

use clap::Subcommand;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;

pub(crate) async fn run(app: &App, command: UsageCommand) -> Outcome<()> {
    match command {
        UsageCommand::Report(args) => report::run(app, args).await,
        UsageCommand::Price(command) => Box::pin(price::run(app, command)).await,
        UsageCommand::Credit(command) => Box::pin(credit::run(app, command)).await,
        UsageCommand::Export(args) => export::run(app, args).await,
        UsageCommand::Statement(args) => statement::print(app, args).await,
        UsageCommand::Verify { file, closed, format } => {
            statement::check(app, &file, closed, app.output(format))
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum UsageCommand {
    /// Sum up GPU-hours, energy, carbon, water and cost
    Report(report::UsageReportArgs),
    /// Set and list the prices that tenants pay
    #[command(subcommand)]
    Price(price::PriceCommand),
    /// Give money or GPU-hours back to an account
    #[command(subcommand)]
    Credit(credit::CreditCommand),
    /// Print a month's records as CSV in the format FOCUS 1.2
    Export(export::UsageExportArgs),
    /// Print a month's records that this site and a peer have both signed
    Statement(statement::StatementArgs),
    /// Check the signatures of a statement, and print its totals; needs no site
    Verify {
        /// The statement; `-` reads stdin
        file: PathBuf,
        /// Fail unless both sites have closed the month, which proves that no record is missing
        #[arg(long)]
        closed: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
}
