//! The usage in the reports of hosts and the orders of homes. The shell adds and verifies the
//! signatures.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{AnswerBatch, Command, RecordTariff, SettleBatch};
use federation_state::rules::metering::{batches, closes, gaps, tariffs};
use federation_state::state::State;
use federation_state::state::metering::{LoanKey, Tariff};
use specs::id::{Epoch, JobId, Revision, SiteId};
use specs::signals::PRICES_MAX;
use specs::unit::{Instant, Millis, Timestamp};
use specs::usage::{
    BatchReceipt, BilledAttempt, ClosingReport, Consumption, GpuLoad, GuestUsage, HostUsage,
};
use specs::version::ClusterVersion;
use specs::wire::peer::{GuestPhase, PeerOrders, PeerReport};

use super::readings::{LOAD_REACH, LatestReadings};
use crate::leader::clock::LeaderClock;

/// How often a host reports the power and utilization of running guests.
const RUNNING_INTERVAL: Millis = Millis(10_000);

/// The exchange with one peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct UsageExchange {
    /// As a host: when the running guests are next reported.
    running_due: Instant,
    /// As a home: the host's last figures for running guests.
    running: BTreeMap<JobId, GuestUsage>,
    /// As a home: when they arrived.
    running_at: Timestamp,
    /// As a home: the revision at the host's first report to this leader.
    first_revision: Option<Revision>,
    /// As a home: when the host last reported each unbilled guest as running.
    seen_running: BTreeMap<(JobId, Epoch), Timestamp>,
    /// From the peer's last report.
    closing: Option<Box<ClosingReport>>,
}

specs::collections!(UsageExchange: running, seen_running);

impl UsageExchange {
    /// As a host.
    pub(crate) fn report(
        &mut self,
        clock: LeaderClock,
        state: &State,
        readings: &LatestReadings,
        home: &SiteId,
    ) -> Option<HostUsage> {
        if state.version < ClusterVersion::USAGE {
            return None;
        }
        let mut running = Vec::new();
        if clock.now >= self.running_due {
            self.running_due = clock.now.after(RUNNING_INTERVAL);
            for lease in state.guest_leases_of(home) {
                let Some(meter) = state.meters.get(&lease.id).filter(|it| it.is_signed) else {
                    continue;
                };
                let meter = readings.current(clock, state, lease.id, meter);
                let days = meter.days.iter().map(|day| day.consumption);
                running.push(GuestUsage {
                    job: lease.job,
                    epoch: lease.epoch,
                    consumption: days.fold(Consumption::default(), Consumption::plus),
                    efficiency: meter.efficiency(),
                    load: readings.load(clock.now, state, lease.id),
                });
            }
        }
        let batch = batches::current_batch(state, home);
        Some(HostUsage {
            gpu_watts: tariffs::own_gpu_watts(state),
            batch,
            running,
            serves_batches: true,
            closing: closes::report(state, home, self.closing.as_deref(), clock.at).map(Box::new),
        })
    }

    /// As a home: returns the commands to commit before the report is answered.
    pub(crate) fn handle_report(
        &mut self,
        at: Timestamp,
        state: &State,
        report: &PeerReport,
    ) -> Vec<Command> {
        if state.version < ClusterVersion::USAGE {
            return Vec::new();
        }
        let reign = *self.first_revision.get_or_insert(state.revision);
        let mut commands = Vec::from_iter(tariff_change(at, state, report));
        let Some(usage) = &report.usage else { return commands };
        if !usage.running.is_empty() || report.guests.is_empty() {
            self.running = usage.running.iter().map(|it| (it.job, *it)).collect();
            self.running_at = at;
            self.seen_running.retain(|&(job, epoch), _| {
                state.unbilled.contains(&LoanKey { host: report.host.clone(), job, epoch })
            });
        }
        let running = report.guests.iter().filter(|guest| guest.phase == GuestPhase::Running);
        self.seen_running.extend(running.map(|guest| ((guest.job, guest.epoch), at)));
        self.closing.clone_from(&usage.closing);
        let mut closed_until = closes::closed_until(state, &report.host);
        if let Some(closing) = &usage.closing {
            // The host may have a close that this site has yet to receive.
            closed_until = closed_until.max(closing.closed_until);
            let close = closes::command_for(state, &report.host, closing, at);
            commands.extend(close.map(Command::CloseMonths));
        }
        if usage.serves_batches && gaps::awaits_loans(state, &report.host) {
            return commands;
        }
        if let Some(batch) =
            usage.batch.as_ref().filter(|it| batches::is_new(state, &report.host, it))
        {
            let mut batch = batch.clone();
            batch.receipt.disputes = batches::disputes(state, &batch, at, reign);
            for (position, record) in (0..).zip(&batch.records) {
                if record.period.start < closed_until {
                    batch.receipt.disputes.insert(position, "its month is closed".into());
                }
            }
            commands.push(Command::AnswerBatch(AnswerBatch {
                host: report.host.clone(),
                batch,
                at,
            }));
        }
        commands
    }

    pub(crate) fn awaits_departure_close(&self, state: &State, peer: &SiteId) -> bool {
        closes::awaits_departure_close(state, peer, self.closing.as_deref())
    }

    pub(crate) fn seen_running(&self, attempt: &BilledAttempt) -> Option<Timestamp> {
        self.seen_running.get(&(attempt.job, attempt.epoch)).copied()
    }

    pub(crate) fn load(&self, at: Timestamp, attempt: &BilledAttempt) -> Option<GpuLoad> {
        self.running(attempt)?.load.filter(|_| at.since(self.running_at) <= LOAD_REACH)
    }

    pub(crate) fn running(&self, attempt: &BilledAttempt) -> Option<&GuestUsage> {
        self.running.get(&attempt.job).filter(|it| it.epoch == attempt.epoch)
    }
}

fn tariff_change(at: Timestamp, state: &State, report: &PeerReport) -> Option<Command> {
    let mut costs = report.signals.clone().unwrap_or_default();
    costs.prices.truncate(PRICES_MAX);
    let gpu_watts = report.usage.as_ref().map(|usage| usage.gpu_watts);
    if state.tariffs.get(&report.host).unwrap_or(&Tariff::default()).is_current(&costs, gpu_watts) {
        return None;
    }
    Some(Command::RecordTariff(RecordTariff { host: report.host.clone(), costs, gpu_watts, at }))
}

/// As a home: the committed answer to the report's batch.
pub(crate) fn receipt_for(state: &State, report: &PeerReport) -> Option<BatchReceipt> {
    let number = report.usage.as_ref()?.batch.as_ref()?.receipt.number;
    batches::last_receipt(state, &report.host).filter(|it| it.number == number).cloned()
}

/// As a host: the command for the answer to the current batch.
pub(crate) fn settlement(at: Timestamp, state: &State, orders: &PeerOrders) -> Option<Command> {
    let (first, _) = batches::outbox_for(state, &orders.home).next()?;
    let receipt = orders.receipt.clone().filter(|it| it.number == first.number)?;
    Some(Command::SettleBatch(SettleBatch { home: orders.home.clone(), receipt, at }))
}
