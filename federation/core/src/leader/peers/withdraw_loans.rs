//! As a home: withdraws the loans that were drawn while their host was becoming unreachable. The
//! host cannot know them, so their jobs need not wait until they expire.
//!
//! # Invariants
//! * An answer lists all loans to its host. So a loan that was drawn in this reign, and is in no
//!   answer of this reign, is in no answer at all.
//! * Answers to a suspected host list no loans. So no loan can reach the host between the suspicion
//!   that a command names and the command.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{Assignment, AssignmentPlace, AttemptKey, WithdrawLoans};
use federation_state::state::{JobPhase, Peer, State};
use specs::id::{Epoch, JobId, Revision, SiteId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

/// The loans that this leader drew and has not listed in any answer.
#[derive(Debug, Clone, Default)]
pub(super) struct UnsentLoans {
    /// The host of each loan.
    drawn: BTreeMap<(JobId, Epoch), SiteId>,
    /// The latest revision from which each host was answered.
    answered: BTreeMap<SiteId, Revision>,
}

specs::collections!(UnsentLoans: drawn, answered);

impl UnsentLoans {
    /// Records the loans of a plan. A plan from an older state than the host's last answer may
    /// repeat a loan of that answer, so its loans to that host are skipped.
    pub(super) fn record(&mut self, base: Revision, assignments: &[Assignment]) {
        for assignment in assignments {
            if let AssignmentPlace::There(loan) = &assignment.place
                && self.answered.get(&loan.peer).is_none_or(|answered| *answered <= base)
            {
                let epoch = Epoch(assignment.after.0 + 1);
                self.drawn.insert((assignment.job, epoch), loan.peer.clone());
            }
        }
    }

    /// Records that the host was answered from this state, whether or not the answer arrives.
    pub(super) fn mark_sent(&mut self, state: &State, host: &SiteId) {
        let answered = self.answered.entry(host.clone()).or_default();
        *answered = state.revision.max(*answered);
        self.drawn.retain(|&(job, epoch), site| site != host || is_uncommitted(state, job, epoch));
    }

    pub(super) fn forget_former_hosts(&mut self, state: &State) {
        self.drawn.retain(|_, host| state.peers.contains(host));
        self.answered.retain(|host, _| state.peers.contains(host));
    }

    /// The loans to withdraw from a suspected host.
    pub(super) fn withdraw(
        &self,
        state: &State,
        peer: &Peer,
        at: Timestamp,
    ) -> Option<WithdrawLoans> {
        let suspicion = peer.suspicion.filter(|_| state.version >= ClusterVersion::ENDINGS)?;
        let mut loans = Vec::new();
        for (&(job, epoch), host) in &self.drawn {
            if *host == peer.site && is_loaned_to(state, job, epoch, host) {
                loans.push(AttemptKey { job, epoch });
            }
        }
        let peer = peer.site.clone();
        (!loans.is_empty()).then_some(WithdrawLoans { peer, suspicion, loans, at })
    }
}

/// True if the job may still begin that epoch.
fn is_uncommitted(state: &State, job: JobId, epoch: Epoch) -> bool {
    state.jobs.get(&job).is_some_and(|job| !job.has_ended() && job.epoch < epoch)
}

fn is_loaned_to(state: &State, job: JobId, epoch: Epoch, host: &SiteId) -> bool {
    let Some(job) = state.jobs.get(&job).filter(|job| job.epoch == epoch) else { return false };
    matches!(&job.phase, JobPhase::Loaned(loan) if loan.peer == *host)
}
