//! The input of a simulation: the sites, and the jobs that are submitted at each.

use std::collections::BTreeSet;
use std::sync::Arc;

use specs::gpu::usual_class;
use specs::id::{GpuClass, SiteId};
use specs::job::elastic::ElasticSize;
use specs::job::{Colocation, NODES_MAX, ResumePolicy};
use specs::quota::Limit;
use specs::unit::Millis;

use crate::rng::Rng;
use crate::simulate::error::SimulateError;
use crate::simulate::failures::NodeFailures;
use crate::simulate::prices::{Period, Prices};
use crate::simulate::site_setup::SiteSetup;
use crate::simulate::tenants::Tenants;
use crate::simulate::time::Time;
use crate::simulate::work::CheckpointCycle;
use crate::trace::{JobRow, WHOLE};

/// Most sites of one simulation.
pub const SITES_MAX: usize = 16;

/// A setting for one site, or for all if `site` is `None`.
#[derive(Debug, Clone, PartialEq)]
pub struct SiteSetting<T> {
    pub site: Option<SiteId>,
    pub value: T,
}

/// The last setting for the site, or else the last for all sites, or else `default`.
pub(super) fn setting_for<T: Copy>(settings: &[SiteSetting<T>], site: &SiteId, default: T) -> T {
    settings
        .iter()
        .rfind(|setting| setting.site.as_ref() == Some(site))
        .or_else(|| settings.iter().rfind(|setting| setting.site.is_none()))
        .map_or(default, |setting| setting.value)
}

/// Options that apply to all jobs of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobOptions {
    /// `None` for the default priority.
    pub priority: Option<u32>,
    /// `None` for the default of a training job.
    pub preemptible: Option<bool>,
    /// Only the published protocols and elastic workloads set this.
    pub resume: Option<ResumePolicy>,
    /// Applies only to gangs of more than one node.
    pub together: Option<Colocation>,
    /// How long each attempt takes before it works. With `None`, only restarts take time.
    pub start_up: Option<Millis>,
    pub checkpoints: Option<CheckpointCycle>,
    pub elastic: Option<Elasticity>,
}

/// How far the gangs of a file shrink, in nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Elasticity {
    pub min: u32,
    pub step: u32,
}

/// Selects the jobs of a file, and copies and shifts them.
#[derive(Debug, Clone, PartialEq)]
pub struct JobFilter {
    /// Selects jobs by tenant or, if a row has none, by cluster. Empty selects all.
    pub of: Vec<String>,
    /// The first and the last second of submission.
    pub from: u64,
    pub to: u64,
    /// The least and the most GPUs.
    pub gpus_min: u32,
    pub gpus_max: u32,
    /// The mean number of copies of each job.
    pub load: f64,
    /// Delays all submissions.
    pub shift: Millis,
}

impl Default for JobFilter {
    fn default() -> Self {
        Self {
            of: Vec::new(),
            from: 0,
            to: u64::MAX,
            gpus_min: 0,
            gpus_max: u32::MAX,
            load: 1.0,
            shift: Millis(0),
        }
    }
}

impl JobFilter {
    fn matches(&self, row: &JobRow) -> bool {
        let name = tenant_of(row);
        (self.from..=self.to).contains(&row.submit_s)
            && (self.of.is_empty() || self.of.contains(name))
            && (self.gpus_min..=self.gpus_max).contains(&row.gpus)
    }
}

/// The jobs of one file, which are submitted at one site.
#[derive(Debug, Clone)]
pub struct Source {
    pub home: SiteId,
    /// The file's name in error messages.
    pub path: String,
    pub rows: Arc<Vec<JobRow>>,
    pub filter: JobFilter,
    pub options: JobOptions,
}

impl Source {
    /// All jobs of the file.
    #[must_use]
    pub fn new(home: SiteId, path: impl Into<String>, rows: Arc<Vec<JobRow>>) -> Self {
        let filter = JobFilter::default();
        Self { home, path: path.into(), rows, filter, options: JobOptions::default() }
    }

    /// The rows that become jobs.
    pub(super) fn selected_rows(&self) -> impl Iterator<Item = &JobRow> {
        self.rows.iter().filter(|row| row.gpus > 0 && self.filter.matches(row))
    }
}

/// Settings of the planner, the same at all sites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannerPolicy {
    /// How long a job waits at home before it may spill. `None` disables spilling.
    pub spill_after: Option<Millis>,
    /// How long other jobs may pass a job before nodes are reserved for it. `None` for the default.
    pub patience: Option<Millis>,
    /// True if jobs may be preempted.
    pub preempts: bool,
    /// False keeps elastic gangs at their full size.
    pub resizes: bool,
    /// By the name of a tenant.
    pub quotas: Vec<(String, Limit)>,
}

impl Default for PlannerPolicy {
    fn default() -> Self {
        Self {
            spill_after: Some(Millis(0)),
            patience: None,
            preempts: true,
            resizes: true,
            quotas: Vec::new(),
        }
    }
}

/// All inputs of a simulation.
#[derive(Debug, Clone)]
pub struct Scenario {
    pub sites: Vec<SiteSetup>,
    pub sources: Vec<Source>,
    /// Load factors, in addition to that of each [`JobFilter`].
    pub load: Vec<SiteSetting<f64>>,
    /// Delays of submissions, in addition to that of each [`JobFilter`].
    pub shift: Vec<SiteSetting<Millis>>,
    pub policy: PlannerPolicy,
    /// Leaders are polled at least this often while jobs wait.
    pub poll_interval: Millis,
    /// If present, the report includes the energy costs of the sites that have prices.
    pub prices: Option<Prices>,
    pub failures: Option<NodeFailures>,
    pub seed: u64,
}

/// A job to submit. Times are virtual milliseconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SimulatedJob {
    pub(super) home: usize,
    pub(super) submit: Time,
    pub(super) duration: Time,
    pub(super) nodes: u32,
    pub(super) per_node: u32,
    /// Thousandths of its one GPU; zero for whole GPUs.
    pub(super) milli: u32,
    pub(super) classes: Vec<GpuClass>,
    /// Index in [`Jobs::tenants`].
    pub(super) tenant: usize,
    pub(super) options: JobOptions,
    /// The job occupies its GPUs permanently, and is left out of the report.
    pub(super) is_background: bool,
}

impl SimulatedJob {
    /// A gang on as few nodes as possible, rounded up to equally many GPUs on each.
    pub(super) fn gang(gpus: u32, milli: u32, node_size: u32) -> Self {
        let nodes = gpus.div_ceil(node_size);
        let milli = if gpus == 1 && milli < WHOLE { milli } else { 0 };
        Self { nodes, per_node: gpus.div_ceil(nodes), milli, ..Self::default() }
    }

    pub(super) fn gpus(&self) -> u32 {
        self.nodes.saturating_mul(self.per_node)
    }

    /// The sizes in steps down from the full one. None if that is the only one.
    pub(super) fn sizes(&self) -> Option<ElasticSize> {
        let Elasticity { min, step } = self.options.elastic?;
        let steps = self.nodes.checked_sub(min)?.checked_div(step)?;
        (steps > 0).then_some(ElasticSize { max: self.nodes, min: self.nodes - steps * step, step })
    }

    /// Thousandths of GPUs that it holds at its full size.
    pub(super) fn held(&self) -> u64 {
        if self.milli > 0 {
            u64::from(self.milli)
        } else {
            u64::from(self.gpus()) * u64::from(WHOLE)
        }
    }
}

#[derive(Default)]
pub(super) struct Jobs {
    /// Sorted by submission.
    pub(super) jobs: Vec<SimulatedJob>,
    pub(super) tenants: Tenants,
    /// Rows that need no GPU.
    pub(super) without_gpus: u64,
    /// Gangs that were enlarged to have equally many GPUs on each node.
    pub(super) rounded: u64,
}

/// A selected row and its file.
struct Row<'a> {
    source: &'a Source,
    row: &'a JobRow,
}

impl Row<'_> {
    fn fault(&self, reason: impl Into<String>) -> SimulateError {
        let path = self.source.path.clone();
        SimulateError::Row { path, line: self.row.line, reason: reason.into() }
    }

    /// Converts a value of column `gpu_type` to a class.
    fn class(&self, name: &str) -> Result<GpuClass, SimulateError> {
        if let Some(class) = usual_class(name) {
            return Ok(class);
        }
        let lower = name.to_ascii_lowercase();
        let name = lower.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let class = name.trim_matches('-').parse();
        class.map_err(|error| self.fault(format!("column `gpu_type`: {error}")))
    }
}

impl Scenario {
    pub(super) fn site(&self, name: &SiteId) -> Result<usize, SimulateError> {
        let found = self.sites.iter().position(|site| site.name == *name);
        found.ok_or_else(|| self.no_site(name.as_str()))
    }

    /// True if failures, recalls or changes of size can cost jobs time.
    pub(super) fn has_interruptions(&self) -> bool {
        self.failures.is_some()
            || self.sites.iter().any(|site| site.recalls)
            || self.sources.iter().any(|source| source.options.elastic.is_some())
    }

    fn no_site(&self, name: &str) -> SimulateError {
        let has: Vec<&str> = self.sites.iter().map(|site| site.name.as_str()).collect();
        SimulateError::NoSite { name: name.to_owned(), has: has.join(", ") }
    }

    fn check(&self) -> Result<(), SimulateError> {
        if self.sites.is_empty() || self.sites.len() > SITES_MAX {
            return Err(SimulateError::Sites { count: self.sites.len(), max: SITES_MAX });
        }
        for (nth, site) in self.sites.iter().enumerate() {
            if self.sites[..nth].iter().any(|other| other.name == site.name) {
                return Err(SimulateError::Repeated { name: site.name.to_string() });
            }
        }
        let named = self.load.iter().filter_map(|setting| setting.site.as_ref());
        let named = named.chain(self.shift.iter().filter_map(|setting| setting.site.as_ref()));
        for name in named {
            self.site(name)?;
        }
        for name in self.prices.iter().flat_map(Prices::sites) {
            if !self.sites.iter().any(|site| site.name.as_str() == name) {
                return Err(self.no_site(name));
            }
        }
        self.prices.as_ref().map_or(Ok(()), |prices| prices.check_clock(self.job_period()))
    }

    /// Builds the jobs of all files, with their copies and the background jobs.
    pub(super) fn jobs(&self) -> Result<Jobs, SimulateError> {
        self.check()?;
        let mut all = Jobs { tenants: self.tenants(), ..Jobs::default() };
        let mut rng = Rng::stream(self.seed, 4);
        let first = self.first_second();
        for source in &self.sources {
            let home = self.site(&source.home)?;
            let load = source.filter.load * setting_for(&self.load, &source.home, 1.0);
            let shift = self.shift_of(source);
            for row in source.rows.iter().filter(|row| source.filter.matches(row)) {
                if row.gpus == 0 {
                    all.without_gpus += 1;
                    continue;
                }
                let mut job = self.job(&Row { source, row }, home)?;
                all.rounded += u64::from(job.gpus() > row.gpus);
                job.tenant = all.tenants.find(tenant_of(row)).unwrap_or_default();
                let submit = (row.submit_s - first) * 1_000 + shift;
                for copy in 0..rng.copies(load).ok_or(SimulateError::Load { load })? {
                    job.submit = if copy == 0 { submit } else { rng.jitter(submit, 1_000) };
                    all.jobs.push(job.clone());
                }
            }
        }
        if all.jobs.is_empty() {
            return Err(SimulateError::NoJobs);
        }
        all.jobs.sort_by_key(|job| job.submit);
        all.jobs.splice(0..0, self.background());
        Ok(all)
    }

    fn shift_of(&self, source: &Source) -> Time {
        source.filter.shift.0 + setting_for(&self.shift, &source.home, Millis(0)).0
    }

    /// The start of the simulation, on the clock of the files.
    pub(super) fn first_second(&self) -> u64 {
        self.sources
            .iter()
            .flat_map(Source::selected_rows)
            .map(|row| row.submit_s)
            .min()
            .unwrap_or(0)
    }

    /// From the first submission to the last end, if no job had to wait.
    pub(super) fn job_period(&self) -> Option<Period> {
        let mut period: Option<Period> = None;
        for source in &self.sources {
            let shift_s = self.shift_of(source) / 1_000;
            for row in source.selected_rows() {
                let first_s = row.submit_s + shift_s;
                let last_s = first_s + row.duration_s.unwrap_or(0);
                let period = period.get_or_insert(Period { first_s, last_s });
                period.first_s = period.first_s.min(first_s);
                period.last_s = period.last_s.max(last_s);
            }
        }
        period
    }

    pub(super) fn tenants(&self) -> Tenants {
        let rows = self.sources.iter().flat_map(Source::selected_rows);
        Tenants::new(rows.map(|row| tenant_of(row).as_str()))
    }

    /// The job of a row, shaped for the nodes of its home.
    fn job(&self, row: &Row<'_>, home: usize) -> Result<SimulatedJob, SimulateError> {
        let gpus = row.row.gpus;
        let duration =
            row.row.duration_s.ok_or_else(|| row.fault("column `duration_s` is empty"))?;
        let gang = SimulatedJob::gang(gpus, row.row.gpu_milli, self.sites[home].gpus_per_node);
        let nodes = gang.nodes;
        let job = SimulatedJob {
            home,
            duration: duration * 1_000,
            classes: self.classes(row)?,
            options: self.options(row, nodes),
            ..gang
        };
        if let Some(class) = self.missing_class(&job) {
            let has: BTreeSet<&str> = self.sites.iter().map(|site| site.class.as_str()).collect();
            let has = has.into_iter().collect::<Vec<_>>().join(", ");
            let reason = format!("column `gpu_type`: no site has `{class}`; there are: {has}");
            return Err(row.fault(reason));
        }
        if job.nodes > NODES_MAX || !self.could_run(&job) {
            let reason = format!(
                "column `gpus`: no site could ever run a gang of {gpus} GPUs on {nodes} nodes"
            );
            return Err(row.fault(reason));
        }
        Ok(job)
    }

    fn options(&self, row: &Row<'_>, nodes: u32) -> JobOptions {
        let mut options = row.source.options.clone();
        options.together = options.together.filter(|_| nodes > 1);
        if !self.policy.preempts {
            options.preemptible = Some(false);
            options.resume = None;
        }
        options.elastic = options.elastic.filter(|_| self.policy.preempts && self.policy.resizes);
        options
    }

    /// The first class that the job requests, if no site has any of its classes.
    fn missing_class<'a>(&self, job: &'a SimulatedJob) -> Option<&'a GpuClass> {
        if self.sites.iter().any(|site| site.has_one_of(&job.classes)) {
            return None;
        }
        job.classes.first()
    }

    fn could_run(&self, job: &SimulatedJob) -> bool {
        let may_spill = self.policy.spill_after.is_some() && job.milli == 0;
        let home = &self.sites[job.home].name;
        let nodes = job.sizes().map_or(job.nodes, |sizes| sizes.min);
        let gpus = nodes.saturating_mul(job.per_node);
        self.sites.iter().enumerate().any(|(nth, site)| {
            let has_class = site.has_one_of(&job.classes);
            let is_allowed = nth == job.home || (may_spill && site.lent_to(home) >= gpus);
            has_class && is_allowed && site.nodes_with(job.per_node) >= nodes
        })
    }

    /// The classes that a job accepts. Empty, meaning any, unless a site declares a class.
    fn classes(&self, row: &Row<'_>) -> Result<Vec<GpuClass>, SimulateError> {
        if !self.sites.iter().any(|site| site.has_class) {
            return Ok(Vec::new());
        }
        let mut classes: Vec<GpuClass> =
            row.row.gpu_types.iter().map(|name| row.class(name)).collect::<Result<_, _>>()?;
        let larger: Vec<GpuClass> = classes.iter().flat_map(GpuClass::with_enough_memory).collect();
        classes.extend(larger);
        Ok(classes)
    }

    pub(super) fn classes_of(
        &self,
        source: &Source,
        row: &JobRow,
    ) -> Result<Vec<GpuClass>, SimulateError> {
        self.classes(&Row { source, row })
    }

    /// The jobs that permanently occupy the `busy` GPUs of each site, one job per node.
    fn background(&self) -> Vec<SimulatedJob> {
        let mut jobs = Vec::new();
        for (home, site) in self.sites.iter().enumerate() {
            let (whole, rest) = site.busy_nodes();
            let sizes = std::iter::repeat_n(site.gpus_per_node, whole as usize);
            jobs.extend(sizes.chain((rest > 0).then_some(rest)).map(|per_node| SimulatedJob {
                home,
                duration: Time::MAX,
                nodes: 1,
                per_node,
                is_background: true,
                ..SimulatedJob::default()
            }));
        }
        jobs
    }
}

/// The tenant of a job or, if the row has none, its cluster.
pub(super) fn tenant_of(row: &JobRow) -> &String {
    if row.tenant.is_empty() { &row.cluster } else { &row.tenant }
}
