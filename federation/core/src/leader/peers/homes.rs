//! A peer in its role as a home: this site sends it reports and receives its orders.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::address;
use federation_state::command::Command;
use federation_state::state::{Lease, Peer, State};
use specs::id::{Epoch, HeartbeatSeq, JobId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::DesiredState;
use specs::wire::peer::{Demand, GuestPhase, PROOFS_SHOWN_MAX, PeerOrders, PeerReport, ProofKey};

use super::apply_orders::{self, SentReport};
use crate::leader::metering::exchange::settlement;

/// Most reports to one home that are remembered while their answers are pending.
const PENDING_MAX: usize = 32;

/// What this leader, as a host, knows of one home.
#[derive(Debug, Clone, Default)]
pub(super) struct TrackedHome {
    /// The reports that are not answered yet.
    pending: BTreeMap<HeartbeatSeq, SentReport>,
    /// The latest question that was answered.
    answered: HeartbeatSeq,
    /// When the last answer arrived.
    answered_at: Option<Instant>,
    confirmed: BTreeMap<(JobId, Epoch), LoanConfirmation>,
    demand: Vec<Demand>,
    /// The proofs to send with the next report. Invariant: at most [`PROOFS_SHOWN_MAX`].
    requested_proofs: Vec<ProofKey>,
}

specs::collections!(TrackedHome: pending, confirmed);

/// The home's last confirmation of a loan.
#[derive(Debug, Clone, Copy)]
struct LoanConfirmation {
    /// When the report was sent whose answer confirmed the loan.
    asked_at: Instant,
    term: Millis,
}

/// The result of handling a home's orders.
pub(crate) struct HandledOrders {
    pub commands: Vec<Command>,
    pub demand_changed: bool,
}

impl TrackedHome {
    pub(super) fn record_sent(&mut self, now: Instant, report: &PeerReport) {
        let ended = report.guests.iter().filter(|guest| guest.phase == GuestPhase::Ended);
        let ended = ended.map(|guest| (guest.job, guest.epoch)).collect();
        let sent = SentReport { at: now, revision: report.revision, ended };
        self.pending.insert(report.question, sent);
        while self.pending.len() > PENDING_MAX {
            self.pending.pop_first();
        }
    }

    /// None if the orders answer no pending report.
    pub(super) fn handle_orders(
        &mut self,
        now: Instant,
        at: Timestamp,
        state: &State,
        peer: &Peer,
        orders: &PeerOrders,
    ) -> Option<HandledOrders> {
        let sent = self.pending.remove(&orders.question)?;
        self.answered = self.answered.max(orders.question);
        self.answered_at = Some(now);
        let moved = address::news(state, peer, orders.revision, &orders.addresses);
        let mut commands = Vec::from_iter(moved);
        commands.extend(settlement(at, state, orders));
        if orders.hold || orders.revision < peer.obeyed {
            return Some(HandledOrders { commands, demand_changed: false });
        }
        let demand_changed = self.demand != orders.demand;
        if demand_changed {
            self.demand.clone_from(&orders.demand);
        }
        self.requested_proofs.clone_from(&orders.show);
        self.requested_proofs.truncate(PROOFS_SHOWN_MAX);
        for loan in orders.loans.iter().filter(|loan| loan.want == DesiredState::Run) {
            let confirmed = LoanConfirmation { asked_at: sent.at, term: orders.loan_term };
            self.confirmed.insert((loan.job, loan.epoch), confirmed);
        }
        let listed: BTreeSet<_> = orders.loans.iter().map(|loan| (loan.job, loan.epoch)).collect();
        self.confirmed.retain(|key, _| listed.contains(key));
        let command = apply_orders::command(state, orders, &sent, at);
        commands.extend(command.map(Command::ApplyPeerOrders));
        Some(HandledOrders { commands, demand_changed })
    }

    /// The time until the loan of a guest's lease expires. None if the home has not confirmed it to
    /// this leader.
    pub(super) fn loan_remaining(&self, now: Instant, lease: &Lease) -> Option<Millis> {
        let confirmed = self.confirmed.get(&(lease.job, lease.epoch))?;
        Some(confirmed.term.minus(now.since(confirmed.asked_at)))
    }

    pub(super) fn answered(&self) -> HeartbeatSeq {
        self.answered
    }

    pub(super) fn answered_at(&self) -> Option<Instant> {
        self.answered_at
    }

    pub(super) fn demand(&self) -> &[Demand] {
        &self.demand
    }

    pub(super) fn awaits_proofs(&self) -> bool {
        !self.requested_proofs.is_empty()
    }

    pub(super) fn take_requested_proofs(&mut self) -> Vec<ProofKey> {
        core::mem::take(&mut self.requested_proofs)
    }
}
