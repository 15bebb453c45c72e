//! `federation usage export`.

use clap::Args;
use federation_client::usage::period::parse_month;
use federation_client::usage::{self, UsagePages, focus};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::{self, note};
use specs::usage::TimeSpan;
use specs::wire::client::UsageView;

use super::query;

#[derive(Debug, Args)]
pub(crate) struct UsageExportArgs {
    /// A month in UTC, such as `2026-12`
    #[arg(long, value_parser = parse_month, value_name = "YYYY-MM")]
    month: TimeSpan,
    /// Export the records of guests instead of those of this site's jobs
    #[arg(long)]
    lent: bool,
}

pub(super) async fn run(app: &App, args: UsageExportArgs) -> Outcome<()> {
    let view = if args.lent { UsageView::LentRecords } else { UsageView::OwnRecords };
    let mut client = query::connect(app).await?;
    let mut pages = UsagePages::new(usage::unfiltered(args.month, view));
    let mut header = Some(focus::header());
    while let Some(page) = pages.read(&mut client).await? {
        if page.omitted > 0 {
            note(&format!("note: {} records of running attempts are left out", page.omitted));
        }
        output::bytes(&header.take().unwrap_or_default())?;
        output::bytes(&focus::rows(&page.records))?;
    }
    client.close().await;
    Ok(pages.missing.check()?)
}
