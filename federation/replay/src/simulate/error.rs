//! Errors of a simulation.

/// The largest load factor: the mean number of copies of each job.
pub const LOAD_MAX: f64 = 100.0;

/// Why a scenario cannot be simulated.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SimulateError {
    #[error("{path}:{line}: {reason}")]
    Row { path: String, line: u64, reason: String },
    #[error("there are {count} sites; a simulation has 1 to {max}")]
    Sites { count: usize, max: usize },
    #[error("site `{name}` is there twice")]
    Repeated { name: String },
    #[error("there is no site `{name}`; there are: {has}")]
    NoSite { name: String, has: String },
    #[error("no job that needs a GPU was submitted in that time by that cluster")]
    NoJobs,
    #[error("{gpus} GPUs of `{name}` do not fill nodes of {per_node}")]
    Nodes { name: String, gpus: u32, per_node: u32 },
    #[error("no number of GPUs from {from} to {to} fills nodes of {per_node}")]
    Range { from: u32, to: u32, per_node: u32 },
    #[error("a load of {load} is not between 0 and {LOAD_MAX}")]
    Load { load: f64 },
    #[error("a site has at most {nodes} nodes, each with at most {gpus} GPUs")]
    SiteSize { nodes: u32, gpus: u32 },
    #[error("a job of {gpus} GPUs never started")]
    NeverStarted { gpus: u32 },
    #[error("case `{case}`: {fault}")]
    Case { case: String, fault: Box<SimulateError> },
    #[error(
        "{path}: the prices of {site} and the jobs are more than 10 years apart: `time_s` runs from \
         {first_price_s} to {last_price_s}, the jobs from {first_job_s} to {last_job_s}; shift `time_s` \
         to the clock of `submit_s`"
    )]
    PriceClock {
        path: String,
        site: String,
        first_price_s: u64,
        last_price_s: u64,
        first_job_s: u64,
        last_job_s: u64,
    },
    #[error("a command was refused: {0}")]
    Refused(String),
    #[error("after {at_s} s an invariant of {site} does not hold: {detail}")]
    Broken { site: String, at_s: u64, detail: String },
    #[error("internal error of the simulation: {0}")]
    Internal(&'static str),
}
