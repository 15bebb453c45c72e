//! The files on a job's page.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::documents::job_files::{StoredFile, state_rows};
use federation_client::jobs::files;
use specs::codec::Message;
use specs::job::files::{FileSpec, size_text};
use specs::unit::Millis;
use specs::wire::client::{JobFilesView, JobState, JobView};
use specs::wire::method::Method;

use super::request::PageRequest;
use crate::error::{ApiError, ApiResult};
use crate::widgets::action::Action;
use crate::widgets::prose::ErrorNote;
use crate::widgets::text::link;

const FILES_LISTED: usize = 100;
/// Most previews of images, and of texts.
const PREVIEWS_MAX: usize = 4;
const PREVIEW_BYTES_MAX: u64 = 16 << 20;
const IMAGE_TYPES: &str = "png jpg jpeg gif webp";
/// HTML and SVG may have scripts, so they are shown as their source.
const TEXT_TYPES: &str = "txt md csv tsv json jsonl yaml yml log out html svg";
/// How long the page waits for a store.
const STORE_SPAN: Millis = Millis(2_000);
/// Stored folders do not change, and a key names them. The span only frees the memory.
const LISTING_SPAN: Millis = Millis(600_000);

#[derive(Template, Default)]
#[template(path = "widgets/job_files.html")]
pub(super) struct FileSection {
    /// The route of all outputs; a file's path follows it.
    route: String,
    name: String,
    states: Vec<(&'static str, String)>,
    listing: FileListing,
    has_results: bool,
    pub(super) has_checkpoint: bool,
    /// The job runs, and the user may request a copy of its outputs.
    has_snapshot: bool,
    delete: Option<Action>,
    error: Option<ErrorNote>,
}

impl HtmlSafe for FileSection {}

/// The first files of a job's results.
#[derive(Clone, Default)]
pub(super) struct FileListing {
    rows: Vec<FileRow>,
    images: Vec<FileRow>,
    texts: Vec<FileRow>,
    further: usize,
    /// Changes with the results, so that an open page loads its previews again.
    version: u64,
}

#[derive(Clone)]
struct FileRow {
    path: String,
    /// Empty, or the query that names the node of a gang.
    query: String,
    node: String,
    size: String,
}

impl FileRow {
    fn file_name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

impl FileSection {
    /// A store that does not answer must not hide the rest of the page.
    pub(super) async fn read(request: &mut PageRequest, job: &JobView, spec: &FileSpec) -> Self {
        let mut section = Self {
            route: format!("/api/v1/jobs/{}/files/", job.id),
            name: job.spec.name().into(),
            has_snapshot: job.state == JobState::Running && request.may_call(Method::FilesSnapshot),
            ..Self::default()
        };
        section.error = section.fill(request, job, spec).await.err().map(|error| (&error).into());
        section
    }

    async fn fill(
        &mut self,
        request: &mut PageRequest,
        job: &JobView,
        spec: &FileSpec,
    ) -> ApiResult<()> {
        let views = files::read(request.client(), &job.id.to_string()).await?;
        let Some(view) = views.jobs.first() else { return Ok(()) };
        self.states = state_rows(view);
        self.has_snapshot &= !spec.outputs.is_empty() || view.has_default_results;
        self.has_results = view.all_results().any(|part| part.folder.files > 0);
        self.has_checkpoint = !view.checkpoints.is_empty();
        let has_files = self.has_results || self.has_checkpoint || !view.uploads.is_empty();
        let is_notebook = job.spec.is_notebook();
        let may_delete =
            job.state.is_terminal() && !is_notebook && request.may_call(Method::FilesRemove);
        self.delete = (has_files && may_delete).then(|| Action::delete_files(job.id, &self.name));
        if self.has_results {
            self.listing = listing(request, view).await?;
        }
        Ok(())
    }
}

/// The site has just shown `view` to this user, so the cache needs no user in its key.
async fn listing(request: &mut PageRequest, view: &JobFilesView) -> ApiResult<FileListing> {
    let env = request.client().env().clone();
    let key = view.encode();
    if let Some(known) = request.caches.files.get(&key, env.clock.now()) {
        return Ok(known);
    }
    let mut client = request.server.access.client_for_files(&request.session).await?;
    let id = view.job.to_string();
    let stored = Box::pin(files::list::read(&mut client, &id, false, Some(STORE_SPAN))).await;
    let mut results = stored.map_err(ApiError::from)?.files;
    results.retain(|file| file.kind == "result");
    let folders = Vec::from_iter(view.all_results().map(|part| part.folder.encode()));
    let listing = FileListing {
        version: BuildHasherDefault::<DefaultHasher>::default().hash_one(folders),
        rows: results
            .iter()
            .take(FILES_LISTED)
            .map(|it| file_row(it, view.results.len() > 1))
            .collect(),
        images: previews(&results, IMAGE_TYPES, view.results.len() > 1),
        texts: previews(&results, TEXT_TYPES, view.results.len() > 1),
        further: results.len().saturating_sub(FILES_LISTED),
    };
    request.caches.files.insert(
        &request.session.tenant,
        key,
        listing.clone(),
        env.clock.now(),
        LISTING_SPAN,
    );
    Ok(listing)
}

/// The first files with one of these extensions.
fn previews(files: &[StoredFile], extensions: &str, is_gang: bool) -> Vec<FileRow> {
    let shown = files.iter().filter(|file| {
        let extension = file.path.rsplit_once('.').map_or("", |(_, extension)| extension);
        (1..=PREVIEW_BYTES_MAX).contains(&file.bytes)
            && extensions.split(' ').any(|known| known.eq_ignore_ascii_case(extension))
    });
    shown.take(PREVIEWS_MAX).map(|file| file_row(file, is_gang)).collect()
}

fn file_row(file: &StoredFile, is_gang: bool) -> FileRow {
    let node = file.node.as_ref().filter(|_| is_gang).map(ToString::to_string).unwrap_or_default();
    FileRow {
        path: file.path.clone(),
        query: link("", &[("node", &node)]),
        node,
        size: size_text(file.bytes),
    }
}
