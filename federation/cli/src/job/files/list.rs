//! `federation job files ls`.

use clap::Args;
use federation_client::jobs::files::list;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;

#[derive(Debug, Args)]
pub(crate) struct FilesListArgs {
    /// A job name, number, id or id prefix; `sweep[3]` for an element of an array
    #[arg(value_name = "JOB")]
    text: String,
    /// List each uploaded file, instead of one row for each upload
    #[arg(long)]
    uploads: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn run(app: &App, args: FilesListArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let listing = list::read(&mut client, &args.text, args.uploads, app.timeout()).await?;
    client.close().await;
    app.output(args.format).list(&listing.files, Some(listing.revision))
}
