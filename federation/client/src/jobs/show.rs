//! Reads jobs by id, id prefix or name.

use std::collections::BTreeMap;
use std::sync::Arc;

use count_states as count;
use serde_json::Value;
use specs::codec::{Blob, OrDefault};
use specs::fault::FaultCode;
use specs::id::JobId;
use specs::job::JobSpec;
use specs::wire::client::{JobFilesView, JobView, JobViews};
use specs::wire::listing::{JobLookup, Page, StateCount};
use specs::wire::method::rpc;

use crate::documents::job::{JobArrayDocument, JobDetailsDocument};
use crate::documents::job_file::{EnvValues, as_file};
use crate::documents::job_files::mount_of;
use crate::{Client, ClientError, ClientResult, pages};

/// Maximum number of array elements in a table.
const ELEMENTS_LISTED_MAX: u32 = 50;

/// The jobs that a text names; at least one.
pub async fn select(client: &mut Client, text: &str) -> ClientResult<Vec<JobView>> {
    let views = pages::all(client, rpc::JobShow, |page| lookup_request(text, page)).await?;
    require_jobs(text, views).map(|views| views.jobs)
}

fn lookup_request(text: &str, page: Page) -> JobLookup {
    let page = OrDefault(page);
    JobLookup { text: text.to_owned(), page, limit: 0, spec: false, values: false }
}

fn require_jobs(text: &str, views: JobViews) -> ClientResult<JobViews> {
    if views.jobs.is_empty() {
        let failure = ClientError::new(FaultCode::NotFound, format!("there is no job `{text}`"));
        return Err(failure.with_hint("see `federation job ls --all`"));
    }
    Ok(views)
}

/// The jobs that one text names, and the spec that they share.
pub struct ShownJobs {
    pub views: JobViews,
    pub spec: Arc<JobSpec>,
    pub values: EnvValues,
    /// Read only for `job show`.
    pub files: BTreeMap<JobId, JobFilesView>,
}

/// How many elements of an array to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    First,
    All,
}

pub async fn read(
    client: &mut Client,
    text: &str,
    values: EnvValues,
    extent: Extent,
) -> ClientResult<ShownJobs> {
    let views: JobViews = match extent {
        Extent::First => {
            let request = with_spec(text, Page { is_paged: true, ..Page::default() }, values);
            client.call(rpc::JobShow, &JobLookup { limit: ELEMENTS_LISTED_MAX, ..request }).await?
        }
        Extent::All => {
            pages::all(client, rpc::JobShow, |page| with_spec(text, page, values)).await?
        }
    };
    let mut views = require_jobs(text, views)?;
    // A controller of an older release sends the whole spec with each job, and no counts.
    if views.states.is_empty() {
        views.states = count(&views.jobs);
    }
    let spec = views.spec.take().unwrap_or_else(|| views.jobs[0].spec.clone());
    Ok(ShownJobs { views, spec, values, files: BTreeMap::new() })
}

fn with_spec(text: &str, page: Page, values: EnvValues) -> JobLookup {
    let spec = page.after == Blob::default();
    JobLookup { spec, values: values == EnvValues::Shown, ..lookup_request(text, page) }
}

impl ShownJobs {
    /// Only a leader knows where files are.
    pub async fn with_files(mut self, client: &mut Client, text: &str) -> ClientResult<Self> {
        if self.spec.files.is_some() && !client.is_stale() {
            let views = super::files::read(client, text).await?.jobs;
            self.files = views.into_iter().map(|view| (view.job, view)).collect();
        }
        Ok(self)
    }

    /// The job, unless the text names an array of several.
    pub fn only_job(&self) -> Option<&JobView> {
        let [job] = self.views.jobs.as_slice() else { return None };
        (self.count() < 2).then_some(job)
    }

    /// The document of the job, unless the text names an array of several.
    pub fn single(&self) -> Option<JobDetailsDocument> {
        let details = self.details(self.only_job()?);
        Some(JobDetailsDocument { spec: Some(spec_json(&self.spec, self.values)), ..details })
    }

    /// The document of the elements that were read.
    pub fn array(&self) -> JobArrayDocument {
        JobArrayDocument {
            items: self.views.jobs.iter().map(|job| self.details(job)).collect(),
            states: self.views.states.iter().map(|it| (it.state.clone(), it.jobs)).collect(),
            spec: spec_json(&self.spec, self.values),
        }
    }

    /// The number of jobs, including elements that were not read.
    pub fn count(&self) -> u32 {
        self.views.states.iter().map(|it| it.jobs).sum()
    }

    fn details(&self, job: &JobView) -> JobDetailsDocument {
        let files = self.files.get(&job.id).map(Into::into);
        JobDetailsDocument { job: job.into(), files, spec: None }
    }
}

fn spec_json(spec: &JobSpec, values: EnvValues) -> Value {
    let mut json = as_file(spec, values)["spec"].take();
    // Clients read this key also of jobs whose file leaves it out.
    json["replicas"]["tasksPerNode"] = spec.tasks_per_node.into();
    for (index, need) in spec.data.iter().enumerate() {
        if let Some(version) = mount_of(spec, &need.name).and_then(|it| it.version.as_ref()) {
            json["data"][index]["version"] = version.number.into();
        }
    }
    json
}

/// Counts jobs by state, as a controller of this release does.
fn count_states(jobs: &[JobView]) -> Vec<StateCount> {
    let mut counts: Vec<StateCount> = Vec::new();
    for job in jobs {
        match counts.iter_mut().find(|it| it.state == job.state.as_str()) {
            Some(count) => count.jobs += 1,
            None => counts.push(StateCount { state: job.state.to_string(), jobs: 1 }),
        }
    }
    counts
}
