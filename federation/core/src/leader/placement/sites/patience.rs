//! How long a job waits before it may go to a host (`specs/decisions/placement.md`).
//!
//! A job goes to a host once its wait has cost as much as that host would add. This needs no
//! forecast of when a cheaper site has room, and it costs at most twice as much as the best choice
//! in hindsight. The cheaper site is the job's home, or else the cheapest host.

use federation_state::rules::setup;
use federation_state::state::{Job, State};
use specs::job::JobSpec;
use specs::signals::Weights;
use specs::unit::{MicroEuro, Millis, Timestamp};

use super::{SiteCandidate, attained, cost};
use crate::leader::placement::spill::work_patience;

/// The terms of one job's wait that are the same for all hosts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Patience {
    /// The shortest wait.
    pub least: Millis,
    most: Millis,
    /// The cost of an hour of waiting.
    wait_rate: MicroEuro,
    /// The wait that the job's earlier work adds at its home.
    for_work: Millis,
    /// The time from the job's submission to its deadline.
    deadline: Option<Millis>,
    avoids_home: bool,
}

impl Patience {
    pub(super) fn of(
        state: &State,
        weights: &Weights,
        job: &Job,
        spec: &JobSpec,
        at: Timestamp,
    ) -> Self {
        Self {
            least: state.terms().spill_after,
            most: weights.patience_max,
            wait_rate: weights.wait,
            for_work: work_patience(weights, attained(job, spec)),
            deadline: job.due().map(|due| due.since(job.submitted_at)),
            avoids_home: setup::avoids_home(state, job, spec, at),
        }
    }

    /// The cost per GPU of a run at the host, if it had room.
    pub(crate) fn cost_at(&self, host: &SiteCandidate) -> MicroEuro {
        cost::over(host.rate, host.run).plus(cost::over(self.wait_rate, host.transfer))
    }

    /// The wait of a job that its home could run.
    pub(crate) fn at_home(&self, host: &SiteCandidate) -> Millis {
        if self.avoids_home {
            return self.least;
        }
        let extra = self.cost_at(host).minus(cost::over(host.home_rate, host.run));
        self.limited(host, cost::until(self.wait_rate, extra).plus(self.for_work))
    }

    /// The wait of a job that only hosts could run.
    pub(crate) fn for_cheapest(&self, host: &SiteCandidate, cheapest: &SiteCandidate) -> Millis {
        let extra = self.cost_at(host).minus(self.cost_at(cheapest));
        self.limited(host, cost::until(self.wait_rate, extra))
    }

    /// A job that would miss its deadline does not wait for a better price.
    fn limited(&self, host: &SiteCandidate, wait: Millis) -> Millis {
        let taken = host.run.plus(host.wait).plus(host.transfer);
        let slack = self.deadline.map_or(wait, |deadline| deadline.minus(taken));
        wait.min(slack).min(self.most).max(self.least)
    }
}
