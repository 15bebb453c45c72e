//! Scenarios of the health state machine.

use alloc::vec;

use specs::codec::Blob;
use specs::gpu::measure::Digests;

use super::*;

const GPU: GpuIndex = GpuIndex(0);

fn proof() -> SignedProof {
    let blob = Blob::default;
    SignedProof { body: blob(), signature: blob(), certificate: blob().into() }
}

fn passed(tier: BurnInTier) -> Evidence {
    Evidence::Passed { tier, proof: proof(), warning: String::new() }
}

/// A node with one GPU and a clock.
struct Node {
    health: Health,
    now: Instant,
}

impl Node {
    fn new() -> Self {
        Self::after(None)
    }

    fn after(kept: Option<KeptHealth>) -> Self {
        let now = Instant(1_000);
        let mut it = Self { health: Health::new(now, [(GPU, kept)]), now };
        it.order(&[], &[]);
        it
    }

    fn healthy() -> Self {
        let mut it = Self::new();
        it.burn_in(BurnInTier::T2);
        it
    }

    fn order(&mut self, withheld: &[GpuIndex], busy: &[GpuIndex]) {
        let set = |of: &[GpuIndex]| of.iter().copied().collect();
        self.health.handle_orders(true, &set(withheld), &BTreeSet::new(), set(busy));
    }

    fn release(&mut self) {
        let none = BTreeSet::new();
        let gpu = BTreeSet::from([GPU]);
        self.health.handle_orders(true, &none, &gpu, none.clone());
        self.order(&[], &[]);
    }

    fn learn(&mut self, evidence: Evidence) {
        self.health.handle_evidence(self.now, GPU, evidence);
    }

    fn wait(&mut self, span: Millis) {
        self.now = self.now.after(span);
        self.health.handle_timeout(self.now);
    }

    fn due(&mut self) -> Option<BurnInTier> {
        self.health.poll_burn_in(self.now).map(|it| it.tier)
    }

    fn burn_in(&mut self, tier: BurnInTier) {
        assert_eq!(self.due(), Some(tier));
        self.learn(passed(tier));
    }

    fn state(&self) -> GpuState {
        self.health.reports()[0].health.state
    }
}

#[test]
fn a_gpu_is_healthy_after_its_burn_in_and_until_its_proof_expires() {
    let mut node = Node::new();
    assert_eq!(node.due(), Some(BurnInTier::T2));
    assert_eq!(node.state(), GpuState::BurningIn);
    assert_eq!(node.due(), None, "one at a time");
    node.learn(passed(BurnInTier::T2));
    assert_eq!(node.state(), GpuState::Healthy);
    assert!(node.health.reports()[0].proof.is_some());
    node.wait(PROOF_SPAN);
    assert_eq!(node.state(), GpuState::Discovered);
    assert_eq!(node.due(), Some(BurnInTier::T2));
}

#[test]
fn nothing_is_burnt_in_unasked_or_while_an_attempt_uses_it() {
    let mut node = Node::new();
    let none = BTreeSet::new();
    node.health.handle_orders(false, &none, &none, none.clone());
    assert_eq!(node.due(), None);
    node.order(&[], &[GPU]);
    assert_eq!(node.due(), None);
    node.order(&[], &[]);
    assert_eq!(node.due(), Some(BurnInTier::T2));
}

#[test]
fn a_fault_leads_to_quarantine_and_only_an_operator_and_a_burn_in_lead_out() {
    let mut node = Node::healthy();
    node.learn(Evidence::Fault("bit 3".into()));
    assert_eq!(node.state(), GpuState::Quarantined);
    node.wait(Millis(30 * DAY));
    node.learn(passed(BurnInTier::T2));
    assert_eq!((node.state(), node.due()), (GpuState::Quarantined, None));
    node.order(&[GPU], &[]);
    assert_eq!((node.state(), node.due()), (GpuState::Quarantined, None));
    node.order(&[], &[]);
    assert_eq!((node.state(), node.due()), (GpuState::Quarantined, None));
    node.release();
    assert_eq!(node.state(), GpuState::Discovered);
    node.burn_in(BurnInTier::T2);
    assert_eq!(node.state(), GpuState::Healthy);
}

#[test]
fn the_third_quarantine_in_two_weeks_is_the_last() {
    let mut node = Node::new();
    for expected in [GpuState::Quarantined, GpuState::Quarantined, GpuState::Rma] {
        node.burn_in(BurnInTier::T2);
        node.learn(Evidence::event(48));
        assert_eq!(node.state(), expected);
        node.release();
        node.wait(Millis(DAY));
    }
    let mut slow = Node::new();
    for _ in 0..4 {
        slow.burn_in(BurnInTier::T2);
        slow.learn(Evidence::event(48));
        assert_eq!(slow.state(), GpuState::Quarantined);
        slow.release();
        slow.wait(Millis(8 * DAY));
    }
}

#[test]
fn a_suspect_gpu_recovers_after_a_quiet_period_and_a_burn_in() {
    let mut node = Node::healthy();
    // Heat is not the GPU's fault, however often it occurs.
    for _ in 0..5 {
        node.learn(Evidence::Warning("hot".into()));
        assert_eq!(node.state(), GpuState::Suspect);
        node.burn_in(BurnInTier::T1);
        assert_eq!((node.state(), node.due()), (GpuState::Suspect, None), "not quiet for long");
        node.wait(CLEAN_SPAN);
        node.burn_in(BurnInTier::T1);
        assert_eq!(node.state(), GpuState::Healthy);
    }
}

fn crash(submitter: &str) -> Evidence {
    Evidence::Event { event: DriverEvent::of(31), submitter: submitter.into() }
}

#[test]
fn crashes_of_several_users_make_a_gpu_suspect_until_a_burn_in() {
    let mut node = Node::healthy();
    for _ in 0..100 {
        node.learn(crash("ada"));
        node.wait(Millis(MINUTE));
    }
    assert_eq!(node.state(), GpuState::Healthy, "a job in a loop");
    node.wait(Millis(2 * DAY));
    node.learn(crash("bob"));
    assert_eq!(node.state(), GpuState::Healthy, "the others are long past");
    node.learn(crash("ada"));
    assert_eq!(node.state(), GpuState::Suspect);
    node.burn_in(BurnInTier::T1);
    assert_eq!(node.state(), GpuState::Healthy);
    node.learn(Evidence::event(79));
    assert_eq!(node.state(), GpuState::Quarantined);
}

#[test]
fn inconclusive_burn_ins_never_pass() {
    let mut node = Node::new();
    for nth in 1..=TRIES_MAX {
        assert_eq!(node.due(), Some(BurnInTier::T2));
        node.learn(Evidence::Unknown("no majority".into()));
        let expected = if nth == TRIES_MAX { GpuState::Quarantined } else { GpuState::Discovered };
        assert_eq!(node.state(), expected);
    }
}

fn hindered(stops_jobs: bool) -> Evidence {
    Evidence::Hindered { why: "the driver is not ready".into(), stops_jobs }
}

#[test]
fn a_hindered_burn_in_is_retried_with_backoff_and_never_quarantines() {
    let mut node = Node::new();
    let mut pauses = Vec::new();
    for _ in 0..20 {
        assert_eq!(node.due(), Some(BurnInTier::T2));
        node.learn(hindered(true));
        assert_eq!(node.state(), GpuState::Discovered);
        assert!(node.report().health.why.contains("not ready"));
        let begun = node.now;
        while node.due().is_none() {
            node.wait(Millis(1_000));
        }
        node.health.handle_interrupted(node.now, GPU);
        pauses.push(node.now.since(begun));
    }
    assert_eq!(pauses[..3], [RETRY_FIRST, Millis(20_000), Millis(40_000)]);
    assert_eq!(pauses.last(), Some(&RETRY_MAX));
    node.burn_in(BurnInTier::T2);
    assert_eq!(node.state(), GpuState::Healthy);
}

#[test]
fn a_proof_outlives_a_driver_that_was_not_ready_when_it_was_to_be_renewed() {
    for stops_jobs in [true, false] {
        let mut node = Node::healthy();
        node.permit(&[(7, BurnInTier::T2)]);
        assert_eq!(node.due(), Some(BurnInTier::T2));
        node.learn(hindered(stops_jobs));
        let expected = if stops_jobs { GpuState::Suspect } else { GpuState::Healthy };
        assert_eq!((node.state(), node.last()), (expected, Some((7, BurnInEnd::Unknown))));
        assert!(node.report().proof.is_some());
        node.permit(&[(8, BurnInTier::T1)]);
        assert_eq!(node.due(), None, "not at once again");
        node.wait(RETRY_FIRST);
        node.permit(&[(8, BurnInTier::T1)]);
        node.burn_in(BurnInTier::T1);
        assert_eq!(node.state(), GpuState::Healthy);
    }
}

#[test]
fn a_library_that_refuses_keeps_new_jobs_away_until_it_answers() {
    let mut node = Node::healthy();
    node.learn(Evidence::Refused("library and module are of different versions".into()));
    assert_eq!((node.state(), node.due()), (GpuState::Suspect, None));
    assert!(node.report().proof.is_some() && node.report().health.why.contains("versions"));
    node.learn(Evidence::Answered);
    assert_eq!(node.state(), GpuState::Healthy);
}

#[test]
fn a_silent_gpu_is_quarantined_only_if_others_answer() {
    let now = Instant(1_000);
    let other = GpuIndex(1);
    let healthy = || KeptHealth {
        health: GpuHealth::new(GPU, GpuState::Healthy, ""),
        proof: Some(proof()),
        valid_for: PROOF_SPAN,
        history: History::default(),
    };
    for answers in [false, true] {
        let mut it = Health::new(now, [(GPU, Some(healthy())), (other, Some(healthy()))]);
        let mut at = now;
        it.handle_evidence(at, other, Evidence::Answered);
        for _ in 0..=SILENCES_MAX {
            at = at.after(Millis(6_000));
            it.handle_evidence(at, GPU, Evidence::Silent);
            let evidence = if answers { Evidence::Answered } else { Evidence::Silent };
            it.handle_evidence(at.after(Millis(1)), other, evidence);
        }
        let states: Vec<GpuState> = it.reports().iter().map(|it| it.health.state).collect();
        let suspect = GpuState::Suspect;
        let healthy = GpuState::Healthy;
        let expected = if answers { [GpuState::Quarantined, healthy] } else { [suspect; 2] };
        assert_eq!(states, expected);
    }
}

#[test]
fn a_second_reason_is_appended_to_the_first() {
    let mut node = Node::healthy();
    node.learn(Evidence::event(48));
    node.learn(Evidence::event(79));
    node.learn(Evidence::event(79));
    let why = node.report().health.why;
    assert_eq!((why.matches("Xid 48").count(), why.matches("Xid 79").count()), (1, 1), "{why}");
}

#[test]
fn an_external_reset_or_a_release_leads_to_a_burn_in() {
    let mut node = Node::healthy();
    node.learn(Evidence::Recovery(Recovery::GpuReset));
    assert_eq!(node.state(), GpuState::Quarantined);
    node.learn(Evidence::Recovery(Recovery::None));
    assert_eq!((node.state(), node.due()), (GpuState::Discovered, Some(BurnInTier::T2)));
    // Another fault keeps it in quarantine.
    let mut node = Node::healthy();
    node.learn(Evidence::Recovery(Recovery::GpuReset));
    node.learn(Evidence::Fault("bit 3".into()));
    node.learn(Evidence::Recovery(Recovery::None));
    assert_eq!(node.state(), GpuState::Quarantined);

    let mut node = Node::healthy();
    node.learn(Evidence::RemapPending);
    assert_eq!(node.state(), GpuState::Suspect);
    node.release();
    assert_eq!((node.state(), node.due()), (GpuState::Discovered, Some(BurnInTier::T2)));
}

#[test]
fn a_hindered_burn_in_triggers_one_check_of_the_other_gpus() {
    let now = Instant(1_000);
    let other = GpuIndex(1);
    let healthy = |gpu| KeptHealth {
        health: GpuHealth::new(gpu, GpuState::Healthy, ""),
        proof: Some(proof()),
        valid_for: PROOF_SPAN,
        history: History::default(),
    };
    let mut it = Health::new(now, [GPU, other].map(|gpu| (gpu, Some(healthy(gpu)))));
    let none = BTreeSet::new();
    it.handle_orders(true, &none, &none, none.clone());
    assert_eq!(it.poll_burn_in(now), None);
    it.handle_evidence(now, GPU, hindered(true));
    let begun = it.poll_burn_in(now).unwrap();
    assert_eq!((begun.gpu, begun.tier), (other, BurnInTier::T1));
    it.handle_evidence(now, other, hindered(true));
    let states: Vec<GpuState> = it.reports().iter().map(|it| it.health.state).collect();
    assert_eq!((states, it.poll_burn_in(now)), (vec![GpuState::Suspect; 2], None));
}

#[test]
fn a_quarantine_for_an_obsolete_reason_ends_with_a_burn_in() {
    let after = |why: &str, rules: u32| {
        let health = GpuHealth::new(GPU, GpuState::Quarantined, why);
        let history = History { rules, ..History::default() };
        Node::after(Some(KeptHealth { health, proof: None, valid_for: Millis::ZERO, history }))
    };
    let former = "it could not be judged 3 times: the NVIDIA driver is not ready";
    let mut node = after(former, 0);
    assert_eq!(node.state(), GpuState::Discovered);
    node.burn_in(BurnInTier::T2);
    assert_eq!(node.state(), GpuState::Healthy);
    assert_eq!(after(former, RULES).state(), GpuState::Quarantined);
    assert_eq!(after("bit 3", 0).state(), GpuState::Quarantined);
}

#[test]
fn a_cordoned_gpu_is_suspect_and_is_burnt_in_when_uncordoned() {
    let mut node = Node::healthy();
    node.order(&[GPU], &[]);
    assert_eq!(node.state(), GpuState::Suspect);
    node.order(&[], &[]);
    assert_eq!(node.state(), GpuState::Discovered);
    assert_eq!(node.due(), Some(BurnInTier::T2));
}

impl Node {
    fn permit(&mut self, numbers: &[(u64, BurnInTier)]) {
        let permit = |&(number, tier)| BurnInPermit { index: GPU, number: Revision(number), tier };
        let permits: Vec<BurnInPermit> = numbers.iter().map(permit).collect();
        self.health.handle_permits(self.now, Timestamp(0), Some(&permits));
    }

    fn report(&self) -> GpuReport {
        self.health.reports().remove(0)
    }

    fn last(&self) -> Option<(u64, BurnInEnd)> {
        self.report().last.map(|it| (it.number.0, it.end))
    }
}

#[test]
fn each_permit_allows_exactly_one_burn_in() {
    let mut node = Node::new();
    node.permit(&[]);
    assert_eq!((node.due(), node.report().due), (None, Some(BurnInTier::T2)));
    node.permit(&[(7, BurnInTier::T2)]);
    node.burn_in(BurnInTier::T2);
    assert_eq!((node.state(), node.last()), (GpuState::Healthy, Some((7, BurnInEnd::Passed))));
    assert_eq!((node.due(), node.report().due), (None, None), "the permit is used up");
    node.permit(&[(9, BurnInTier::T2)]);
    assert_eq!(node.due(), Some(BurnInTier::T2), "asked again, whatever it has");
    assert_eq!((node.state(), node.last()), (GpuState::BurningIn, Some((7, BurnInEnd::Passed))));
    node.learn(Evidence::Fault("bit 3".into()));
    assert_eq!(node.last(), Some((9, BurnInEnd::Fault)));
}

#[test]
fn a_warning_of_a_passed_burn_in_is_only_reported() {
    let mut node = Node::new();
    node.permit(&[(7, BurnInTier::T2)]);
    assert_eq!(node.due(), Some(BurnInTier::T2));
    let warning: String = "the slot is slow".into();
    node.learn(Evidence::Passed { tier: BurnInTier::T2, proof: proof(), warning: warning.clone() });
    let last = BurnInResult::clone(&node.report().last.unwrap());
    assert_eq!((last.end, last.why), (BurnInEnd::Passed, warning));
    assert_eq!(node.state(), GpuState::Healthy);
}

#[test]
fn a_revoked_permit_interrupts_the_burn_in_and_keeps_the_proof() {
    let mut node = Node::healthy();
    node.permit(&[(7, BurnInTier::T2)]);
    assert_eq!(node.due(), Some(BurnInTier::T2));
    assert_eq!(node.health.poll_interrupt(), None);
    node.permit(&[]);
    assert_eq!(node.health.poll_interrupt(), Some(GPU));
    node.health.handle_interrupted(node.now, GPU);
    assert_eq!(node.last(), Some((7, BurnInEnd::Interrupted)));
    assert_eq!((node.state(), node.health.poll_interrupt()), (GpuState::Healthy, None));
    node.permit(&[(7, BurnInTier::T2)]);
    assert_eq!(node.due(), None, "it was answered");
    node.permit(&[(8, BurnInTier::T2)]);
    assert_eq!(node.due(), Some(BurnInTier::T2));
    node.now = node.now.after(PROOF_SPAN);
    node.health.handle_interrupted(node.now, GPU);
    assert_eq!(node.state(), GpuState::Discovered, "its proof has expired meanwhile");
}

#[test]
fn an_unusable_permit_is_answered() {
    let mut node = Node::healthy();
    node.order(&[GPU], &[]);
    node.permit(&[(7, BurnInTier::T2)]);
    assert_eq!((node.due(), node.last()), (None, Some((7, BurnInEnd::Interrupted))));
    let mut node = Node::healthy();
    node.learn(Evidence::event(79));
    node.permit(&[(7, BurnInTier::T2)]);
    assert_eq!((node.due(), node.last()), (None, Some((7, BurnInEnd::Interrupted))));
}

#[test]
fn a_burn_in_that_proves_too_little_leaves_the_proof_as_it_was() {
    let mut node = Node::healthy();
    node.permit(&[(7, BurnInTier::T1)]);
    node.burn_in(BurnInTier::T1);
    assert_eq!((node.state(), node.last()), (GpuState::Healthy, Some((7, BurnInEnd::Passed))));
    let mut node = Node::new();
    node.permit(&[(7, BurnInTier::T1)]);
    node.burn_in(BurnInTier::T1);
    assert_eq!(node.state(), GpuState::Discovered, "nothing has proven it");
}

#[test]
fn no_answer_three_times_is_a_fault() {
    let mut node = Node::healthy();
    for nth in 1..=u64::from(TRIES_MAX) {
        node.permit(&[(nth, BurnInTier::T2)]);
        assert_eq!(node.due(), Some(BurnInTier::T2));
        node.learn(Evidence::Unknown("no majority".into()));
        let is_last = nth == u64::from(TRIES_MAX);
        let end = if is_last { BurnInEnd::Fault } else { BurnInEnd::Unknown };
        assert_eq!(node.last(), Some((nth, end)));
    }
}

#[test]
fn proofs_of_one_day_are_renewed_before_they_expire_and_on_different_days() {
    let proven = || {
        let kept = KeptHealth {
            health: GpuHealth::new(GPU, GpuState::Healthy, ""),
            proof: Some(proof()),
            valid_for: PROOF_SPAN,
            history: History::default(),
        };
        let now = Instant(1_000);
        Health::new(now, (0..8).map(|nth| (GpuIndex(nth), Some(kept.clone()))))
    };
    let due_after = |health: &mut Health, days: u64| {
        health.handle_permits(Instant(1_000), Timestamp(0), Some(&[]));
        health.handle_timeout(Instant(1_000 + days * DAY));
        health.reports().iter().filter(|it| it.due.is_some()).count()
    };
    let mut all: Vec<usize> = Vec::new();
    for node in 0..100 {
        let mut health = proven().staggered(node);
        all.push(due_after(&mut health, 5));
        assert_eq!((due_after(&mut proven().staggered(node), 3), node), (0, node));
        let mut late = proven().staggered(node);
        assert_eq!(due_after(&mut late, 6), 8);
        assert!(late.reports().iter().all(|it| it.health.state == GpuState::Healthy));
    }
    let due: usize = all.iter().sum();
    assert!((300..500).contains(&due), "{due} of 800 after five days");
}

#[test]
fn only_proofs_and_quarantines_survive_a_restart() {
    let kept = |node: &Node| node.health.kept(node.now).into_iter().next();
    let mut node = Node::healthy();
    assert_eq!(Node::after(kept(&node)).state(), GpuState::Healthy);
    node.learn(Evidence::Warning("slow".into()));
    assert_eq!(Node::after(kept(&node)).state(), GpuState::Discovered);
    node.learn(Evidence::Fault("bit 3".into()));
    let mut next = Node::after(kept(&node));
    assert_eq!((next.state(), next.due()), (GpuState::Quarantined, None));
    let mut old = Node::healthy();
    let mut late = kept(&old).unwrap();
    late.valid_for = Millis::ZERO;
    old = Node::after(Some(late));
    assert_eq!(old.state(), GpuState::Discovered);
}

fn compared(rate: u64) -> Compared {
    let by_kernel = [("golden_bf16".into(), rate)].into();
    let digests = Some(Digests { recipe: 1, by_kernel });
    let mut it = Compared { is_capped: true, digests, ..Compared::default() };
    it.measured.add("memoryBytesPerSecond", rate);
    it
}

#[test]
fn burn_in_results_survive_a_restart_and_are_reported_on_request() {
    let mut node = Node::new();
    for number in 1..=5 {
        node.permit(&[(number, BurnInTier::T2)]);
        node.burn_in(BurnInTier::T2);
        assert!(node.health.handle_numbers(GPU, compared(number)));
    }
    node.permit(&[(6, BurnInTier::T2)]);
    assert_eq!(node.due(), Some(BurnInTier::T2));
    node.health.handle_interrupted(node.now, GPU);
    assert!(!node.health.handle_numbers(GPU, compared(6)), "it was not judged");
    assert_eq!((node.last(), node.report().earlier), (Some((6, BurnInEnd::Interrupted)), None));
    let kept: BTreeMap<GpuIndex, Vec<BurnInResult>> =
        node.health.results().map(|(index, results)| (index, results.to_vec())).collect();
    let reported = |node: &Node| -> Vec<(u64, u64)> {
        let earlier = node.report().earlier.map(|it| it.results).unwrap_or_default();
        earlier
            .iter()
            .map(|it| (it.number.0, it.numbers.get("memoryBytesPerSecond").unwrap()))
            .collect()
    };
    node.health.set_sends_history(true);
    assert_eq!(reported(&node), [(3, 3), (4, 4), (5, 5)]);
    let last = node.report().earlier.unwrap().results.pop().unwrap();
    assert_eq!((last.digests, last.capped), (compared(5).digests, true));

    let mut next = Node::new();
    next.health = next.health.remembering(kept);
    next.health.set_sends_history(true);
    assert_eq!((next.last(), reported(&next)), (None, vec![(3, 3), (4, 4), (5, 5)]));
    // A site that was founded anew counts from the beginning.
    next.permit(&[(4, BurnInTier::T2)]);
    next.burn_in(BurnInTier::T2);
    next.health.handle_numbers(GPU, compared(40));
    assert_eq!((next.last(), reported(&next)), (Some((4, BurnInEnd::Passed)), vec![(3, 3)]));
}

#[test]
fn an_idle_check_does_not_replace_the_last_measurements() {
    let mut node = Node::new();
    node.permit(&[(1, BurnInTier::T2)]);
    node.burn_in(BurnInTier::T2);
    node.health.handle_numbers(GPU, compared(7));
    let before = node.report().last;
    node.wait(Millis(0));
    node.wait(Millis(20 * MINUTE));
    assert_eq!(node.due(), Some(BurnInTier::T4));
    node.learn(passed(BurnInTier::T4));
    assert!(!node.health.handle_numbers(GPU, compared(99)));
    assert_eq!(node.report().last, before);
}

/// The state after a restart with an edited directory, once the driver recommends no reset.
fn state_after_external_reset(node: &Node, edit: fn(&mut KeptHealth)) -> GpuState {
    let mut kept = node.health.kept(node.now).remove(0);
    edit(&mut kept);
    let mut node = Node::after(Some(kept));
    node.learn(Evidence::Recovery(Recovery::None));
    node.state()
}

#[test]
fn a_quarantine_ends_by_its_causes_or_else_by_its_released_text() {
    let mut node = Node::healthy();
    node.learn(Evidence::Recovery(Recovery::GpuReset));
    node.learn(Evidence::Recovery(Recovery::NodeReboot));
    for expected in [GpuState::Discovered, GpuState::Quarantined] {
        let reworded = state_after_external_reset(&node, |kept| kept.health.why = "other".into());
        let released = state_after_external_reset(&node, |kept| kept.history.causes.clear());
        assert_eq!([reworded, released], [expected; 2]);
        node.learn(Evidence::Fault("bit 3".into()));
    }
}

#[test]
fn a_fault_keeps_the_quarantine_regardless_of_its_text() {
    for why in ["the driver asks for trouble".into(), "too long to be listed ".repeat(10)] {
        let mut node = Node::healthy();
        node.learn(Evidence::Recovery(Recovery::GpuReset));
        node.learn(Evidence::Fault(why));
        assert_eq!(state_after_external_reset(&node, |_| ()), GpuState::Quarantined);
    }
}
