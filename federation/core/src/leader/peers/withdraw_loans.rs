//! As a home: loans that were drawn while their host was being cut off. It cannot know them, so their
//! jobs need not wait until they have run out.
//!
//! # Invariants
//! * An answer names all loans to its asker, so that one which was drawn in this reign and is in no
//!   answer of this reign is in none at all.
//! * A suspected peer is told of no loans: none can become known between the suspicion that a command
//!   names and the command.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::{Epoch, JobId, Revision, SiteId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use crate::command::{Assignment, AssignmentPlace, AttemptKey, WithdrawLoans};
use crate::state::{JobPhase, Peer, State};

/// Loans that this leader drew and has not named yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnnamedLoans {
    /// And at which peer.
    drawn: BTreeMap<(JobId, Epoch), SiteId>,
    /// The latest state from which each peer was answered.
    answered: BTreeMap<SiteId, Revision>,
}

impl UnnamedLoans {
    /// A plan proposes them. One made from an older state than a peer was answered from may repeat what
    /// the answer named.
    pub(crate) fn draw(&mut self, base: Revision, assignments: &[Assignment]) {
        for it in assignments {
            if let AssignmentPlace::There(loan) = &it.place
                && self.answered.get(&loan.peer).is_none_or(|answered| *answered <= base)
            {
                self.drawn.insert((it.job, Epoch(it.after.0 + 1)), loan.peer.clone());
            }
        }
    }

    /// An answer names them, whether it arrives or not.
    pub(crate) fn name(&mut self, state: &State, host: &SiteId) {
        let answered = self.answered.entry(host.clone()).or_default();
        *answered = state.revision.max(*answered);
        let is_to_come = |job: &JobId, epoch: &Epoch| {
            state.jobs.get(job).is_some_and(|job| !job.has_ended() && job.epoch < *epoch)
        };
        self.drawn.retain(|(job, epoch), site| site != host || is_to_come(job, epoch));
    }

    /// Loans to take back from a suspected peer.
    pub(crate) fn withdrawn(
        &self,
        state: &State,
        peer: &Peer,
        at: Timestamp,
    ) -> Option<WithdrawLoans> {
        let suspicion = peer.suspicion.filter(|_| state.version >= ClusterVersion::ENDINGS)?;
        let is_there = |job: &JobId, epoch: &Epoch| match state.jobs.get(job) {
            Some(job) if job.epoch == *epoch => match &job.phase {
                JobPhase::Loaned(loan) => loan.peer == peer.site,
                JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Ended(_) => false,
            },
            Some(_) | None => false,
        };
        let drawn = self.drawn.iter().filter(|(_, site)| **site == peer.site);
        let loans: Vec<AttemptKey> = drawn
            .filter(|((job, epoch), _)| is_there(job, epoch))
            .map(|((job, epoch), _)| AttemptKey { job: *job, epoch: *epoch })
            .collect();
        let peer = peer.site.clone();
        (!loans.is_empty()).then_some(WithdrawLoans { peer, suspicion, loans, at })
    }
}
