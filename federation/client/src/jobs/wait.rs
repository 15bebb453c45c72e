//! Waits for jobs, also while their site is unavailable.

use specs::id::{Epoch, JobId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobView, JobWait};
use specs::wire::listing::JobMatch;
use specs::wire::method::{Rpc, rpc};

use super::files::notices::FileNotices;
use super::files::results;
use super::lookup;
use super::show::select;
use crate::{Client, ClientResult};

/// The duration of one long poll. The loss of a controller is noticed after this long.
pub const WAIT_SPAN: Millis = Millis(5_000);
/// How long a site may be unreachable before a wait fails.
const SILENCE_MAX: Millis = Millis(3_600_000);

/// Retries a request for up to [`SILENCE_MAX`]. A job survives an outage of its controllers, and so
/// should a wait for it.
struct Retries {
    begun: Instant,
    is_reported: bool,
}

impl Retries {
    fn new(client: &Client) -> Self {
        Self { begun: client.env().clock.now(), is_reported: false }
    }

    /// True if the request is to be sent again. Reports an outage that lasts, and its end.
    fn repeats<T>(&mut self, client: &Client, outcome: &ClientResult<T>) -> bool {
        let Err(failure) = outcome else {
            if self.is_reported {
                client.note(&format!("{} answers again", client.site()));
            }
            return false;
        };
        if !failure.code().is_retryable()
            || client.env().clock.now().since(self.begun) >= SILENCE_MAX
        {
            return false;
        }
        if !self.is_reported {
            client.note(&format!("{}; still trying", failure.message()));
            self.is_reported = true;
        }
        true
    }
}

pub(super) async fn poll_until_answered<R: Rpc>(
    client: &mut Client,
    rpc: R,
    request: &R::Request,
    wait: Millis,
) -> ClientResult<R::Answer> {
    let mut retries = Retries::new(client);
    loop {
        let outcome = client.poll(rpc, request, wait).await;
        if !retries.repeats(client, &outcome) {
            return outcome;
        }
    }
}

/// The jobs that a text names; at least one.
pub async fn find(client: &mut Client, text: &str) -> ClientResult<Vec<JobView>> {
    let mut retries = Retries::new(client);
    loop {
        let outcome = select(client, text).await;
        if !retries.repeats(client, &outcome) {
            return outcome;
        }
    }
}

/// Like [`lookup::read`], through outages of the site.
pub async fn states(client: &mut Client, texts: &[String]) -> ClientResult<Vec<JobMatch>> {
    let mut retries = Retries::new(client);
    loop {
        let outcome = lookup::read(client, texts).await;
        if !retries.repeats(client, &outcome) {
            return outcome;
        }
    }
}

/// Jobs that have ended.
pub struct CompletedJobs {
    pub jobs: Vec<JobView>,
    /// Why results cannot be used; usually empty.
    pub result_problems: Vec<String>,
}

/// Waits until the jobs have ended, and their results are at home or cannot arrive at present.
pub async fn all_complete(client: &mut Client, ids: &[JobId]) -> ClientResult<CompletedJobs> {
    let mut notices = FileNotices::new(client);
    let mut jobs = Vec::new();
    for id in ids {
        let view = current(client, *id).await?;
        jobs.push(
            Box::pin(notices.during(client.clone(), &view, ended(client, view.clone()))).await?,
        );
    }
    let result_problems = Box::pin(results::wait_for(client, &mut jobs, &mut notices)).await?;
    Ok(CompletedJobs { jobs, result_problems })
}

async fn ended(client: &mut Client, mut view: JobView) -> ClientResult<JobView> {
    while !view.state.is_terminal() {
        view = changed(client, &view, WAIT_SPAN).await?;
    }
    Ok(view)
}

pub async fn current(client: &mut Client, id: JobId) -> ClientResult<JobView> {
    let request = JobWait { job: id, state: None, wait: Millis::ZERO, epoch: Epoch(0) };
    poll_until_answered(client, rpc::JobWait, &request, Millis::ZERO).await
}

/// Returns the job once its state or epoch differs from `known`, or after `wait`.
pub async fn changed(client: &mut Client, known: &JobView, wait: Millis) -> ClientResult<JobView> {
    let request = JobWait { job: known.id, state: Some(known.state), wait, epoch: known.epoch };
    poll_until_answered(client, rpc::JobWait, &request, wait).await
}
