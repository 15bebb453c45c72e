//! What an agent of a large site leaves out of its reports on GPUs, or reports later.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::gpu::{BurnInEnd, GpuReport, GpuState};
use specs::id::{GpuIndex, Revision};
use specs::unit::Millis;
use specs::wire::agent::NodeOrders;

/// Follows from the orders. The default leaves out nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReportFilter {
    is_large_site: bool,
    known_results: BTreeSet<Revision>,
    permitted: Vec<GpuIndex>,
}

impl ReportFilter {
    pub(crate) fn follow(&mut self, orders: &NodeOrders) {
        self.is_large_site = orders.spread > Millis::ZERO;
        self.permitted = orders.permits.iter().map(|permit| permit.index).collect();
        if !orders.defers_results {
            self.known_results.clear();
        }
        self.known_results.extend(&orders.known_results);
    }

    /// Removes the result of a passed burn-in that orders have listed as known. Results are two
    /// thirds of a report.
    pub(crate) fn apply(&self, gpu: &GpuReport) -> GpuReport {
        let mut gpu = gpu.clone();
        // The leader reads the result to end a permit, to order due burn-ins, and to complete a history.
        if self.permitted.contains(&gpu.health.index) || gpu.due.is_some() || gpu.earlier.is_some()
        {
            return gpu;
        }
        gpu.last.take_if(|last| {
            last.end == BurnInEnd::Passed && self.known_results.contains(&last.number)
        });
        gpu
    }

    /// True if the only change is that unproven GPUs have begun burn-ins that the site has permitted.
    pub(crate) fn may_defer(&self, before: &[GpuReport], after: &[GpuReport]) -> bool {
        if !self.is_large_site || before.len() != after.len() {
            return false;
        }
        before.iter().zip(after).all(|(before, after)| {
            is_same_report(before, after) || self.is_permitted_start(before, after)
        })
    }

    fn is_permitted_start(&self, before: &GpuReport, after: &GpuReport) -> bool {
        self.permitted.contains(&after.health.index)
            && before.health.state == GpuState::Discovered
            && after.health.state == GpuState::BurningIn
            && before.last == after.last
            && before.earlier == after.earlier
    }
}

/// True if the reports are equal, apart from the age of the proof.
pub(crate) fn is_same_report(report: &GpuReport, sent: &GpuReport) -> bool {
    let GpuReport { health, proof, due, last, passed, earlier } = report;
    *health == sent.health
        && *proof == sent.proof
        && *due == sent.due
        && *last == sent.last
        && passed.map(|it| (it.tier, it.at)) == sent.passed.map(|it| (it.tier, it.at))
        && *earlier == sent.earlier
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use specs::gpu::{BurnInResult, BurnInTier, EarlierResults, GpuHealth};
    use specs::unit::Timestamp;

    use super::*;

    fn report(state: GpuState, end: BurnInEnd) -> GpuReport {
        let last = BurnInResult {
            number: Revision(7),
            tier: BurnInTier::T2,
            end,
            why: String::new(),
            ended_at: Timestamp(0),
            took: Millis(1),
            numbers: [].into(),
            make: None,
            capped: false,
            digests: None,
        };
        let health = GpuHealth::new(GpuIndex(0), state, "");
        GpuReport {
            health,
            proof: None,
            due: None,
            last: Some(last.into()),
            passed: None,
            earlier: None,
        }
    }

    fn filter(known: u64, permitted: u16) -> ReportFilter {
        ReportFilter {
            is_large_site: true,
            known_results: [Revision(known)].into(),
            permitted: vec![GpuIndex(permitted)],
        }
    }

    #[test]
    fn result_is_omitted_only_if_the_leader_has_it_and_does_not_need_it() {
        let passed = report(GpuState::Healthy, BurnInEnd::Passed);
        assert_eq!(filter(7, 1).apply(&passed), GpuReport { last: None, ..passed.clone() });
        for filter in [ReportFilter::default(), filter(6, 1), filter(7, 0)] {
            assert_eq!(filter.apply(&passed), passed);
        }
        let needed = [
            report(GpuState::Quarantined, BurnInEnd::Fault),
            GpuReport { due: Some(BurnInTier::T2), ..passed.clone() },
            GpuReport { earlier: Some(EarlierResults::default()), ..passed },
        ];
        for gpu in needed {
            assert_eq!(filter(7, 1).apply(&gpu), gpu);
        }
    }

    #[test]
    fn only_the_start_of_a_permitted_burn_in_is_deferred() {
        let [discovered, burning, healthy] =
            [GpuState::Discovered, GpuState::BurningIn, GpuState::Healthy]
                .map(|state| [report(state, BurnInEnd::Passed)]);
        assert!(filter(7, 0).may_defer(&discovered, &burning));
        assert!(!filter(7, 1).may_defer(&discovered, &burning));
        assert!(!filter(7, 0).may_defer(&healthy, &burning));
        assert!(!filter(7, 0).may_defer(&burning, &healthy));
        let small_site = ReportFilter { is_large_site: false, ..filter(7, 0) };
        assert!(!small_site.may_defer(&discovered, &burning));
    }
}
