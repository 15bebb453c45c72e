//! `federation notebook`: starts a notebook, and opens it.

use std::net::Ipv4Addr;

use clap::Args;
use federation_client::Client;
use federation_client::documents::job::host_text;
use federation_client::documents::to_json;
use federation_client::jobs::flags::{add_secret, data_entry};
use federation_client::jobs::notebook::{
    self, DEFAULT_NOTEBOOK, NotebookName, NotebookOptions, StartedNotebook,
};
use federation_client::jobs::wait::{WAIT_SPAN, changed, current};
use federation_terminal::app::App;
use federation_terminal::browser::open_browser;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, note};
use federation_web::WebOptions;
use federation_web::WebServer;
use specs::fault::FaultCode;
use specs::id::{AccountId, ExposedName};
use specs::job::JobSpec;
use specs::unit::Millis;
use specs::wire::client::{Empty, JobSelector, JobState, JobView};
use specs::wire::method::rpc;
use specs::wire::notebook::{NotebookSettings, NotebookView};

use crate::context::server_client::server_client;
use crate::job::ready;
use crate::job::session::target::{describe, until_signal, wait_for_start};
use crate::job::wait::with_deadline;

#[derive(Debug, Args)]
pub(super) struct NotebookStartArgs {
    /// The notebook's name; each name has its own folder and address
    #[arg(long, default_value = DEFAULT_NOTEBOOK)]
    name: ExposedName,
    /// The account to charge; each account has its own notebooks [default: your default account]
    #[arg(long, short = 'A')]
    account: Option<AccountId>,
    /// GPUs; 0 for none [default: 1]
    #[arg(long, short = 'G', value_name = "N")]
    gpus: Option<u64>,
    /// Acceptable GPU classes, the preferred one first
    #[arg(long, value_delimiter = ',', value_name = "MODEL")]
    model: Vec<String>,
    /// CPU cores
    #[arg(long, value_name = "N")]
    cpus: Option<u64>,
    /// Memory, such as `64Gi`
    #[arg(long, alias = "mem", value_name = "SIZE")]
    memory: Option<String>,
    /// Limit for the work folder and /tmp, such as `200Gi`
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// Time limit, such as `8h`
    #[arg(long, short = 't', value_name = "SPAN")]
    time: Option<String>,
    /// Stop when it is idle for this long [default and maximum: the site's limit]
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    idle_limit: Option<Millis>,
    /// A container image that has JupyterLab [default: the site's first]
    #[arg(long)]
    image: Option<String>,
    /// Show a data set read-only at ../PATH, beside the notebook's folder; may be repeated
    #[arg(long, value_name = "NAME:PATH")]
    data: Vec<String>,
    /// Give the notebook a secret, as for `job run`; may be repeated
    #[arg(long, value_name = "NAME")]
    secret: Vec<String>,
    /// Run only at these sites
    #[arg(long, value_delimiter = ',')]
    site: Vec<String>,
    /// Run only at this site
    #[arg(long)]
    no_spill: bool,
    /// Only submit it, and print its job
    #[arg(long, short = 'd')]
    detach: bool,
    /// Serve it on this port of this machine, also if the site has a web server
    #[arg(long, conflicts_with = "detach")]
    port: Option<u16>,
    /// Print its address without opening a browser
    #[arg(long)]
    no_browser: bool,
    #[command(flatten)]
    format: FormatArgs,
}

impl NotebookStartArgs {
    pub(super) fn names_notebook(&self) -> bool {
        self.name.as_str() != DEFAULT_NOTEBOOK || self.account.is_some()
    }

    fn spec(&self, name: &NotebookName, settings: &NotebookSettings) -> Outcome<JobSpec> {
        let options = NotebookOptions {
            gpus: self.gpus,
            models: self.model.clone(),
            cpus: self.cpus,
            memory: self.memory.clone(),
            time: self.time.clone(),
            image: self.image.clone(),
            idle_limit: self.idle_limit,
        };
        let mut file = options.job_file(name, settings)?;
        file.spec.resources.disk.clone_from(&self.disk);
        file.spec.data.extend(self.data.iter().map(|text| data_entry(text)));
        file.spec.placement.sites = Some(self.site.clone()).filter(|sites| !sites.is_empty());
        file.spec.placement.spill = self.no_spill.then_some(false);
        for secret in &self.secret {
            add_secret(&mut file.spec, secret)?;
        }
        Ok(JobSpec::try_from(file)?)
    }

    /// Prints the address, or the job if there is none.
    fn print(&self, app: &App, started: &StartedNotebook, url: Option<String>) -> Outcome<()> {
        let output = app.output(self.format);
        if output.format() == Format::Json {
            return output.document_line("NotebookStarted", to_json(started.document(url)));
        }
        let url = url.filter(|_| !self.detach);
        output::line(&url.unwrap_or_else(|| started.job.to_string()), "\n")
    }

    fn open(&self, link: &str) {
        if !self.no_browser {
            open_browser(link);
        }
    }
}

pub(super) async fn run(app: &App, args: NotebookStartArgs) -> Outcome<()> {
    let begun = app.env().clock.now();
    let name = NotebookName { name: args.name.clone(), account: args.account.clone(), user: None };
    let mut client = app.client_for_waiting()?;
    let spec = args.spec(&name, &notebook::list(&mut client).await?.settings)?;
    let started = Box::pin(notebook::start(&mut client, &name, spec)).await?;
    let view = name.find(&notebook::list(&mut client).await?)?.clone();
    note_warning(&view);
    if !started.is_new {
        note(&format!("`{}` is already started, and keeps its resources", view.name));
    }
    if !started.remark.is_empty() {
        note(&format!("note: {}", started.remark));
    }
    if args.detach {
        let url = shared_url(&mut client, &view).await?;
        client.close().await;
        return args.print(app, &started, url);
    }
    let stop = format!("federation notebook stop {} -A {}", view.name, view.account);
    note(&format!("the notebook continues without this command; `{stop}` stops it"));
    let resume = format!("federation notebook --name {} -A {}", view.name, view.account);
    let job = with_deadline(app, begun, &resume, Box::pin(await_start(&mut client, &view))).await?;
    if let Some(url) = shared_url(&mut client, &view).await?.filter(|_| args.port.is_none()) {
        client.close().await;
        args.open(&url);
        return args.print(app, &started, Some(url));
    }
    let (of_server, saving) = server_client(app)?;
    let options = WebOptions::personal((Ipv4Addr::LOCALHOST, args.port.unwrap_or(0)).into());
    let server = WebServer::bind(of_server, options).await?;
    let next = format!("&next=/auth/endpoint%3Flabel%3D{}", view.endpoint().label());
    args.print(app, &started, Some(server.link() + &next))?;
    args.open(&(server.one_time_link() + &next));
    note("this address works while this command runs");
    tokio::select! {
        () = saving => Ok(()),
        () = server.run() => Ok(()),
        outcome = until_signal(Box::pin(follow(&mut client, job))) => outcome,
    }
}

pub(super) fn note_warning(view: &NotebookView) {
    if !view.warning.is_empty() {
        note(&format!("warning: `{}` of {}: {}", view.name, view.user, view.warning));
    }
}

/// A server under `localhost` may run on another machine.
async fn shared_url(client: &mut Client, view: &NotebookView) -> Outcome<Option<String>> {
    let endpoints = client.call(rpc::ExposedList, &Empty {}).await?.endpoints;
    let url = endpoints.into_iter().find(|it| it.endpoint == view.endpoint()).map(|it| it.url);
    Ok(url.filter(|url| url.split(':').nth(1).is_some_and(|host| !host.ends_with(".localhost"))))
}

async fn await_start(client: &mut Client, view: &NotebookView) -> Outcome<JobView> {
    let job = current(client, view.job).await?;
    wait_for_start(client, job).await?;
    let readiness = Box::pin(ready::wait(client, &view.job.to_string())).await;
    let job = current(client, view.job).await?;
    if job.state.is_terminal() {
        return Err(explain(client, &job).await);
    }
    readiness?;
    note(&format!("running at {} as {}", host_text(&job), job.id));
    Ok(job)
}

async fn follow(client: &mut Client, mut job: JobView) -> Outcome<()> {
    while !job.state.is_terminal() {
        job = changed(client, &job, WAIT_SPAN).await?;
        job = wait_for_start(client, job).await?;
    }
    if job.state != JobState::Cancelled && job.exit_code != Some(0) {
        return Err(explain(client, &job).await);
    }
    note("the notebook has stopped; its folder returns with the next start");
    Ok(())
}

/// Prints the end of a failed job's standard error.
async fn explain(client: &mut Client, job: &JobView) -> Failure {
    let why = client.call(rpc::JobWhy, &JobSelector { text: job.id.to_string() }).await;
    if let Some(failure) = why.ok().and_then(|why| why.failure) {
        failure.stderr.lines().for_each(note);
    }
    Failure::new(FaultCode::Conflict, describe(job))
        .with_hint(format!("its saved folder is kept; see `federation job logs {}`", job.id))
}
