//! The life of one GPU.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::Message;
use specs::gpu::{
    BurnInEnd, BurnInPermit, BurnInResult, BurnInTier, GpuState, HealthProof, ProofSummary,
    SignedProof, cut_to_limit,
};
use specs::id::Revision;
use specs::unit::{Instant, Millis, Timestamp};

use super::reset::{Recovery, ResetEscalation, ResetLevel};
use super::{
    CLEAN_SPAN, Evidence, History, KeptHealth, Moment, PROGRAM_EVENTS_SPAN, PROOF_SPAN, Policy,
    QUARANTINES_MAX, QUARANTINES_SPAN, RENEWED_BEFORE, RETRY_FIRST, RETRY_MAX, SILENCES_MAX,
    SUBMITTERS_MAX, TRIES_MAX, moment, quarantine_rules, span,
};
use crate::xid::{Class, DriverEvent};

/// How reasons begin that are the driver's wishes alone, and what stands between two reasons.
const ASKS: &str = "the driver asks for ";
pub(super) const THEN: &str = "; then ";
/// Longest list of reasons.
const REASONS_BYTES_MAX: usize = 200;
/// Doublings of the pause between two tries, at most.
const DOUBLINGS_MAX: u32 = 16;

#[derive(Debug, Clone)]
pub(super) struct Gpu {
    pub(super) state: GpuState,
    pub(super) why: String,
    pub(super) proof: Option<SignedProof>,
    pub(super) expires_at: Instant,
    /// An operator holds it back.
    pub(super) is_withheld: bool,
    /// Burn-ins in a row whose answers made no sense.
    tries: u32,
    /// Burn-ins in a row that could not be tried, and when the next one is at the earliest.
    hindrances: u32,
    retry_at: Instant,
    /// Why jobs would fail on it at present, by its last burn-in, and by the driver's library.
    hindered: Option<String>,
    /// A burn-in of another GPU was hindered: what hinders it may hold for all.
    pub(super) is_in_question: bool,
    refused: Option<String>,
    /// Readings in a row without an answer; before how many in a row of them the driver had just answered for another
    /// GPU; when the last of them was, and when there was an answer last.
    silences: u32,
    lone_silences: u32,
    silent_at: Option<Instant>,
    pub(super) answered_at: Option<Instant>,
    /// When it was last burnt in, and when something was last held against it.
    pub(super) tested_at: Option<Instant>,
    blamed_at: Instant,
    /// How long it must have been quiet before a clean burn-in ends the suspicion.
    quiet_needed: Millis,
    /// Crashes of programs, and whose they were.
    program_events: Vec<(Moment, String)>,
    quarantines: Vec<Moment>,
    pub(super) ladder: ResetEscalation,
    pub(super) needs: Option<ResetLevel>,
    pub(super) needs_soak: bool,
    /// Since when nothing uses it, and when its next idle moment is used at the earliest.
    pub(super) idle_since: Option<Instant>,
    pub(super) slice_at: Instant,
    pub(super) turn: u32,
    /// How much earlier than others its proof is renewed.
    pub(super) renewed_earlier: Millis,
    /// The result of the last permit of this life.
    pub(super) last: Option<BurnInResult>,
    /// It ended a moment ago, and what it measured is told next.
    pub(super) is_to_be_measured: bool,
    /// Burn-ins that were judged, also in earlier lives; the last is the latest.
    pub(super) results: Vec<BurnInResult>,
}

/// Forgets quarantines that are older than their span, adds one, and says whether that is too often.
fn is_too_often(times: &mut Vec<Moment>, now: Instant) -> bool {
    let now = moment(now);
    times.retain(|at| now - at < span(QUARANTINES_SPAN));
    times.push(now);
    times.len() >= QUARANTINES_MAX
}

impl Gpu {
    pub(super) fn new(now: Instant, kept: Option<KeptHealth>) -> Self {
        let mut it = Self {
            state: GpuState::Discovered,
            why: String::from("nothing has proven it"),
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
            ladder: ResetEscalation::default(),
            needs: None,
            needs_soak: true,
            idle_since: None,
            slice_at: now,
            turn: 0,
            renewed_earlier: Millis::ZERO,
            last: None,
            is_to_be_measured: false,
            results: Vec::new(),
        };
        let Some(kept) = kept else { return it };
        it.remember(now, &kept.history);
        let is_left = matches!(kept.health.state, GpuState::Quarantined | GpuState::Rma);
        if is_left
            && kept.history.rules < quarantine_rules::RULES
            && !quarantine_rules::counts(&kept.health.why)
        {
            it.quarantines.clear();
            it.come_back("what it was quarantined for no longer counts; it must be burnt in");
            return it;
        }
        match kept.health.state {
            GpuState::Healthy if kept.proof.is_some() && kept.valid_for > Millis::ZERO => {
                it.state = GpuState::Healthy;
                it.why = String::new();
                it.proof = kept.proof;
                it.expires_at = now.after(kept.valid_for.min(PROOF_SPAN));
            }
            // The restart was the reset that it needed.
            GpuState::Resetting if kept.history.is_restarted => {
                it.come_back("the machine was restarted; it must be burnt in");
            }
            GpuState::Quarantined | GpuState::Rma => {
                it.state = kept.health.state;
                it.why = kept.health.why;
            }
            // Nobody knows whether it was reset.
            GpuState::Resetting => {
                it.state = GpuState::Quarantined;
                it.why = kept.health.why;
            }
            GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => {}
        }
        it
    }

    fn remember(&mut self, now: Instant, it: &History) {
        let at = |ago: &Millis| moment(now).saturating_sub(span(*ago));
        self.quarantines = it.quarantines.iter().map(at).collect();
        self.ladder.tries = it.resets.iter().map(|(rung, ago)| (*rung, at(ago))).collect();
        (self.needs, self.needs_soak) = (it.needs, it.needs_soak);
    }

    pub(super) fn history(&self, now: Instant) -> History {
        let ago = |at: &Moment| Millis(u64::try_from(moment(now).saturating_sub(*at)).unwrap_or(0));
        History {
            quarantines: self.quarantines.iter().map(ago).collect(),
            resets: self.ladder.tries.iter().map(|(rung, at)| (*rung, ago(at))).collect(),
            needs: self.needs,
            needs_soak: self.needs_soak,
            is_restarted: false,
            rules: quarantine_rules::RULES,
        }
    }

    /// Why it is where it is, and what an operator should do where nobody else does.
    pub(super) fn advised(&self, policy: Policy) -> String {
        match (self.state, self.needs) {
            (GpuState::Quarantined | GpuState::Suspect, Some(rung)) if !policy.resets => {
                format!("{}; {} and let it go", self.why, rung.advice())
            }
            _ => self.why.clone(),
        }
    }

    /// Why jobs would fail on it at present, through no fault of its own.
    pub(super) fn obstacle(&self) -> Option<&str> {
        self.refused.as_deref().or(self.hindered.as_deref())
    }

    /// True if its last burn-in was the first that was hindered.
    pub(super) fn is_newly_hindered(&self) -> bool {
        self.hindered.is_some() && self.hindrances == 1
    }

    /// True unless a burn-in could not be tried a moment ago.
    pub(super) fn may_be_tried(&self, now: Instant) -> bool {
        now >= self.retry_at
    }

    /// It was reset, by whomever.
    pub(super) fn come_back(&mut self, why: &str) {
        self.forget_proof(why);
        self.needs = None;
        self.needs_soak = true;
    }

    pub(super) fn forget_proof(&mut self, why: &str) {
        self.state = GpuState::Discovered;
        self.why = why.into();
        self.proof = None;
        self.tries = 0;
    }

    /// `others` is when the driver last answered for another GPU of the node.
    pub(super) fn learn(&mut self, now: Instant, evidence: Evidence, others: Option<Instant>) {
        // Whatever a GPU says while it is reset, a burn-in follows.
        let is_heard = matches!(evidence, Evidence::Answered | Evidence::WornOut(_));
        if self.state == GpuState::Resetting && !is_heard {
            return;
        }
        match evidence {
            Evidence::Passed { tier, proof, warning: _ } => self.pass(now, tier, proof),
            Evidence::Fault(why) => self.quarantine(now, why, None),
            Evidence::NeedsReset(why) => self.leave_for_reset(why, ResetLevel::Gpu),
            Evidence::Warning(why) => self.doubt(now, why, CLEAN_SPAN),
            Evidence::Unknown(why) => self.miss(now, &why),
            Evidence::Hindered { why, stops_jobs } => self.hinder(now, &why, stops_jobs),
            Evidence::Answered => {
                self.answered_at = Some(now);
                (self.silences, self.lone_silences, self.refused) = (0, 0, None);
            }
            Evidence::Silent => self.stay_silent(now, others),
            Evidence::Refused(why) => {
                (self.silences, self.lone_silences, self.refused) = (0, 0, Some(why));
            }
            Evidence::Event { event, submitter } => self.event(now, event, submitter),
            Evidence::RemapPending => {
                self.drain(now, String::from("rows of its memory wait to be remapped"));
            }
            Evidence::WornOut(why) => {
                self.quarantine(now, why, None);
                self.state = GpuState::Rma;
            }
            Evidence::Recovery(it) => self.recovery(now, it),
        }
    }

    /// A driver that answers for others and not for this GPU has lost it. One that answers for none is not ready, or
    /// hangs, and nobody can say on which; as that begins and as it ends, a GPU may be silent alone once or twice.
    fn stay_silent(&mut self, now: Instant, others: Option<Instant>) {
        let is_lone = others.is_some() && others > self.silent_at.max(self.answered_at);
        self.silent_at = Some(now);
        self.silences = self.silences.saturating_add(1);
        self.lone_silences = if is_lone { self.lone_silences + 1 } else { 0 };
        if self.lone_silences >= SILENCES_MAX {
            (self.silences, self.lone_silences) = (0, 0);
            let why = String::from("the driver answers for other GPUs, and not for it");
            self.quarantine(now, why, Some(ResetLevel::Gpu));
        } else if self.silences >= SILENCES_MAX {
            self.refused = Some("the driver does not answer for it".into());
        }
    }

    /// The driver's recommendation is followed, whatever was thought before.
    fn recovery(&mut self, now: Instant, it: Recovery) {
        let asks = |what: &str| format!("{ASKS}{what}");
        match it {
            // Somebody has reset it.
            Recovery::None => {
                let is_all = self.why.split(THEN).all(|it| it.starts_with(ASKS));
                if self.state == GpuState::Quarantined && is_all {
                    self.come_back("the driver no longer asks for a reset; it must be burnt in");
                }
            }
            Recovery::GpuReset => {
                self.leave_for_reset(asks("a reset of the GPU"), ResetLevel::Gpu);
            }
            Recovery::NodeReboot => {
                self.leave_for_reset(asks("a restart of the machine"), ResetLevel::Machine);
            }
            Recovery::DrainPeers | Recovery::DrainAndReset => {
                self.drain(now, asks("a reset when its jobs have ended"));
            }
        }
    }

    /// It keeps what it runs, takes nothing new, and is reset then.
    fn drain(&mut self, now: Instant, why: String) {
        self.blamed_at = now;
        match self.state {
            GpuState::Healthy | GpuState::Suspect => {
                self.state = GpuState::Suspect;
                self.why = why;
                self.quiet_needed = self.quiet_needed.max(CLEAN_SPAN);
                self.needs = self.needs.max(Some(ResetLevel::Gpu));
            }
            // If its burn-in finds the same, this is what helps.
            GpuState::Discovered | GpuState::BurningIn | GpuState::Quarantined => {
                self.needs = self.needs.max(Some(ResetLevel::Gpu));
            }
            GpuState::Resetting | GpuState::Rma => {}
        }
    }

    fn event(&mut self, now: Instant, event: DriverEvent, submitter: String) {
        let why = format!("the driver reported Xid {}", event.code);
        match event.class {
            Class::Note => {}
            Class::Application => self.note_crash(now, submitter, &why),
            Class::Warning => self.doubt(now, why, CLEAN_SPAN),
            Class::Drain => self.drain(now, why),
            Class::Reset => self.quarantine(now, why, Some(ResetLevel::Gpu)),
            Class::Restart => self.quarantine(now, why, Some(ResetLevel::Machine)),
            Class::Machine => self.quarantine(now, why, None),
        }
    }

    /// A program that crashes again and again is its owner's matter. If those of several people do on one GPU, it is
    /// looked at, and a clean burn-in ends that.
    fn note_crash(&mut self, now: Instant, submitter: String, why: &str) {
        // Of a job that an earlier life of the agent started, nobody knows whose it is.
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
            let why = format!("{why}, and programs of {submitters} people crashed on it in a day");
            self.doubt(now, why, Millis::ZERO);
        }
    }

    fn pass(&mut self, now: Instant, tier: BurnInTier, proof: SignedProof) {
        (self.tries, self.hindrances, self.hindered) = (0, 0, None);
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
            GpuState::Suspect if now.since(self.blamed_at) >= self.quiet_needed => {
                // The proof that it had when it was suspected still holds.
                self.needs = None;
                self.state = GpuState::Healthy;
                self.why = String::new();
            }
            GpuState::BurningIn => self.go_back(now),
            // Later events outweigh it.
            GpuState::Discovered
            | GpuState::Healthy
            | GpuState::Suspect
            | GpuState::Quarantined
            | GpuState::Resetting
            | GpuState::Rma => {}
        }
    }

    fn miss(&mut self, now: Instant, why: &str) {
        self.tries += 1;
        self.tested_at = Some(now);
        if self.tries >= TRIES_MAX {
            self.quarantine(now, format!("it could not be judged {TRIES_MAX} times: {why}"), None);
        } else if self.state == GpuState::BurningIn {
            self.state = GpuState::Discovered;
            self.proof = None;
            self.why = format!("it could not be judged: {why}");
        }
    }

    /// What is known of it stays as it was, and it is tried again after a pause.
    fn hinder(&mut self, now: Instant, why: &str, stops_jobs: bool) {
        let doubled = RETRY_FIRST.0 << self.hindrances.min(DOUBLINGS_MAX);
        let pause = Millis(doubled.min(RETRY_MAX.0));
        self.hindrances += 1;
        self.is_in_question = false;
        self.retry_at = now.after(pause);
        self.tested_at = Some(now);
        let seconds = pause.0 / 1_000;
        let why = format!("it could not be burnt in, and is tried again in {seconds} s: {why}");
        if self.state == GpuState::BurningIn {
            self.go_back(now);
        }
        if self.state == GpuState::Discovered {
            self.why.clone_from(&why);
        }
        self.hindered = stops_jobs.then_some(why);
    }

    fn doubt(&mut self, now: Instant, why: String, quiet_needed: Millis) {
        self.blamed_at = now;
        match self.state {
            GpuState::Healthy => {
                self.state = GpuState::Suspect;
                self.why = why;
                self.quiet_needed = quiet_needed;
                // It is looked at as soon as nothing uses it.
                self.tested_at = None;
            }
            GpuState::Suspect => {
                // That it is to be reset is graver.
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

    /// Something is wrong with it. `needs` is what would bring it back; the most that anything said.
    fn quarantine(&mut self, now: Instant, why: String, needs: Option<ResetLevel>) {
        let is_new = !self.is_quarantined();
        self.blamed_at = now;
        self.take_out(why, needs);
        if is_new && is_too_often(&mut self.quarantines, now) {
            self.state = GpuState::Rma;
            self.why.push_str("; it is out again and again, and should be replaced");
        }
    }

    /// It must be reset before anything runs on it again, and nobody says that it is to blame: such a quarantine
    /// is not counted.
    fn leave_for_reset(&mut self, why: String, needs: ResetLevel) {
        self.take_out(why, Some(needs));
    }

    fn take_out(&mut self, why: String, needs: Option<ResetLevel>) {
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
    pub(super) fn passed(&self, now: Instant, proof: &SignedProof) -> Option<ProofSummary> {
        let said = HealthProof::decode(&proof.body.0).ok()?;
        let ago = said.valid_for.minus(self.expires_at.since(now));
        Some(ProofSummary { tier: said.tier, at: said.passed_at, ago })
    }

    pub(super) fn is_quarantined(&self) -> bool {
        matches!(self.state, GpuState::Quarantined | GpuState::Rma)
    }

    /// After a burn-in that says nothing of the proof it had.
    pub(super) fn go_back(&mut self, now: Instant) {
        if self.proof.is_some() && now < self.expires_at {
            self.state = GpuState::Healthy;
            self.why = String::new();
        } else {
            self.forget_proof("nothing has proven it");
        }
    }

    /// Why it is not burnt in, whoever permits it.
    pub(super) fn bars_burn_ins(&self) -> Option<&'static str> {
        if self.is_withheld {
            return Some("its site holds it back");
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
        (ended_at, took): (Timestamp, Millis),
    ) {
        let number = permit.number;
        let tier = permit.tier;
        let why = cut_to_limit(why);
        self.last = Some(BurnInResult {
            number,
            tier,
            end,
            why,
            ended_at,
            took,
            numbers: BTreeMap::new(),
            make: None,
            capped: false,
            digests: None,
        });
    }

    /// The burn-in that it needs, or needs before its proof expires.
    pub(super) fn wants(&self, now: Instant, policy: Policy) -> Option<BurnInTier> {
        let left = self.expires_at.since(now);
        let is_old = left <= RENEWED_BEFORE.plus(self.renewed_earlier);
        let is_renewed = self.state == GpuState::Healthy && is_old && self.is_able(now);
        let due = self.due(now, policy).filter(|tier| *tier != BurnInTier::T4);
        if is_renewed { Some(BurnInTier::T2) } else { due }
    }

    /// True if a burn-in can be tried, as far as is known: where the management library hangs, one shows whether
    /// the GPU does.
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
            GpuState::Discovered if self.needs_soak && policy.soaks => Some(BurnInTier::T3),
            GpuState::Discovered => Some(BurnInTier::T2),
            // It is reset first.
            GpuState::Suspect if policy.resets && self.needs.is_some() => None,
            GpuState::Suspect => self.is_long_untested(now).then_some(BurnInTier::T1),
            // Whether jobs would still fail shows by a short one.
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
