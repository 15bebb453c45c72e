//! Submits or checks a job file, a script or a command, with the archive that holds its inputs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::BodyDataStream;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use fabric_files::directory::run_blocking;
use fabric_quic::env::Env;
use federation_client::Observer;
use federation_client::documents::job::JobSubmittedDocument;
use federation_client::documents::job_file::{EnvValues, as_file};
use federation_client::documents::to_json;
use federation_client::documents::usage::HighestCostDocument;
use federation_client::documents::why::{QueueWhyDocument, SiteWhyDocument, check_answer};
use federation_client::jobs::files::upload::PendingUploads;
use federation_client::jobs::source::{self, JobReading, with_notes};
use federation_client::jobs::submit;
use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use specs::fault::FaultCode;
use specs::id::RequestId;
use specs::job::JobSpec;
use specs::jobfile;
use specs::wire::client::{Empty, PrincipalView};
use specs::wire::method::{Method, rpc};

use super::earlier_job::{EarlierJob, read_changed};
use super::job_text::JobText;
use super::submit_options::{HOW_TO_SEND, RequestSettings, SubmitOptions};
use super::upload::{ReceivedUpload, storage_bound};
use crate::archive::names::CodePage;
use crate::archive::space::UploadSpace;
use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, read_all, unless_stalled};
use crate::response;

/// In UTF-16 a job file has twice as many bytes as the parser accepts.
const JOB_BYTES_MAX: usize = 2 * jobfile::FILE_BYTES_MAX + 4;
/// The most that a form may have before or after its archive.
const FORM_BYTES_MAX: usize = JOB_BYTES_MAX + (4 << 20);
const OPTIONS_BYTES_MAX: usize = 1 << 20;
/// A script is stored under its name on the node.
const FILE_NAME_BYTES_MAX: usize = 255;
/// The name of a file that is sent without one.
const JOB_NAME: &str = "job";

/// A submission's result.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SubmissionDocument {
    #[serde(flatten)]
    submitted: JobSubmittedDocument,
    /// What `job run` would print on stderr.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Where a checked job could run.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CheckDocument {
    /// One line, such as `starts now at paris`.
    answer: Option<String>,
    sites: Vec<SiteWhyDocument>,
    queue: Vec<QueueWhyDocument>,
    warnings: Vec<String>,
    /// Absent without a time limit, and if neither a price nor a budget applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    highest_cost: Option<HighestCostDocument>,
}

/// The body of a submission.
struct Submission {
    job: Option<Vec<u8>>,
    name: String,
    options: SubmitOptions,
    archive: Option<ReceivedUpload>,
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Observer for Warnings {
    fn note(&self, text: &str) {
        self.0.lock().push(text.trim_start_matches("warning: ").to_owned());
    }
}

pub(crate) async fn submit(request: &mut ApiRequest) -> ApiResult<Response> {
    let is_dry_run = request.parameters.flag("dry_run")?;
    let key = idempotency_key(request)?;
    let user = request.session.client.call(rpc::UserWhoami, &Empty {}).await?;
    let length = request.headers.get(header::CONTENT_LENGTH);
    let length = length.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(u64::MAX);
    let memory = &request.server.access.limits.memory;
    let _share = memory.take(&request.session.tenant, length.min(FORM_BYTES_MAX as u64))?;
    let submission = Box::pin(read_body(request, &user)).await?;
    if let Some(bytes) = submission.options.upload_bytes {
        if !is_dry_run {
            return Err(ApiError::invalid("`upload_bytes` is only for a dry run"));
        }
        let storage = storage_bound(&mut request.session.client, &user).await?;
        let limits = &request.server.access.limits;
        let bytes_max = request.server.upload_bytes_max;
        UploadSpace::new(limits, &request.session.tenant, bytes_max, storage)?.check_size(bytes)?;
    }
    let outcome = Box::pin(answer(request, &submission, (!is_dry_run).then_some(&key))).await;
    let Some(archive) = submission.archive else { return outcome };
    let folder = format!("{}/", archive.path.display());
    archive.remove().await;
    outcome.map_err(|error| error.without(&folder))
}

pub(super) fn idempotency_key(request: &ApiRequest) -> ApiResult<RequestId> {
    let Some(value) = request.headers.get("idempotency-key") else {
        return Ok(submit::new_request_id(&request.session.client)?);
    };
    RequestId::new(&String::from_utf8_lossy(value.as_bytes()))
        .map_err(|error| ApiError::invalid(format!("`Idempotency-Key`: {error}")))
}

/// Submits the job under `key`, or checks it if there is none.
async fn answer(
    request: &mut ApiRequest,
    submission: &Submission,
    key: Option<&RequestId>,
) -> ApiResult<Response> {
    let JobReading { mut spec, remark, warnings: problems, notes, .. } =
        Box::pin(read_job(request, submission)).await?;
    let mut warnings = Vec::from_iter(Some(remark).filter(|remark| !remark.is_empty()));
    warnings.extend(notes.iter().chain(&problems).map(|it| it.summary(&submission.name)));
    let of_archive = Arc::new(Warnings::default());
    let uploads = scan(&spec, submission.archive.as_ref(), of_archive.clone()).await?;
    warnings.append(&mut of_archive.0.lock());
    warnings.extend(submission.archive.as_ref().and_then(|archive| archive.warning.clone()));
    let Some(key) = key else {
        warnings.extend(source::binding_note(&spec));
        uploads.infer_architecture(&mut spec);
        let checked = submit::check(&mut request.session.client, &spec).await?;
        let answer = check_answer(&spec, &checked);
        if let Some(refusal) = checked.refusal {
            return Err(with_notes(refusal, &notes, &submission.name).into());
        }
        warnings.extend(Some(checked.remark).filter(|remark| !remark.is_empty()));
        let sites = checked.sites.iter().map(Into::into).collect();
        let queue = checked.queue.iter().map(Into::into).collect();
        let mut file = as_file(&spec, EnvValues::Shown);
        let highest_cost = checked.highest_cost.as_ref().map(Into::into);
        file["status"] = to_json(CheckDocument { answer, sites, queue, warnings, highest_cost });
        return Ok(response::json(&file));
    };
    if submission.archive.is_some() {
        let mut client = request.server.access.client_for_files(&request.session).await?;
        submit::prepare(&mut client, vec![&mut spec], uploads, None).await?;
    } else {
        submit::prepare(&mut request.session.client, vec![&mut spec], uploads, None).await?;
    }
    submit_spec(request, key, spec, warnings).await
}

/// Submits a job whose uploads are stored.
pub(super) async fn submit_spec(
    request: &mut ApiRequest,
    key: &RequestId,
    spec: JobSpec,
    mut warnings: Vec<String>,
) -> ApiResult<Response> {
    let done = submit::submit(&mut request.session.client, key, spec).await.map_err(|error| {
        if error.code() != FaultCode::OutcomeUnknown {
            return error;
        }
        error.with_hint(format!("repeat the request with `Idempotency-Key: {key}`; the job is then submitted at most once"))
    })?;
    warnings.extend(Some(done.remark.clone()).filter(|remark| !remark.is_empty()));
    let document =
        SubmissionDocument { submitted: JobSubmittedDocument::new(key, &done), warnings };
    let mut response = response::document("JobSubmitted", to_json(document), None);
    *response.status_mut() = StatusCode::CREATED;
    if let [job] = done.jobs.as_slice()
        && let Ok(location) = HeaderValue::try_from(format!("/api/v1/jobs/{job}"))
    {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

async fn read_job(request: &mut ApiRequest, submission: &Submission) -> ApiResult<JobReading> {
    let now = request.server.access.env().clock.wall();
    let text = job_text(submission)?;
    let has_archive = submission.archive.is_some() || submission.options.upload_bytes.is_some();
    let mut settings = RequestSettings::new(submission.options.clone(), has_archive)?;
    let mut earlier = None;
    if let Some(job) = submission.options.from_job.clone() {
        let job = EarlierJob::read(&mut request.session.client, job).await?;
        settings.stored.extend(job.spec.files.iter().flat_map(|files| files.uploads.clone()));
        earlier = Some(job);
    }
    let earlier_spec = earlier.as_ref().map(|job| job.spec.clone());
    let turn = request.server.access.analysis_turn(&request.session.tenant).await;
    // The analysis of a long script would delay other requests.
    let reading = run_blocking(move || {
        let _turn = turn;
        Ok(match (earlier_spec, text) {
            (Some(spec), text) => read_changed(&spec, text, &settings, now),
            (None, Some(text)) => text.read(&settings, now),
            (None, None) => Err(malformed(&"the part `job` is missing")),
        })
    });
    let mut reading = Box::pin(reading).await??;
    if let Some(earlier) = earlier {
        reading.spec =
            Box::pin(earlier.complete(&mut request.session.client, reading.spec)).await?;
    }
    Ok(reading)
}

fn job_text(Submission { job, name, options, .. }: &Submission) -> ApiResult<Option<JobText>> {
    let text = match (job, &options.command) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(malformed(&"it has both a `job` and a `command`")),
        (None, Some(command)) => command.trim_start_matches('\u{feff}').to_owned(),
        (Some(job), None) => specs::text::decode(job.clone()).map_err(|fault| {
            ApiError::invalid(format!("cannot read the job file: {fault}")).with_hint(fault.hint())
        })?,
    };
    if text.len() > jobfile::FILE_BYTES_MAX {
        return Err(too_large());
    }
    let arguments = options.args.clone().unwrap_or_default();
    Ok(Some(JobText { name: name.clone(), text, arguments, is_command: job.is_none() }))
}

async fn scan(
    spec: &JobSpec,
    archive: Option<&ReceivedUpload>,
    warnings: Arc<Warnings>,
) -> ApiResult<PendingUploads> {
    let Some(archive) = archive else { return Ok(PendingUploads::default()) };
    let spec = spec.clone();
    let root = archive.root();
    let memory_max = archive.listing_bytes_max();
    let scanning = run_blocking(move || {
        PendingUploads::in_archive(&spec, &root, memory_max, &*warnings).map_err(|it| it.fault)
    });
    let place = archive.top_folder.as_ref().map(|top| format!("`{}` of ", top.display()));
    let hint = format!(
        "each input is a path in {}the archive, and its links stay inside that path",
        place.unwrap_or_default()
    );
    scanning.await.map_err(|fault| ApiError::from(fault).with_hint(hint))
}

async fn read_body(request: &mut ApiRequest, user: &PrincipalView) -> ApiResult<Submission> {
    let env = request.server.access.env();
    let content_type = request.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let content_type = content_type.unwrap_or_default();
    if !content_type.to_ascii_lowercase().starts_with("multipart/") {
        let job = read_all(&env, &mut request.body, JOB_BYTES_MAX).await?.ok_or_else(too_large)?;
        let extension = if content_type.contains("toml") { ".toml" } else { "" };
        let name = format!("{JOB_NAME}{extension}");
        return Ok(Submission {
            job: Some(job),
            name,
            options: SubmitOptions::default(),
            archive: None,
        });
    }
    let boundary = multer::parse_boundary(content_type).map_err(|error| malformed(&error))?;
    let languages = request.headers.get(header::ACCEPT_LANGUAGE).and_then(|it| it.to_str().ok());
    let code_page = CodePage::of_languages(languages.unwrap_or_default());
    let allowance = AtomicUsize::new(FORM_BYTES_MAX);
    let mut parts = multer::Multipart::new(paced(&mut request.body, &allowance), boundary);
    let mut job = None;
    let mut name = JOB_NAME.to_owned();
    let mut options = None;
    let mut archive = None;
    while let Some(mut part) =
        unless_stalled(&env, parts.next_field()).await?.map_err(|it| malformed(&it))?
    {
        match part.name().unwrap_or_default() {
            "job" if job.is_none() => {
                name = file_name(&part)?;
                job = Some(read_all(&env, &mut part, JOB_BYTES_MAX).await?.ok_or_else(too_large)?);
            }
            "options" if options.is_none() => options = Some(read_options(&env, &mut part).await?),
            // Only a caller that may submit gets to write to this machine's disk.
            "upload"
                if !Method::JobSubmit
                    .permission()
                    .is_granted(user.role, user.sees_all_accounts) =>
            {
                return Err(Method::JobSubmit.refusal(user.user.as_str()).into());
            }
            "upload" if archive.is_none() => {
                allowance.store(usize::MAX, Ordering::Relaxed);
                let storage = storage_bound(&mut request.session.client, user).await?;
                let limits = &request.server.access.limits;
                let bytes_max = request.server.upload_bytes_max;
                let space = UploadSpace::new(limits, &request.session.tenant, bytes_max, storage)?;
                archive =
                    Some(Box::pin(ReceivedUpload::receive(&env, part, space, code_page)).await?);
                allowance.store(FORM_BYTES_MAX, Ordering::Relaxed);
            }
            name => {
                return Err(malformed(&format_args!("the part `{name}` is unknown or repeated")));
            }
        }
    }
    let options = options.unwrap_or_default();
    if let Some(archive) = archive.as_mut().filter(|_| options.keep_top_folder) {
        archive.top_folder = None;
    }
    Ok(Submission { job, name, options, archive })
}

fn file_name(part: &multer::Field<'_>) -> ApiResult<String> {
    let name = part.file_name().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    if name.len() > FILE_NAME_BYTES_MAX {
        return Err(malformed(&format_args!(
            "the file name has more than {FILE_NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(if name.is_empty() { JOB_NAME } else { name }.to_owned())
}

async fn read_options(env: &Env, part: &mut multer::Field<'_>) -> ApiResult<SubmitOptions> {
    let json = read_all(env, part, OPTIONS_BYTES_MAX).await?.ok_or_else(|| {
        ApiError::too_large(format!("the part `options` has more than {OPTIONS_BYTES_MAX} bytes"))
    })?;
    SubmitOptions::parse(&json)
}

/// The parser collects all chunks that are ready, and any text before a part. So it gets one chunk at
/// a time, and an error after `allowance` bytes.
fn paced<'a>(
    body: &'a mut BodyDataStream,
    allowance: &'a AtomicUsize,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'a {
    let chunks = body.then(move |chunk| async move {
        tokio::task::yield_now().await;
        let chunk = chunk.map_err(io::Error::other)?;
        let left = allowance.load(Ordering::Relaxed).checked_sub(chunk.len());
        allowance.store(
            left.ok_or_else(|| io::Error::other("its headers are too long"))?,
            Ordering::Relaxed,
        );
        Ok(chunk)
    });
    // It also takes a form for incomplete if its first boundary arrives together with its end.
    chunks.chain(stream::once(tokio::task::yield_now()).map(|()| Ok(Bytes::new())))
}

fn too_large() -> ApiError {
    ApiError::too_large(format!("the job file has more than {} bytes", jobfile::FILE_BYTES_MAX))
        .with_hint("send large scripts and data in an archive")
}

fn malformed(why: &dyn std::fmt::Display) -> ApiError {
    ApiError::invalid(format!("cannot read the form: {why}"))
        .with_hint(format!("send it like this: {HOW_TO_SEND}"))
}
