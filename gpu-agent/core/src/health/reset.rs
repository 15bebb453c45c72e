//! Escalates resets for a GPU that the driver cannot reach: a GPU reset, then a restart of the
//! machine, then a power cycle. Each level is tried twice within a week before the next.

use alloc::vec::Vec;
use core::fmt;

use specs::unit::Millis;

use super::{Moment, span};

/// Most tries of one level within [`TRIES_SPAN`].
const TRIES_MAX: usize = 2;
const TRIES_SPAN: Millis = Millis(7 * super::DAY);

/// The scope of a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResetLevel {
    Gpu,
    Machine,
    Power,
}

impl ResetLevel {
    /// All levels, the least disruptive first.
    pub const ALL: [Self; 3] = [Self::Gpu, Self::Machine, Self::Power];

    /// Its name, for commands and files.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Gpu => "gpu",
            Self::Machine => "machine",
            Self::Power => "power",
        }
    }

    /// The operator's action.
    pub(super) const fn advice(self) -> &'static str {
        match self {
            Self::Gpu => "reset the GPU",
            Self::Machine => "restart the machine",
            Self::Power => "power-cycle the machine",
        }
    }
}

impl fmt::Display for ResetLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The action that the management library recommends to bring a GPU back (nvml.h,
/// `nvmlDeviceGpuRecoveryAction_t`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    None,
    GpuReset,
    NodeReboot,
    DrainPeers,
    DrainAndReset,
}

impl Recovery {
    /// Converts the library's number.
    #[must_use]
    pub const fn of(number: u64) -> Option<Self> {
        Some(match number {
            0 => Self::None,
            1 => Self::GpuReset,
            2 => Self::NodeReboot,
            3 => Self::DrainPeers,
            4 => Self::DrainAndReset,
            _ => return None,
        })
    }
}

/// The recent resets of one GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ResetEscalation {
    pub(super) tries: Vec<(ResetLevel, Moment)>,
}

impl ResetEscalation {
    /// The lowest level, from `needed` upwards, that has a try left.
    pub(super) fn next_level(&self, now: Moment, needed: ResetLevel) -> Option<ResetLevel> {
        ResetLevel::ALL.into_iter().filter(|level| *level >= needed).find(|level| {
            let recent = self.tries.iter().filter(|(_, at)| now - at < span(TRIES_SPAN));
            recent.filter(|(tried, _)| tried == level).count() < TRIES_MAX
        })
    }

    pub(super) fn record(&mut self, now: Moment, level: ResetLevel) {
        self.tries.retain(|(_, at)| now - at < span(TRIES_SPAN));
        self.tries.push((level, now));
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::string::String;

    use specs::codec::Blob;
    use specs::gpu::{BurnInTier, GpuState, SignedProof};
    use specs::id::GpuIndex;
    use specs::unit::Instant;

    use super::super::{BurnIn, DAY, Evidence, Health, KeptHealth, MINUTE, Policy, Reset};
    use super::*;

    const GPU: GpuIndex = GpuIndex(0);
    const OTHER: GpuIndex = GpuIndex(1);

    /// A node with two GPUs.
    struct Node {
        health: Health,
        now: Instant,
    }

    impl Node {
        fn new(policy: Policy, kept: Option<KeptHealth>) -> Self {
            let now = Instant(1_000);
            let health = Health::new(now, [(GPU, kept), (OTHER, None)]).with(policy);
            let mut it = Self { health, now };
            it.busy(&[]);
            it
        }

        fn healthy(policy: Policy) -> Self {
            let mut it = Self::new(policy, None);
            while let Some(burn_in) = it.health.poll_burn_in(it.now) {
                it.pass(burn_in);
            }
            it
        }

        fn busy(&mut self, busy: &[GpuIndex]) {
            let none = BTreeSet::new();
            let busy = busy.iter().copied().collect();
            self.health.handle_orders(true, &none, &none, busy);
            self.health.handle_timeout(self.now);
        }

        fn wait(&mut self, span: Millis) {
            self.now = self.now.after(span);
            self.health.handle_timeout(self.now);
        }

        fn learn(&mut self, gpu: GpuIndex, evidence: Evidence) {
            self.health.handle_evidence(self.now, gpu, evidence);
        }

        fn pass(&mut self, it: BurnIn) {
            let blob = Blob::default;
            let proof = SignedProof { body: blob(), signature: blob(), certificate: blob().into() };
            self.learn(it.gpu, Evidence::Passed { tier: it.tier, proof, warning: String::new() });
        }

        fn begin(&mut self) -> Option<BurnIn> {
            self.health.poll_burn_in(self.now)
        }

        fn reset(&mut self) -> Option<ResetLevel> {
            let Reset { gpu, rung } = self.health.poll_reset(self.now)?;
            assert_eq!(gpu, GPU);
            Some(rung)
        }

        fn state(&self) -> GpuState {
            self.health.reports()[0].health.state
        }

        fn why(&self) -> String {
            self.health.reports()[0].health.why.clone()
        }
    }

    const RESETS: Policy = Policy { soaks: true, idle_after: Millis(5 * MINUTE), resets: true };
    const NO_RESETS: Policy = Policy { resets: false, ..RESETS };

    #[test]
    fn an_event_that_needs_a_reset_leads_to_a_reset_and_a_soak() {
        let mut node = Node::healthy(RESETS);
        node.busy(&[GPU]);
        node.learn(GPU, Evidence::event(95));
        assert_eq!((node.state(), node.reset()), (GpuState::Quarantined, None), "it is in use");
        node.busy(&[]);
        assert_eq!(node.reset(), Some(ResetLevel::Gpu));
        assert_eq!((node.state(), node.reset()), (GpuState::Resetting, None), "once");
        node.health.handle_reset(GPU, Ok(()));
        assert_eq!(node.state(), GpuState::Discovered);
        let burn_in = node.begin().unwrap();
        assert_eq!((burn_in.gpu, burn_in.tier), (GPU, BurnInTier::T3));
        node.pass(burn_in);
        assert_eq!(node.state(), GpuState::Healthy);
    }

    #[test]
    fn errors_during_a_reset_start_no_other_reset() {
        let mut node = Node::healthy(RESETS);
        node.learn(GPU, Evidence::event(79));
        assert_eq!(node.reset(), Some(ResetLevel::Machine));
        let lost = Evidence::Fault("the GPU has fallen off the bus".into());
        let asks = Evidence::Recovery(Recovery::NodeReboot);
        for trigger in [lost, asks, Evidence::event(79)]
            .into_iter()
            .chain(core::iter::repeat_n(Evidence::Silent, 4))
        {
            node.learn(GPU, trigger);
            assert_eq!((node.state(), node.reset()), (GpuState::Resetting, None));
        }
        node.health.handle_reset(GPU, Ok(()));
        assert_eq!(node.state(), GpuState::Discovered);
    }

    #[test]
    fn a_passed_burn_in_does_not_clear_a_recommended_reset() {
        let mut node = Node::healthy(NO_RESETS);
        for _ in 0..100 {
            node.learn(GPU, Evidence::Recovery(Recovery::DrainAndReset));
            assert_eq!(node.state(), GpuState::Suspect);
            node.wait(Millis(MINUTE));
            while let Some(burn_in) = node.begin() {
                node.pass(burn_in);
            }
        }
        assert!(node.why().contains("reset the GPU"), "{}", node.why());
    }

    #[test]
    fn resets_escalate_after_two_failures_until_no_level_is_left() {
        let mut node = Node::healthy(RESETS);
        node.learn(GPU, Evidence::event(119));
        let mut rungs = Vec::new();
        while let Some(rung) = node.reset() {
            rungs.push(rung);
            node.health.handle_reset(GPU, Err("no".into()));
            assert_eq!(node.state(), GpuState::Quarantined);
        }
        use ResetLevel::{Gpu, Machine, Power};
        assert_eq!(rungs, [Gpu, Gpu, Machine, Machine, Power, Power]);
        assert!(node.why().contains("no reset helped"), "{}", node.why());
        let mut later = Node::healthy(RESETS);
        later.learn(GPU, Evidence::event(119));
        for _ in 0..2 {
            assert_eq!(later.reset(), Some(Gpu));
            later.health.handle_reset(GPU, Err("no".into()));
        }
        later.wait(Millis(7 * DAY));
        assert_eq!(later.reset(), Some(Gpu), "a week later");
    }

    #[test]
    fn the_machine_is_restarted_only_when_all_gpus_are_unused() {
        let mut node = Node::healthy(RESETS);
        node.busy(&[OTHER]);
        node.learn(GPU, Evidence::event(79));
        assert_eq!((node.state(), node.reset()), (GpuState::Quarantined, None));
        node.busy(&[]);
        assert_eq!(node.reset(), Some(ResetLevel::Machine));
    }

    #[test]
    fn the_recommendation_of_the_driver_is_followed() {
        let mut node = Node::healthy(RESETS);
        node.learn(GPU, Evidence::Recovery(Recovery::None));
        assert_eq!(node.state(), GpuState::Healthy);
        node.learn(GPU, Evidence::event(95));
        node.learn(GPU, Evidence::Recovery(Recovery::NodeReboot));
        assert_eq!(node.reset(), Some(ResetLevel::Machine));
        assert_eq!(Recovery::of(4), Some(Recovery::DrainAndReset));
        assert_eq!(
            (Recovery::of(5), Recovery::of(9)),
            (None, None),
            "of other machines, and new ones"
        );
    }

    #[test]
    fn a_remap_waits_for_the_job_and_then_the_gpu_is_reset() {
        for sign in [Evidence::event(156), Evidence::RemapPending] {
            let mut node = Node::healthy(RESETS);
            node.busy(&[GPU]);
            node.learn(GPU, sign);
            assert_eq!((node.state(), node.reset(), node.begin()), (GpuState::Suspect, None, None));
            node.busy(&[]);
            assert_eq!(node.reset(), Some(ResetLevel::Gpu));
        }
    }

    #[test]
    fn without_a_reset_command_the_reason_advises_the_operator() {
        let mut node = Node::healthy(NO_RESETS);
        node.learn(GPU, Evidence::event(95));
        assert_eq!(node.reset(), None);
        assert!(node.why().contains("Xid 95; reset the GPU"), "{}", node.why());
        let mut node = Node::healthy(NO_RESETS);
        node.learn(GPU, Evidence::Fault("bit 3".into()));
        assert_eq!((node.why().as_str(), node.reset()), ("bit 3", None));
    }

    #[test]
    fn a_fault_that_a_burn_in_found_is_not_reset_away() {
        let mut node = Node::healthy(RESETS);
        node.learn(GPU, Evidence::Fault("bit 3".into()));
        assert_eq!((node.state(), node.reset()), (GpuState::Quarantined, None));
    }

    #[test]
    fn reset_history_survives_a_restart_of_the_agent() {
        let kept = |node: &Node| node.health.kept(node.now).into_iter().next().unwrap();
        let mut node = Node::healthy(RESETS);
        node.learn(GPU, Evidence::event(95));
        assert_eq!(node.reset(), Some(ResetLevel::Gpu));
        let mut next = Node::new(RESETS, Some(kept(&node)));
        assert_eq!((next.state(), next.reset()), (GpuState::Quarantined, Some(ResetLevel::Gpu)));
        let mut third = Node::new(RESETS, Some(kept(&next)));
        assert_eq!(third.reset(), Some(ResetLevel::Machine), "two tries were made");
        let mut restarted = kept(&third);
        restarted.history.is_restarted = true;
        assert_eq!(Node::new(RESETS, Some(restarted)).state(), GpuState::Discovered);
    }

    #[test]
    fn quarantines_of_several_incarnations_add_up_to_a_replacement() {
        let mut kept = None;
        for expected in [GpuState::Quarantined, GpuState::Quarantined, GpuState::Rma] {
            let mut node = Node::new(RESETS, kept.take());
            let released = BTreeSet::from([GPU]);
            node.health.handle_orders(true, &BTreeSet::new(), &released, BTreeSet::new());
            node.learn(GPU, Evidence::Fault("bit 3".into()));
            assert_eq!(node.state(), expected);
            kept = node.health.kept(node.now).into_iter().next();
        }
    }

    #[test]
    fn the_first_proof_ever_is_a_soak_and_the_next_is_not() {
        let mut node = Node::new(RESETS, None);
        let first = node.begin().unwrap();
        assert_eq!(first.tier, BurnInTier::T3);
        node.pass(first);
        let other = node.begin().unwrap();
        node.pass(other);
        node.wait(super::super::PROOF_SPAN);
        assert_eq!(node.begin().unwrap().tier, BurnInTier::T2);
        let plain = Policy { soaks: false, ..RESETS };
        assert_eq!(Node::new(plain, None).begin().unwrap().tier, BurnInTier::T2);
    }

    #[test]
    fn idle_checks_rotate_and_use_a_hundredth_of_the_time() {
        let mut node = Node::healthy(RESETS);
        assert_eq!(node.begin(), None, "not idle for long");
        node.wait(Millis(5 * MINUTE));
        let mut used = 0;
        let mut turns = BTreeSet::new();
        let begun = node.now;
        while node.now.since(begun) < Millis(60 * MINUTE) {
            let Some(slice) = node.begin() else {
                node.wait(Millis(500));
                continue;
            };
            assert_eq!(slice.tier, BurnInTier::T4);
            assert_eq!(node.begin(), None, "one at a time");
            turns.insert(slice.turn);
            node.wait(Millis(2_000));
            used += 2_000;
            node.pass(slice);
        }
        assert!((30_000..=36_000 * 2).contains(&used), "{used}");
        assert!(turns.len() >= 6, "{turns:?}");
        assert_eq!(node.state(), GpuState::Healthy);
    }

    #[test]
    fn an_idle_check_yields_to_a_job_and_extends_no_proof() {
        let mut node = Node::healthy(RESETS);
        node.wait(Millis(5 * MINUTE));
        let slice = node.begin().unwrap();
        node.busy(&[GPU]);
        node.health.handle_interrupted(node.now, slice.gpu);
        assert_eq!(node.state(), GpuState::Healthy);
        node.wait(Millis(60 * MINUTE));
        assert_ne!(node.begin().map(|it| it.gpu), Some(GPU), "it is in use");
        node.busy(&[]);
        for _ in 0..7 * 24 {
            node.wait(Millis(60 * MINUTE));
            while let Some(slice) = node.begin() {
                node.pass(slice);
            }
        }
        let renewed = node.health.kept(node.now)[0].valid_for;
        assert!(renewed < super::super::PROOF_SPAN, "{renewed:?}");
    }

    #[test]
    fn a_suspect_gpu_is_checked_during_the_burn_in_of_another() {
        let mut node = Node::healthy(RESETS);
        node.learn(OTHER, Evidence::Fault("bit 3".into()));
        let released = BTreeSet::from([OTHER]);
        node.health.handle_orders(true, &BTreeSet::new(), &released, BTreeSet::new());
        let soak = node.begin().unwrap();
        assert_eq!((soak.gpu, soak.tier), (OTHER, BurnInTier::T3));
        node.learn(GPU, Evidence::Warning("slow".into()));
        let short = node.begin().unwrap();
        assert_eq!((short.gpu, short.tier), (GPU, BurnInTier::T1));
    }
}
