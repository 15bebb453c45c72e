//! The health state machine of one GPU.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::backoff::Backoff;
use specs::codec::Message;
use specs::gpu::{
    BurnInEnd, BurnInPermit, BurnInResult, BurnInTier, GpuState, HealthProof, NamedNumbers,
    ProofSummary, SignedProof, cut_to_limit,
};
use specs::id::Revision;
use specs::released::gpu::{QuarantineCause, THEN, driver_request, xid_reported};
use specs::unit::{Instant, Millis, Timestamp};

use super::reset::{Recovery, ResetEscalation, ResetLevel};
use super::{
    CLEAN_SPAN, Evidence, History, KeptHealth, Moment, PROGRAM_EVENTS_SPAN, PROOF_SPAN, Policy,
    QUARANTINES_MAX, QUARANTINES_SPAN, RENEWED_BEFORE, RETRY_FIRST, RETRY_MAX, SILENCES_MAX,
    SUBMITTERS_MAX, TRIES_MAX, moment, quarantine_rules, span,
};
use crate::xid::{Class, DriverEvent};

/// The size limit of a list of reasons.
const REASONS_BYTES_MAX: usize = 200;

#[derive(Debug, Clone)]
pub(super) struct Gpu {
    pub(super) state: GpuState,
    pub(super) why: String,
    /// The causes of its quarantine. Not empty while it is quarantined.
    pub(super) causes: Vec<QuarantineCause>,
    pub(super) proof: Option<SignedProof>,
    pub(super) expires_at: Instant,
    /// The site has cordoned it.
    pub(super) is_withheld: bool,
    /// Inconclusive burn-ins in a row.
    tries: u32,
    /// Burn-ins in a row that could not run.
    hindrances: u32,
    /// The earliest time of the next burn-in.
    retry_at: Instant,
    /// Why jobs would fail on it at present, according to its last burn-in.
    hindered: Option<String>,
    /// A burn-in of another GPU could not run, and the cause may affect this one too.
    pub(super) is_in_question: bool,
    /// Why jobs would fail on it at present, according to the management library.
    refused: Option<String>,
    /// Unanswered counter readings in a row.
    silences: u32,
    /// Unanswered readings in a row before which the driver had just answered for another GPU.
    lone_silences: u32,
    /// The time of the last unanswered reading.
    silent_at: Option<Instant>,
    pub(super) answered_at: Option<Instant>,
    /// The time of its last burn-in.
    pub(super) tested_at: Option<Instant>,
    /// The time of the last evidence against it.
    blamed_at: Instant,
    /// How long after `blamed_at` a passed burn-in clears the suspicion.
    quiet_needed: Millis,
    /// Application crashes, with their submitters.
    program_events: Vec<(Moment, String)>,
    quarantines: Vec<Moment>,
    pub(super) escalation: ResetEscalation,
    pub(super) needs: Option<ResetLevel>,
    pub(super) needs_soak: bool,
    pub(super) idle_since: Option<Instant>,
    /// The earliest time of its next idle check.
    pub(super) slice_at: Instant,
    pub(super) turn: u32,
    /// The jitter of the renewal of its proof.
    pub(super) renewed_earlier: Millis,
    /// A quick burn-in admits it, without a proof.
    pub(super) needs_no_proof: bool,
    /// The answer to the last permit of this incarnation.
    pub(super) last: Option<Arc<BurnInResult>>,
    /// That burn-in has just ended, and its measurements are expected next.
    pub(super) is_to_be_measured: bool,
    /// Burn-ins with a verdict, including those of earlier incarnations, the latest last.
    pub(super) results: Vec<BurnInResult>,
}

/// Records a quarantine, and forgets expired ones. Returns true if there are too many.
fn is_too_often(times: &mut Vec<Moment>, now: Instant) -> bool {
    let now = moment(now);
    times.retain(|at| now - at < span(QUARANTINES_SPAN));
    times.push(now);
    times.len() >= QUARANTINES_MAX
}

impl Gpu {
    pub(super) fn new(now: Instant, kept: Option<KeptHealth>) -> Self {
        let mut gpu = Self {
            state: GpuState::Discovered,
            why: String::from("waiting for a burn-in"),
            causes: Vec::new(),
            proof: None,
            expires_at: now,
            is_withheld: false,
            tries: 0,
            hindrances: 0,
            retry_at: now,
            hindered: None,
            is_in_question: false,
            refused: None,
            silences: 0,
            lone_silences: 0,
            silent_at: None,
            answered_at: None,
            tested_at: None,
            blamed_at: now,
            quiet_needed: Millis::ZERO,
            program_events: Vec::new(),
            quarantines: Vec::new(),
            escalation: ResetEscalation::default(),
            needs: None,
            needs_soak: true,
            idle_since: None,
            slice_at: now,
            turn: 0,
            renewed_earlier: Millis::ZERO,
            needs_no_proof: false,
            last: None,
            is_to_be_measured: false,
            results: Vec::new(),
        };
        let Some(kept) = kept else { return gpu };
        gpu.remember(now, &kept.history);
        let is_quarantined = matches!(kept.health.state, GpuState::Quarantined | GpuState::Rma);
        if gpu.causes.is_empty() && (is_quarantined || kept.health.state == GpuState::Resetting) {
            gpu.causes = QuarantineCause::read_all(&kept.health.why);
        }
        if is_quarantined
            && kept.history.rules < quarantine_rules::RULES
            && !quarantine_rules::counts(&gpu.causes)
        {
            gpu.quarantines.clear();
            gpu.recover("its quarantine rule no longer applies; waiting for a burn-in");
            return gpu;
        }
        match kept.health.state {
            GpuState::Healthy if kept.proof.is_some() && kept.valid_for > Millis::ZERO => {
                gpu.state = GpuState::Healthy;
                gpu.why = String::new();
                gpu.proof = kept.proof;
                gpu.expires_at = now.after(kept.valid_for.min(PROOF_SPAN));
            }
            // The restart was the reset that it needed.
            GpuState::Resetting if kept.history.is_restarted => {
                gpu.recover("the machine was restarted; waiting for a burn-in");
            }
            GpuState::Quarantined | GpuState::Rma => {
                gpu.state = kept.health.state;
                gpu.why = kept.health.why;
            }
            // It is unknown whether the reset completed.
            GpuState::Resetting => {
                gpu.state = GpuState::Quarantined;
                gpu.why = kept.health.why;
            }
            GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => {}
        }
        gpu
    }

    fn remember(&mut self, now: Instant, history: &History) {
        self.quarantines = history.quarantines.iter().map(|age| before(now, *age)).collect();
        self.escalation.tries =
            history.resets.iter().map(|(level, age)| (*level, before(now, *age))).collect();
        self.causes.clone_from(&history.causes);
        self.needs = history.needs;
        self.needs_soak = history.needs_soak;
    }

    pub(super) fn history(&self, now: Instant) -> History {
        let resets = self.escalation.tries.iter();
        History {
            quarantines: self.quarantines.iter().map(|at| age(now, *at)).collect(),
            resets: resets.map(|(level, at)| (*level, age(now, *at))).collect(),
            causes: self.causes.clone(),
            needs: self.needs,
            needs_soak: self.needs_soak,
            is_restarted: false,
            rules: quarantine_rules::RULES,
        }
    }

    /// The reason for its state, with the operator's next step if the agent cannot reset it.
    pub(super) fn reason_with_advice(&self, policy: Policy) -> String {
        match (self.state, self.needs) {
            (GpuState::Quarantined | GpuState::Suspect, Some(rung)) if !policy.resets => {
                format!("{}; {}, then run `federation gpu release`", self.why, rung.advice())
            }
            _ => self.why.clone(),
        }
    }

    /// Why jobs would fail on it at present, through no fault of its own.
    pub(super) fn obstacle(&self) -> Option<&str> {
        self.refused.as_deref().or(self.hindered.as_deref())
    }

    /// True if its last burn-in is the first in a row that could not run, and jobs would fail too.
    pub(super) fn is_newly_hindered(&self) -> bool {
        self.hindered.is_some() && self.hindrances == 1
    }

    /// False during the retry delay after a burn-in that could not run.
    pub(super) fn may_be_tried(&self, now: Instant) -> bool {
        now >= self.retry_at
    }

    /// Ends a quarantine or a reset. The GPU then needs a burn-in.
    pub(super) fn recover(&mut self, why: &str) {
        self.forget_proof(why);
        self.needs = None;
        self.needs_soak = true;
    }

    pub(super) fn forget_proof(&mut self, why: &str) {
        self.state = GpuState::Discovered;
        self.why = why.into();
        self.causes.clear();
        self.proof = None;
        self.tries = 0;
    }

    /// `others` is when the driver last answered for another GPU of the node.
    pub(super) fn handle_evidence(
        &mut self,
        now: Instant,
        evidence: Evidence,
        others: Option<Instant>,
    ) {
        // Errors during a reset are ignored: a burn-in follows anyway.
        let is_relevant = matches!(evidence, Evidence::Answered | Evidence::WornOut(_));
        if self.state == GpuState::Resetting && !is_relevant {
            return;
        }
        match evidence {
            Evidence::Passed { tier, proof, warning: _ } => self.pass(now, tier, proof),
            Evidence::Fault(why) => self.quarantine(now, QuarantineCause::Other, why, None),
            Evidence::NeedsReset(why) => {
                self.take_out(QuarantineCause::Other, why, Some(ResetLevel::Gpu))
            }
            Evidence::Warning(why) => self.suspect(now, why, CLEAN_SPAN),
            Evidence::Unknown(why) => self.handle_inconclusive(now, &why),
            Evidence::Hindered { why, stops_jobs } => self.hinder(now, &why, stops_jobs),
            Evidence::Answered => {
                self.answered_at = Some(now);
                self.end_silence(None);
            }
            Evidence::Silent => self.handle_silence(now, others),
            Evidence::Refused(why) => self.end_silence(Some(why)),
            Evidence::Event { event, submitter } => self.handle_event(now, event, submitter),
            Evidence::RemapPending => {
                self.drain(now, String::from("a remapping of memory rows is pending"));
            }
            Evidence::WornOut(why) => {
                self.quarantine(now, QuarantineCause::Other, why, None);
                self.state = GpuState::Rma;
            }
            Evidence::Recovery(recovery) => self.handle_recovery(now, recovery),
        }
    }

    fn end_silence(&mut self, refused: Option<String>) {
        self.silences = 0;
        self.lone_silences = 0;
        self.refused = refused;
    }

    /// If the driver answers for other GPUs but not for this one, this GPU is lost. If it answers
    /// for none, it is not ready or hangs, and no GPU can be blamed. At the start and the end of
    /// such an outage, one GPU may be silent alone once or twice.
    fn handle_silence(&mut self, now: Instant, others: Option<Instant>) {
        let is_lone = others.is_some() && others > self.silent_at.max(self.answered_at);
        self.silent_at = Some(now);
        self.silences = self.silences.saturating_add(1);
        self.lone_silences = if is_lone { self.lone_silences + 1 } else { 0 };
        if self.lone_silences >= SILENCES_MAX {
            self.silences = 0;
            self.lone_silences = 0;
            let why = String::from("it does not respond to the driver, but other GPUs do");
            self.quarantine(now, QuarantineCause::Other, why, Some(ResetLevel::Gpu));
        } else if self.silences >= SILENCES_MAX {
            self.refused = Some("the driver does not answer; check `nvidia-smi`".into());
        }
    }

    /// Follows the driver's recommendation, whatever the state.
    fn handle_recovery(&mut self, now: Instant, recovery: Recovery) {
        match recovery {
            // The GPU was reset outside the agent.
            Recovery::None => {
                let is_only_reason =
                    self.causes.iter().all(|cause| *cause == QuarantineCause::DriverRequest);
                if self.state == GpuState::Quarantined && is_only_reason {
                    self.recover("the driver no longer asks for a reset; waiting for a burn-in");
                }
            }
            Recovery::GpuReset => self.leave_for_reset("a reset of the GPU", ResetLevel::Gpu),
            Recovery::NodeReboot => {
                self.leave_for_reset("a restart of the machine", ResetLevel::Machine)
            }
            Recovery::DrainPeers | Recovery::DrainAndReset => {
                self.drain(now, driver_request("a reset when its jobs have ended"));
            }
        }
    }

    /// Running attempts continue, no new ones start, and the GPU is reset afterwards.
    fn drain(&mut self, now: Instant, why: String) {
        self.blamed_at = now;
        match self.state {
            GpuState::Healthy | GpuState::Suspect => {
                self.state = GpuState::Suspect;
                self.why = why;
                self.quiet_needed = self.quiet_needed.max(CLEAN_SPAN);
                self.needs = self.needs.max(Some(ResetLevel::Gpu));
            }
            // If a burn-in finds the same problem, a reset fixes it.
            GpuState::Discovered | GpuState::BurningIn | GpuState::Quarantined => {
                self.needs = self.needs.max(Some(ResetLevel::Gpu));
            }
            GpuState::Resetting | GpuState::Rma => {}
        }
    }

    fn handle_event(&mut self, now: Instant, event: DriverEvent, submitter: String) {
        let why = xid_reported(event.code);
        let cause = QuarantineCause::Xid(event.code);
        match event.class {
            Class::Note => {}
            Class::Application => self.handle_crash(now, submitter, &why),
            Class::Warning => self.suspect(now, why, CLEAN_SPAN),
            Class::Drain => self.drain(now, why),
            Class::Reset => self.quarantine(now, cause, why, Some(ResetLevel::Gpu)),
            Class::Restart => self.quarantine(now, cause, why, Some(ResetLevel::Machine)),
            Class::Machine => self.quarantine(now, cause, why, None),
        }
    }

    /// Repeated crashes of one user's programs do not count against the GPU. Crashes of several
    /// users' programs make it suspect until it passes a burn-in.
    fn handle_crash(&mut self, now: Instant, submitter: String, why: &str) {
        // The submitter of a job that an earlier incarnation started is unknown.
        if submitter.is_empty() {
            return;
        }
        let at = moment(now);
        self.program_events
            .retain(|(then, of)| at - then < span(PROGRAM_EVENTS_SPAN) && *of != submitter);
        self.program_events.push((at, submitter));
        let submitters = self.program_events.len();
        if submitters >= SUBMITTERS_MAX {
            self.program_events.clear();
            let why = format!("{why}, and jobs of {submitters} users crashed on it within a day");
            self.suspect(now, why, Millis::ZERO);
        }
    }

    fn pass(&mut self, now: Instant, tier: BurnInTier, proof: SignedProof) {
        self.tries = 0;
        self.hindrances = 0;
        self.hindered = None;
        self.is_in_question = false;
        if tier == BurnInTier::T4 && self.state != GpuState::BurningIn {
            return;
        }
        self.tested_at = Some(now);
        match self.state {
            GpuState::BurningIn | GpuState::Healthy if tier.proves() => {
                self.needs_soak = false;
                self.needs = None;
                self.state = GpuState::Healthy;
                self.why = String::new();
                self.proof = Some(proof);
                self.expires_at = now.after(PROOF_SPAN);
            }
            GpuState::BurningIn if self.needs_no_proof => {
                self.state = GpuState::Healthy;
                self.why = String::new();
                self.expires_at = Instant(u64::MAX);
            }
            GpuState::Suspect if now.since(self.blamed_at) >= self.quiet_needed => {
                // Its earlier proof is still valid.
                self.needs = None;
                self.state = GpuState::Healthy;
                self.why = String::new();
            }
            GpuState::BurningIn => self.restore_state(now),
            // Later events outweigh it.
            GpuState::Discovered
            | GpuState::Healthy
            | GpuState::Suspect
            | GpuState::Quarantined
            | GpuState::Resetting
            | GpuState::Rma => {}
        }
    }

    fn handle_inconclusive(&mut self, now: Instant, why: &str) {
        self.tries += 1;
        self.tested_at = Some(now);
        if self.tries >= TRIES_MAX {
            let why = format!("{TRIES_MAX} burn-ins in a row were inconclusive: {why}");
            self.quarantine(now, QuarantineCause::Other, why, None);
        } else if self.state == GpuState::BurningIn {
            self.state = GpuState::Discovered;
            self.proof = None;
            self.why = format!("the burn-in was inconclusive and will be repeated: {why}");
        }
    }

    /// Schedules a retry. The GPU returns to the state that it had before the burn-in.
    fn hinder(&mut self, now: Instant, why: &str, stops_jobs: bool) {
        let pause = Backoff { base: RETRY_FIRST, cap: RETRY_MAX }.pause(self.hindrances);
        self.hindrances += 1;
        self.is_in_question = false;
        self.retry_at = now.after(pause);
        self.tested_at = Some(now);
        let seconds = pause.0 / 1_000;
        let why = format!("the burn-in could not run; retrying in {seconds} s: {why}");
        if self.state == GpuState::BurningIn {
            self.restore_state(now);
        }
        if self.state == GpuState::Discovered {
            self.why.clone_from(&why);
        }
        self.hindered = stops_jobs.then_some(why);
    }

    fn suspect(&mut self, now: Instant, why: String, quiet_needed: Millis) {
        self.blamed_at = now;
        match self.state {
            GpuState::Healthy => {
                self.state = GpuState::Suspect;
                self.why = why;
                self.quiet_needed = quiet_needed;
                // It is checked as soon as it is unused.
                self.tested_at = None;
            }
            GpuState::Suspect => {
                // The reason for a pending reset is more severe.
                if self.needs.is_none() {
                    self.why = why;
                }
                self.quiet_needed = self.quiet_needed.max(quiet_needed);
            }
            GpuState::Discovered
            | GpuState::BurningIn
            | GpuState::Quarantined
            | GpuState::Resetting
            | GpuState::Rma => {}
        }
    }

    /// Quarantines a faulty GPU. `needs` is the reset that may fix it; the highest level counts.
    fn quarantine(
        &mut self,
        now: Instant,
        cause: QuarantineCause,
        why: String,
        needs: Option<ResetLevel>,
    ) {
        let is_new = !self.is_quarantined();
        self.blamed_at = now;
        self.take_out(cause, why, needs);
        if is_new && is_too_often(&mut self.quarantines, now) {
            self.state = GpuState::Rma;
            self.why.push_str("; quarantined repeatedly, so it should be replaced");
        }
    }

    /// Quarantines a GPU that needs a reset but is not known to be faulty. This does not count
    /// towards its replacement.
    fn leave_for_reset(&mut self, action: &str, needs: ResetLevel) {
        self.take_out(QuarantineCause::DriverRequest, driver_request(action), Some(needs));
    }

    fn take_out(&mut self, cause: QuarantineCause, why: String, needs: Option<ResetLevel>) {
        if !self.causes.contains(&cause) {
            self.causes.push(cause);
        }
        self.proof = None;
        self.needs = self.needs.max(needs);
        if !self.is_quarantined() {
            self.state = GpuState::Quarantined;
            self.why = why;
        } else if !self.why.contains(&why) && self.why.len() + why.len() < REASONS_BYTES_MAX {
            self.why = format!("{}{THEN}{why}", self.why);
        }
    }

    /// The summary of its proof, and how long ago it passed.
    pub(super) fn proof_summary(&self, now: Instant, proof: &SignedProof) -> Option<ProofSummary> {
        let body = HealthProof::decode(&proof.body.0).ok()?;
        let ago = body.valid_for.minus(self.expires_at.since(now));
        Some(ProofSummary { tier: body.tier, at: body.passed_at, ago })
    }

    pub(super) fn is_quarantined(&self) -> bool {
        matches!(self.state, GpuState::Quarantined | GpuState::Rma)
    }

    /// Leaves the burn-in state after a run that neither renews nor revokes the proof.
    pub(super) fn restore_state(&mut self, now: Instant) {
        if self.proof.is_some() && now < self.expires_at {
            self.state = GpuState::Healthy;
            self.why = String::new();
        } else {
            self.forget_proof("waiting for a burn-in");
        }
    }

    /// Why it cannot be burnt in, even with a permit.
    pub(super) fn bars_burn_ins(&self) -> Option<&'static str> {
        if self.is_withheld {
            return Some("it is cordoned");
        }
        match self.state {
            GpuState::Quarantined | GpuState::Rma => Some("it is quarantined"),
            GpuState::Resetting => Some("it is being reset"),
            GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => {
                None
            }
        }
    }

    pub(super) fn has_answered(&self, number: Revision) -> bool {
        self.last.as_ref().is_some_and(|last| last.number >= number)
    }

    pub(super) fn answer(
        &mut self,
        permit: &BurnInPermit,
        end: BurnInEnd,
        why: String,
        ended_at: Timestamp,
        took: Millis,
    ) {
        let number = permit.number;
        let tier = permit.tier;
        let why = cut_to_limit(why);
        self.last = Some(Arc::new(BurnInResult {
            number,
            tier,
            end,
            why,
            ended_at,
            took,
            numbers: NamedNumbers::default(),
            make: None,
            capped: false,
            digests: None,
        }));
    }

    /// The burn-in that it needs, or needs before its proof expires.
    pub(super) fn needed_permit(&self, now: Instant, policy: Policy) -> Option<BurnInTier> {
        let left = self.expires_at.since(now);
        let is_old = left <= RENEWED_BEFORE.plus(self.renewed_earlier);
        let is_renewed = self.state == GpuState::Healthy && is_old && self.is_able(now);
        let due = self.due(now, policy).filter(|tier| *tier != BurnInTier::T4);
        if is_renewed { Some(BurnInTier::T2) } else { due }
    }

    /// True if a burn-in can be tried. It can while the management library hangs, because it then
    /// shows whether the GPU hangs too.
    fn is_able(&self, now: Instant) -> bool {
        let is_refused = self.refused.is_some() && self.silences == 0;
        !is_refused && self.may_be_tried(now)
    }

    fn is_long_untested(&self, now: Instant) -> bool {
        self.tested_at.is_none_or(|at| now.since(at) >= CLEAN_SPAN)
    }

    /// The burn-in that it needs at this time.
    pub(super) fn due(&self, now: Instant, policy: Policy) -> Option<BurnInTier> {
        match self.state {
            _ if !self.is_able(now) => None,
            GpuState::Discovered if self.needs_no_proof => Some(BurnInTier::T1),
            GpuState::Discovered if self.needs_soak && policy.soaks => Some(BurnInTier::T3),
            GpuState::Discovered => Some(BurnInTier::T2),
            // It is reset first.
            GpuState::Suspect if policy.resets && self.needs.is_some() => None,
            GpuState::Suspect => self.is_long_untested(now).then_some(BurnInTier::T1),
            // A short check shows whether jobs would still fail.
            GpuState::Healthy if self.hindered.is_some() || self.is_in_question => {
                Some(BurnInTier::T1)
            }
            GpuState::Healthy if self.refused.is_some() => {
                self.is_long_untested(now).then_some(BurnInTier::T1)
            }
            GpuState::Healthy => {
                let is_idle = self.idle_since.is_some_and(|at| now.since(at) >= policy.idle_after);
                (is_idle && now >= self.slice_at).then_some(BurnInTier::T4)
            }
            GpuState::BurningIn | GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => {
                None
            }
        }
    }
}

fn before(now: Instant, age: Millis) -> Moment {
    moment(now).saturating_sub(span(age))
}

fn age(now: Instant, at: Moment) -> Millis {
    Millis(u64::try_from(moment(now).saturating_sub(at)).unwrap_or(0))
}
