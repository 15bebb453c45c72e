//! Waits for the demo's jobs, and collects the observations that the checks use.

use std::fs;

use federation_client::Client;
use federation_client::display::span;
use federation_client::jobs::list::{ListQuery, read};
use federation_client::jobs::logs::{Source, fetch};
use federation_terminal::error::{Failure, Outcome};
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::unit::Millis;
use specs::wire::agent::LogStream;
use specs::wire::client::JobView;
use specs::wire::listing::Page;
use specs::wire::method::rpc;

use super::cluster::{POLL_INTERVAL, Site, Workspace, check_alive};
use super::gpus;
use super::jobs::{self, Submitted};
use super::sites::client_of;
use super::verify::{DemoFindings, Drawn, training};

/// How long a job may take to reach a state.
const JOB_TIMEOUT: Millis = Millis(180_000);
/// How long loans may take to be returned after all jobs have ended.
const RETURN_TIMEOUT: Millis = Millis(60_000);
/// Maximum number of jobs in one listing.
const LIST_MAX: u32 = 1_000;

pub(super) struct Watcher<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) home: Client,
    pub(super) sites: &'a [Site],
    pub(super) seen: &'a mut DemoFindings,
}

impl Watcher<'_> {
    /// Waits until a job has the state that `wanted` names, and samples the grants meanwhile.
    pub(super) async fn await_job(
        &mut self,
        id: JobId,
        wanted: &str,
        is_wanted: impl Fn(&JobView) -> bool,
    ) -> Outcome<JobView> {
        let env = &self.workspace.env;
        let deadline = env.clock.now().after(JOB_TIMEOUT);
        loop {
            check_alive(self.sites)?;
            self.sample_grants().await?;
            let query = ListQuery { limit: LIST_MAX, ..ListQuery::default() };
            let views = read(&mut self.home, &query).await?;
            let Some(view) = views.jobs.into_iter().find(|view| view.id == id) else {
                return Err(Failure::internal(format!("job {id} was submitted and is not listed")));
            };
            if is_wanted(&view) {
                return Ok(view);
            }
            if view.state.is_terminal() || env.clock.now() >= deadline {
                let JobView { spec, state, reason, .. } = &view;
                let message = format!("{} is {state} instead of {wanted}: {reason}", spec.name());
                return Err(Failure::new(FaultCode::Timeout, message));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// The number of steps that the training job has recorded.
    pub(super) fn training_steps(&self) -> Outcome<usize> {
        self.witness().map(|witness| training::count_steps(&witness))
    }

    /// Waits until `find` has a result for the contents of the witness file.
    pub(super) async fn await_witness<T>(&self, find: impl Fn(&str) -> Option<T>) -> Outcome<T> {
        let env = &self.workspace.env;
        let deadline = env.clock.now().after(JOB_TIMEOUT);
        loop {
            if let Some(found) = find(&self.witness()?) {
                return Ok(found);
            }
            if env.clock.now() >= deadline {
                let message = format!("the job made no step in {}", span(JOB_TIMEOUT));
                return Err(Failure::new(FaultCode::Timeout, message));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the logs, the GPUs and the loans after all jobs have ended.
    pub(super) async fn gather(&mut self) -> Outcome<()> {
        let Self { workspace, home, seen, .. } = self;
        for (job, view) in &seen.jobs {
            for rank in 0..job.plan.world() {
                let log = whole_log(home, *job, view, rank).await?;
                seen.logs.insert((job.id, rank), log);
            }
        }
        let mut host = client_of(workspace, seen.host)?;
        seen.gpus = gpus::list(&mut [(seen.home, &mut *home), (seen.host, &mut host)]).await?;
        host.close().await;
        self.seen.witness = self.witness()?;
        let env = &self.workspace.env;
        let deadline = env.clock.now().after(RETURN_TIMEOUT);
        loop {
            let views = self.home.call(rpc::LoanList, &Page::default()).await?;
            self.seen.loans_left = views.loans.len();
            if views.loans.is_empty() || env.clock.now() >= deadline {
                return Ok(());
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    fn witness(&self) -> Outcome<String> {
        let path = jobs::witness(self.workspace);
        fs::read_to_string(&path).map_err(|error| Failure::file("read", &path, &error))
    }

    async fn sample_grants(&mut self) -> Outcome<()> {
        let seen = &mut *self.seen;
        let views = self.home.call(rpc::GrantList, &Page::default()).await?;
        let mut granted = 0;
        let mut drawn = 0;
        let mut verified = 0;
        for grant in views.grants.iter().filter(|grant| grant.home.as_str() == seen.home) {
            let now = Drawn {
                drawn: grant.gpus_used.0,
                verified: grant.gpus_verified.map_or(0, |gpus| gpus.0),
            };
            let most = seen.grants.entry(grant.grant).or_default();
            most.drawn = most.drawn.max(now.drawn);
            most.verified = most.verified.max(now.verified);
            granted += grant.gpus.0;
            drawn += now.drawn;
            verified += now.verified;
        }
        seen.gpus_granted = seen.gpus_granted.max(granted);
        seen.gpus_drawn = seen.gpus_drawn.max(drawn);
        seen.gpus_verified = seen.gpus_verified.max(verified);
        Ok(())
    }
}

/// All that a task wrote to stdout.
async fn whole_log(
    home: &mut Client,
    job: Submitted,
    view: &JobView,
    rank: u32,
) -> Outcome<String> {
    let tasks = job.plan.tasks_per_node();
    let node_rank = rank / tasks;
    let task = rank % tasks;
    let source = Source { job: job.id, node_rank, task, stream: LogStream::Stdout };
    let mut bytes = Vec::new();
    while view.epoch > Epoch(0) {
        let offset = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let chunk = fetch(home, source, view.epoch, offset, Millis::ZERO).await?;
        bytes.extend_from_slice(&chunk.data.0);
        if chunk.end || chunk.data.0.is_empty() {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
