//! Lists, shows, restarts and cancels jobs, and streams their output.

use axum::response::Response;
use federation_client::Client;
use federation_client::documents::job_file::EnvValues;
use federation_client::documents::to_json;
use federation_client::documents::why::JobWhyDocument;
use federation_client::jobs;
use federation_client::jobs::cursor::Cursor;
use federation_client::jobs::list::ListQuery;
use federation_client::jobs::logs::follow::Follower;
use federation_client::jobs::logs::{LogStreams, LogWriter, Selection, Sink, Source, Tasks};
use federation_client::jobs::show::Extent;
use specs::id::Epoch;
use specs::unit::Millis;
use specs::wire::agent::LogStream;
use specs::wire::client::{JobSelector, JobView};
use specs::wire::listing::JobFilter;
use specs::wire::method::rpc;

use super::site::{CURSOR_HINT, DEFAULT_LIMIT};
use crate::error::{ApiError, ApiResult};
use crate::replicas::readiness::JobReadiness;
use crate::request::{ApiRequest, Parameters};
use crate::response::{self, BodyStream, BodyWriter};

/// How long the server tries to learn where the output begins.
const PROBE_SPAN: Millis = Millis(3_000);

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let query = list_query(&request.parameters)?;
    let client = &mut request.session.client;
    let views = jobs::list::read(client, &query).await?;
    let body = jobs::list::document(client, &query, &views).await?;
    Ok(response::document("JobList", to_json(body), Some(views.revision)))
}

fn list_query(parameters: &Parameters) -> ApiResult<ListQuery> {
    let states = parameters.all("state").iter().flat_map(|text| text.split(','));
    let filter = JobFilter {
        states: states.map(str::to_owned).collect(),
        labels: parameters.labels()?,
        account: parameters.get("account")?,
        submitter: parameters.get("submitter")?.unwrap_or_default(),
    };
    let archived = parameters.flag("archived")?;
    let cursor = parameters
        .get_with("cursor", |text| text.parse::<Cursor>().map_err(|_| CURSOR_HINT.to_owned()))?;
    if cursor.as_ref().is_some_and(|cursor| cursor.archived != archived) {
        return Err(ApiError::invalid("the cursor belongs to another listing")
            .with_hint("repeat the parameters of the request that returned it"));
    }
    // Elements of arrays are always listed one by one, as with `-o json`.
    parameters.flag("each")?;
    Ok(ListQuery {
        // Some states apply only to jobs that have ended.
        active_only: !parameters.flag("all")? && filter.states.is_empty(),
        archived,
        filter,
        folded: false,
        limit: parameters.get("limit")?.unwrap_or(DEFAULT_LIMIT),
        after: cursor.map(|cursor| cursor.position).unwrap_or_default(),
    })
}

pub(crate) async fn show(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let values = if request.parameters.flag("env")? { EnvValues::Shown } else { EnvValues::Hidden };
    let client = &mut request.session.client;
    let shown = jobs::show::read(client, &text, values, Extent::All).await?;
    let shown = shown.with_files(client, &text).await?;
    let revision = Some(shown.views.revision);
    Ok(match shown.single() {
        Some(job) => response::document("Job", to_json(job), revision),
        None => response::document("JobList", to_json(shown.array()), revision),
    })
}

pub(crate) async fn why(request: &mut ApiRequest) -> ApiResult<Response> {
    let selector = JobSelector { text: request.parameters.required("job")? };
    let answer = request.session.client.call(rpc::JobWhy, &selector).await?;
    Ok(response::document("JobWhy", to_json(JobWhyDocument::from(&answer)), None))
}

pub(crate) async fn ready(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let jobs = jobs::show::select(&mut request.session.client, &text).await?;
    let readiness = JobReadiness::of(&request.server.replicas, &jobs).await?;
    Ok(response::document("JobReadiness", to_json(readiness), None))
}

pub(crate) async fn restart(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let epoch = request.parameters.get("epoch")?.map(Epoch);
    let jobs = jobs::restart::restart(&mut request.session.client, &text, epoch).await?;
    Ok(response::list(&jobs, None))
}

pub(crate) async fn cancel(request: &mut ApiRequest) -> ApiResult<Response> {
    let texts = vec![request.parameters.required("job")?];
    let done =
        jobs::cancel::cancel(&mut request.session.client, texts, &JobFilter::default()).await?;
    Ok(response::list(&done.jobs, None))
}

/// The job that a text names, unless it names several.
pub(super) fn refuse_array(mut jobs: Vec<JobView>, text: &str) -> ApiResult<JobView> {
    jobs.pop().filter(|_| jobs.is_empty()).ok_or_else(|| {
        ApiError::invalid(format!("`{text}` is an array"))
            .with_hint(format!("name one element by its id, or as `{text}[0]`"))
    })
}

struct LogBody {
    body: BodyWriter,
    has_offset: bool,
}

impl LogWriter for LogBody {
    type Error = ApiError;

    async fn write(&mut self, _: Sink, data: Vec<u8>) -> ApiResult<()> {
        self.body.send(data).await
    }

    fn accepts_gaps(&self) -> bool {
        !self.has_offset
    }
}

pub(crate) async fn logs(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let text: String = parameters.required("job")?;
    let selection = log_selection(parameters)?;
    let epoch = parameters.get("epoch")?.map(Epoch);
    let follows = parameters.flag("follow")?;
    let view = refuse_array(jobs::show::select(&mut request.session.client, &text).await?, &text)?;
    selection.check(&view)?;
    // A caller that cannot log in at the stores still reads from nodes.
    let client = request.server.access.client_for_files(&request.session).await;
    let mut client = client.unwrap_or_else(|_| request.session.own_client());
    let mut first_offset = None;
    let has_offset = !parameters.all("offset").is_empty();
    if has_offset {
        first_offset = first_kept(&request.session.client, &view, selection, epoch).await;
    }
    let stream = BodyStream::spawn(&request.session.client, |body| async move {
        let mut writer = LogBody { body, has_offset };
        if !follows {
            return jobs::logs::read(&mut client, &mut writer, &view, selection, epoch).await;
        }
        let follower = Follower { job: view.id, selection, only: epoch };
        follower.follow(&mut client, &mut writer, view).await.map(drop)
    });
    let stream = if follows { stream } else { stream.started().await? };
    let mut response = stream.respond("text/plain; charset=utf-8");
    if let Some(offset) = first_offset {
        response.headers_mut().insert("spillway-offset", offset.into());
    }
    Ok(response)
}

/// The offset at which the answer begins: a node drops the beginning of long output. `None` if the
/// output cannot be read at present.
async fn first_kept(
    client: &Client,
    job: &JobView,
    selection: Selection,
    epoch: Option<Epoch>,
) -> Option<u64> {
    let (Tasks::One(rank), LogStreams::Only(stream)) = (selection.tasks, selection.streams) else {
        return None;
    };
    let per_node = job.spec.tasks_per_node.max(1);
    let source = Source { job: job.id, node_rank: rank / per_node, task: rank % per_node, stream };
    let mut client = client.clone().within(PROBE_SPAN);
    let epoch = epoch.unwrap_or(job.epoch);
    jobs::logs::first_kept(&mut client, source, epoch, selection.offset).await.ok()
}

fn log_selection(parameters: &Parameters) -> ApiResult<Selection> {
    let tasks = parameters.get("task")?.unwrap_or(Tasks::One(0));
    let tail = parameters.get("tail")?;
    let offset = parameters.get("offset")?;
    if offset.is_some() && (tasks == Tasks::All || tail.is_some()) {
        return Err(ApiError::invalid(
            "`offset` counts the bytes of one task from their beginning",
        )
        .with_hint("leave out `tail` and `task=all`"));
    }
    let stream = if parameters.flag("stderr")? { LogStream::Stderr } else { LogStream::Stdout };
    Ok(Selection {
        tasks,
        node: None,
        streams: LogStreams::Only(stream),
        offset: offset.unwrap_or(0),
        tail,
    })
}
