//! `federation data …`.

mod progress;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use federation_client::display::{files_text, joined};
use federation_client::documents::Listed;
use federation_client::documents::pushed_set::restrictions;
use federation_client::jobs::files::data_import;
use federation_client::jobs::files::data_transfer::{DataTransfer, TransferredData};
use federation_client::{Client, data_sets};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, local_path};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::{AccountId, Country, DataName, SiteId};
use specs::job::buckets::{BucketUrl, is_url};
use specs::job::files::size_text;
use specs::version::ClusterVersion;
use specs::wire::client::{DataChange, DataDelete, DataPush, DataResidency, PushedSetView};
use specs::wire::method::rpc;

use self::progress::TransferBar;

#[derive(Debug, Subcommand)]
pub(crate) enum DataSetCommand {
    /// Store a folder or a file as the next version of a data set; only changes are sent
    Push(DataPushArgs),
    /// List the data sets that your accounts may read
    Ls(FormatArgs),
    /// Copy the current version of a data set into a folder
    Pull {
        #[command(flatten)]
        set: DataSetArgs,
        /// The folder; it is created if necessary [default: the last part of NAME]
        #[arg(value_parser = local_path())]
        dir: Option<PathBuf>,
    },
    /// Replace the residency rules of a data set
    Set {
        #[command(flatten)]
        set: DataSetArgs,
        #[command(flatten)]
        residency: ResidencyArgs,
    },
    /// Let other accounts read a data set
    Share(ReaderArgs),
    /// Withdraw a data set from accounts; their waiting jobs that mount it end
    Unshare(ReaderArgs),
    /// Delete all versions of a data set, with their copies at peers and on nodes
    Rm {
        #[command(flatten)]
        set: DataSetArgs,
        /// Delete it although jobs use it; those that have not started end
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DataSetArgs {
    /// The data set, as ACCOUNT/NAME
    name: DataName,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DataPushArgs {
    /// A folder, a file or `s3://BUCKET/KEY`; `.spillwayignore` applies to a folder, `.gitignore` does not
    path: PathBuf,
    #[command(flatten)]
    set: DataSetArgs,
    #[command(flatten)]
    residency: ResidencyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ResidencyArgs {
    /// Allow it only in these countries, or in the European Union (`EU`); may be repeated
    #[arg(long = "country", value_delimiter = ',', value_name = "COUNTRY")]
    countries: Vec<Country>,
    /// Allow it only at these sites; may be repeated
    #[arg(long = "site-only", value_delimiter = ',', value_name = "SITE")]
    sites: Vec<SiteId>,
    /// Remove its residency rules; those from `site residency add` still apply
    #[arg(long, conflicts_with_all = ["countries", "sites"])]
    anywhere: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ReaderArgs {
    #[command(flatten)]
    set: DataSetArgs,
    /// The accounts, each with its subaccounts
    #[arg(required = true, value_name = "ACCOUNT")]
    accounts: Vec<AccountId>,
}

impl ResidencyArgs {
    /// None if no flag is given.
    fn rules(self) -> Option<DataResidency> {
        crate::site::country::warn_of_unassigned(&self.countries);
        let rules = DataResidency { countries: self.countries, sites: self.sites };
        (self.anywhere || rules != DataResidency::default()).then_some(rules)
    }
}

impl DataSetArgs {
    fn no_change(&self) -> DataChange {
        let name = self.name.clone();
        DataChange { name, residency: None, added_readers: Vec::new(), removed_readers: Vec::new() }
    }
}

pub(crate) async fn run(app: &App, command: DataSetCommand) -> Outcome<()> {
    let mut client = app.client()?;
    if !matches!(command, DataSetCommand::Ls(_)) {
        client.require_version(ClusterVersion::DATA, "a pushed data set").await?;
    }
    let outcome = Box::pin(dispatch(app, &mut client, command)).await;
    client.close().await;
    outcome
}

async fn dispatch(app: &App, client: &mut Client, command: DataSetCommand) -> Outcome<()> {
    match command {
        DataSetCommand::Push(args) => Box::pin(push(app, client, args)).await,
        DataSetCommand::Pull { set, dir } => Box::pin(pull(app, client, set, dir)).await,
        DataSetCommand::Ls(format) => {
            let views = data_sets::list(client).await?;
            app.output(format).list(&views.sets, Some(views.revision))
        }
        DataSetCommand::Set { set, residency } => {
            let residency = residency.rules();
            if residency.is_none() {
                return Err(Failure::usage("there is nothing to change")
                    .with_hint("add --country, --site-only or --anywhere"));
            }
            change(app, client, &DataChange { residency, ..set.no_change() }, set.format).await
        }
        DataSetCommand::Share(ReaderArgs { set, accounts }) => {
            let request = DataChange { added_readers: accounts, ..set.no_change() };
            change(app, client, &request, set.format).await
        }
        DataSetCommand::Unshare(args) => unshare(app, client, args).await,
        DataSetCommand::Rm { set, force } => remove(app, client, set, force).await,
    }
}

async fn push(app: &App, client: &mut Client, args: DataPushArgs) -> Outcome<()> {
    let DataPushArgs { path, set, residency } = args;
    let bar = TransferBar::new(app.terminal());
    let residency = residency.rules();
    let pushed = if let Some(text) = path.to_str().filter(|text| is_url(text)) {
        let url = text.parse::<BucketUrl>().map_err(Failure::usage)?;
        let push = DataPush { name: set.name, folders: Vec::new(), residency };
        data_import::push(client, url, push, app.timeout(), &bar).await?
    } else {
        let transfer =
            DataTransfer { name: set.name, path: &path, timeout: app.timeout(), observer: &bar };
        transfer.push(client, residency).await?
    };
    drop(bar);
    print_transfer(app, &pushed, set.format)
}

async fn pull(
    app: &App,
    client: &mut Client,
    set: DataSetArgs,
    dir: Option<PathBuf>,
) -> Outcome<()> {
    let path = dir.unwrap_or_else(|| set.name.as_str().rsplit('/').take(1).collect());
    let bar = TransferBar::new(app.terminal());
    let transfer =
        DataTransfer { name: set.name, path: &path, timeout: app.timeout(), observer: &bar };
    let pulled = transfer.pull(client).await?;
    drop(bar);
    note(&format!("pulled into {}", path.display()));
    print_transfer(app, &pulled, set.format)
}

/// A mistyped account must not look like a withdrawal.
async fn unshare(app: &App, client: &mut Client, args: ReaderArgs) -> Outcome<()> {
    let ReaderArgs { set, accounts } = args;
    let readers = data_sets::find(client, &set.name).await?.readers;
    for account in &accounts {
        if !readers.iter().any(|it| it.is_within(account) || account.is_within(it)) {
            let message = format!("{} is not shared with {account}", set.name);
            return Err(
                Failure::new(FaultCode::NotFound, message).with_hint("see `federation data ls`")
            );
        }
    }
    change(app, client, &DataChange { removed_readers: accounts, ..set.no_change() }, set.format)
        .await
}

async fn change(
    app: &App,
    client: &mut Client,
    request: &DataChange,
    format: FormatArgs,
) -> Outcome<()> {
    let view = client.call(rpc::DataChange, request).await?;
    app.output(format).one(&view, None, || details(&view))
}

async fn remove(app: &App, client: &mut Client, set: DataSetArgs, force: bool) -> Outcome<()> {
    let request = DataDelete { name: set.name, force };
    let removed = client.call(rpc::DataDelete, &request).await?;
    let has_rules = removed.residency != DataResidency::default();
    let output = app.output(set.format);
    if output.format() == Format::Table {
        app.note_deleted([removed]);
    } else {
        output.one(&removed, None, Vec::new)?;
    }
    if has_rules {
        note(&format!(
            "its residency rules still bind its jobs and their results; to remove them too, run \
             `federation data set {} --anywhere`",
            request.name
        ));
    }
    Ok(())
}

fn print_transfer(app: &App, data: &TransferredData, format: FormatArgs) -> Outcome<()> {
    let output = app.output(format);
    if output.format() == Format::Json {
        let mut body = data.set.json();
        body["transferred_bytes"] = data.transferred_bytes.into();
        return output.document(PushedSetView::KIND, body);
    }
    let transferred = vec![("Transferred", size_text(data.transferred_bytes))];
    output.one(&data.set, None, || [details(&data.set), transferred].concat())
}

fn details(view: &PushedSetView) -> Vec<(&'static str, String)> {
    let mut rows = vec![("Data set", view.name.to_string()), ("State", view.state.to_string())];
    if let Some(version) = &view.current {
        rows.push(("Version", version.number.to_string()));
        rows.push((
            "Size",
            format!("{}, {}", files_text(version.files()), size_text(version.bytes())),
        ));
    }
    rows.push(("Allowed", restrictions(view).unwrap_or_else(|| "anywhere".into())));
    if !view.readers.is_empty() {
        rows.push(("Shared with", joined(&view.readers)));
    }
    rows
}
