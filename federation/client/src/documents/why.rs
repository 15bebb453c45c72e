//! Why a job does not run.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::client::{JobWhy, QueueWhy, SiteCost, SiteWhy};
use specs::wire::failure::JobFailure;

use super::job::JobDocument;
use super::{Item, Listed, each, to_json};

document! {
    /// Why a job does not run.
    pub struct JobWhyDocument(why: &JobWhy) {
        job: JobDocument = JobDocument::from(&why.job),
        /// The reasons that apply before any site is considered, and the position in the queue.
        queue: Vec<QueueWhyDocument> = each(&why.queue),
        sites: Vec<SiteWhyDocument> = each(&why.sites),
        /// Null unless the last attempt that has ended was a failure.
        failure: Option<JobFailureDocument> = why.failure.as_ref().map(Into::into),
    }
}

document! {
    /// Why an attempt failed.
    pub struct JobFailureDocument(failure: &JobFailure) {
        /// The number of the attempt.
        epoch: u32 = failure.epoch.0,
        /// The site that ran it.
        host: String = failure.host.to_string(),
        /// Such as `exit`, `node`, `gpu` or `stalled`.
        cause: Option<&'static str> = super::job::cause_text(failure.cause_number),
        description: String = failure.description.clone(),
        /// The node that was lost, has the faulty GPU, or ran `task`; null if unknown.
        node: Option<String> = failure.node.as_ref().map(ToString::to_string),
        /// The `RANK` of the first task that failed; null unless the job itself is at fault.
        task: Option<u32> = failure.task,
        /// The last lines of that task's standard error; empty if they cannot be read.
        stderr: String = failure.stderr.clone(),
    }
}

document! {
    /// A reason for which a job waits, whatever the site.
    pub struct QueueWhyDocument(why: &QueueWhy) {
        constraint: String = why.constraint.clone(),
        /// The change that would lift the constraint; may be empty.
        change: String = why.change.clone(),
    }
}

document! {
    /// Why a job does not run at one site.
    pub struct SiteWhyDocument(why: &SiteWhy) {
        site: String = why.site.to_string(),
        constraint: String = why.constraint.clone(),
        /// The change that would lift the constraint.
        change: String = why.change.clone(),
        /// Null where the job may not run.
        cost: Option<SiteCostDocument> = why.cost.as_ref().map(Into::into),
    }
}

impl Listed for SiteWhy {
    const KIND: &'static str = "SiteWhy";
    const HEADERS: &'static [&'static str] = &["SITE", "CONSTRAINT", "WHAT WOULD CHANGE IT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![Item::of(&self.site), Item::of(&self.constraint), Item::of(&self.change)]
    }

    fn name(&self) -> String {
        self.site.to_string()
    }

    fn json(&self) -> Value {
        to_json(SiteWhyDocument::from(self))
    }
}

document! {
    /// The expected cost of running a job at a site.
    pub struct SiteCostDocument(cost: &SiteCost) {
        /// The wait for GPUs, without the transfer of data.
        wait_ms: u64 = cost.wait.0,
        /// The duration of the data transfer.
        bring_ms: u64 = cost.bring.0,
        /// The part of the job's data that is not at the site.
        missing_bytes: u64 = cost.missing_bytes,
        run_ms: u64 = cost.run.0,
        /// The rate of a GPU-hour, all costs included.
        gpu_hour_micro_euro: u64 = cost.rate.0,
        /// For one GPU: the cost of the run plus the cost of the delay.
        gpu_total_micro_euro: u64 = cost.total.0,
        /// How long waiting at home is cheaper than running at this site.
        patience_ms: u64 = cost.patience.0,
        /// The figures that are outdated and therefore ignored.
        stale: Vec<String> = cost.stale.clone(),
        /// The job would end after its deadline.
        late: bool = cost.late,
        /// This site is chosen once the job may spill and the site has capacity.
        best: bool = cost.best,
    }
}
