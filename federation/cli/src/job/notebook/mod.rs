//! `federation notebook …`.

mod start;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueHint};
use federation_client::display::{self, files_text};
use federation_client::documents::job_file::EnvValues;
use federation_client::documents::notebook::NotebookSettingsDocument;
use federation_client::documents::to_json;
use federation_client::jobs::files::copy::{Copier, CopyRequest};
use federation_client::jobs::notebook::{self, DEFAULT_NOTEBOOK, NotebookName};
use federation_client::jobs::show::{self, Extent};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, local_path, parse_span};
use federation_terminal::output::{ask_user, note, pairs};
use specs::fault::FaultCode;
use specs::id::{AccountId, ExposedName, UserId};
use specs::job::files::size_text;
use specs::job::image::ImageSource;
use specs::job::notebook::NOTEBOOK_FOLDER;
use specs::unit::Millis;
use specs::wire::method::rpc;
use specs::wire::notebook::{NotebookImages, NotebookSettingsChange, NotebookView};

use super::wait::with_deadline;
use start::NotebookStartArgs;

const POLL_INTERVAL: Millis = Millis(250);

#[derive(Debug, Args)]
pub(crate) struct NotebookArgs {
    #[command(subcommand)]
    command: Option<NotebookCommand>,
    #[command(flatten)]
    start: NotebookStartArgs,
}

#[derive(Debug, Subcommand)]
enum NotebookCommand {
    /// List your notebooks and their saved folders; an admin sees those of all users
    Ls(FormatArgs),
    /// Stop a notebook, and wait until its folder is saved
    Stop(NotebookNameArgs),
    /// Copy a notebook's saved folder to this machine
    Cp {
        #[command(flatten)]
        notebook: NotebookNameArgs,
        /// The local folder that receives the files
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, value_parser = local_path())]
        to: PathBuf,
    },
    /// Delete the saved folder of a stopped notebook
    Rm {
        #[command(flatten)]
        notebook: NotebookNameArgs,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Show or change the site's images, command and idle limit for later starts
    Set(NotebookSetArgs),
}

#[derive(Debug, Args)]
struct NotebookNameArgs {
    /// The notebook's name
    #[arg(default_value = DEFAULT_NOTEBOOK)]
    name: ExposedName,
    /// Its account [default: your default account]
    #[arg(long, short = 'A')]
    account: Option<AccountId>,
    /// Its user; only an admin may name another one
    #[arg(long, requires = "account")]
    user: Option<UserId>,
}

#[derive(Debug, Args)]
struct NotebookSetArgs {
    /// An image with JupyterLab to offer; may be repeated, and replaces the list; the first is the default
    #[arg(long, value_parser = parse_image)]
    image: Vec<String>,
    /// Offer no image, so that notebooks use the programs of the nodes
    #[arg(long, conflicts_with = "image")]
    no_image: bool,
    /// Jupyter's program and its arguments; initially `jupyter-lab`
    #[arg(long)]
    command: Option<String>,
    /// Stop a notebook that is idle for this long; 0 for never; initially 1h
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    idle_limit: Option<Millis>,
    #[command(flatten)]
    format: FormatArgs,
}

impl From<NotebookNameArgs> for NotebookName {
    fn from(NotebookNameArgs { name, account, user }: NotebookNameArgs) -> Self {
        Self { name, account, user }
    }
}

pub(crate) async fn run(app: &App, args: NotebookArgs) -> Outcome<()> {
    // The parser's own rule would also refuse global flags before the subcommand.
    if args.command.is_some() && args.start.names_notebook() {
        return Err(Failure::usage("the notebook's name and account follow the subcommand")
            .with_hint("for example `federation notebook stop NAME --account ACCOUNT`"));
    }
    match args.command {
        None => Box::pin(start::run(app, args.start)).await,
        Some(NotebookCommand::Ls(format)) => list(app, format).await,
        Some(NotebookCommand::Stop(notebook)) => Box::pin(stop(app, &notebook.into())).await,
        Some(NotebookCommand::Cp { notebook, to }) => {
            Box::pin(copy(app, &notebook.into(), &to)).await
        }
        Some(NotebookCommand::Rm { notebook, yes }) => remove(app, &notebook.into(), yes).await,
        Some(NotebookCommand::Set(args)) => set(app, args).await,
    }
}

async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let views = notebook::list(&mut client).await?;
    client.close().await;
    app.output(format).list(&views.notebooks, None)?;
    views.notebooks.iter().for_each(start::note_warning);
    Ok(())
}

async fn stop(app: &App, name: &NotebookName) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let mut view = notebook::stop(&mut client, name).await?;
    start::note_warning(&view);
    let saved = async {
        while view.is_saving || (view.state.is_some() && !view.is_active) {
            app.env().sleep(POLL_INTERVAL).await;
            let next = name.find(&notebook::list(&mut client).await?)?.clone();
            if next.warning != view.warning {
                start::note_warning(&next);
            }
            view = next;
        }
        Ok(())
    };
    with_deadline(app, begun, &format!("federation notebook stop {}", name.name), saved).await?;
    client.close().await;
    note(&format!("`{}` has stopped; {}", view.name, folder_text(&view)));
    Ok(())
}

async fn copy(app: &App, name: &NotebookName, destination: &Path) -> Outcome<()> {
    let mut client = app.client_for_waiting()?;
    let view = name.find(&notebook::list(&mut client).await?)?.clone();
    start::note_warning(&view);
    let Some(save) = view.saved else {
        return Err(Failure::new(
            FaultCode::NotFound,
            format!("`{}` has saved nothing", view.name),
        ));
    };
    if view.is_saving || view.state.is_some() {
        note("note: a later save may follow; `federation notebook stop` waits for the last one");
    }
    let text = save.job.to_string();
    let shown = show::read(&mut client, &text, EnvValues::Hidden, Extent::First).await?;
    let files = shown.spec.files.as_deref().cloned().unwrap_or_default();
    let path = NOTEBOOK_FOLDER.into();
    let request = CopyRequest { path, node: None, checkpoint: true, timeout: app.timeout() };
    let copier = Copier::new(request, &text, &files)?;
    for job in &shown.views.jobs {
        copier.copy(&mut client, job, destination).await?;
    }
    client.close().await;
    Ok(())
}

async fn remove(app: &App, name: &NotebookName, is_confirmed: bool) -> Outcome<()> {
    if !is_confirmed {
        let mut client = app.client()?;
        let views = notebook::list(&mut client).await?;
        client.close().await;
        note(&format!("`{}`: {}", name.name, folder_text(name.find(&views)?)));
        if !ask_user(app.terminal()) {
            return Err(Failure::new(FaultCode::Conflict, "the deletion was not confirmed")
                .with_hint("save what is needed with `federation notebook cp`, then add --yes"));
        }
    }
    let mut client = app.client()?;
    let removed = notebook::remove(&mut client, name).await?;
    client.close().await;
    note(&format!("the folder of `{}` is deleted", removed.name));
    Ok(())
}

async fn set(app: &App, args: NotebookSetArgs) -> Outcome<()> {
    let NotebookSetArgs { image: names, no_image, command, idle_limit, format } = args;
    let images = (no_image || !names.is_empty()).then_some(NotebookImages { names });
    let change = NotebookSettingsChange { images, command, idle_limit };
    let mut client = app.client()?;
    let settings = if change == NotebookSettingsChange::default() {
        notebook::list(&mut client).await?.settings
    } else {
        client.call(rpc::NotebookSet, &change).await?
    };
    client.close().await;
    let output = app.output(format);
    if output.format() == Format::Json {
        let document = NotebookSettingsDocument::from(&settings);
        return output.document("NotebookSettings", to_json(document));
    }
    let images =
        if settings.images.is_empty() { "none".into() } else { settings.images.join(", ") };
    let idle_limit = Some(settings.idle_limit).filter(|limit| *limit != Millis::ZERO);
    pairs(&[
        ("Images", images),
        ("Command", settings.command),
        ("Idle limit", idle_limit.map_or_else(|| "none".into(), display::span)),
    ])
}

fn parse_image(text: &str) -> Result<String, String> {
    text.parse::<ImageSource>().map(|_| text.to_owned())
}

fn folder_text(view: &NotebookView) -> String {
    let Some(save) = &view.saved else { return "it has saved nothing".into() };
    let size = size_text(save.bytes);
    format!(
        "its folder was saved at {} with {}, {size}",
        display::local(save.at),
        files_text(save.files)
    )
}
