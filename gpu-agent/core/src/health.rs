//! The life of each GPU of a node: what is known of its health, and what to find out next.
//!
//! ```text
//!   discovered ─▶ burning in ─▶ healthy ⇄ suspect ─▶ quarantined ─▶ rma
//!        ▲                                                │  ▲
//!        └─ its proof has expired;            resetting ◀─┘  └─ no reset helped
//!           let go by an operator; reset ◀──────────┘
//! ```
//!
//! Only what follows from a GPU counts against it. A driver that refuses or is not ready, another process
//! that has the GPU, heat and power of the machine, and crashes of programs are none of that: the GPU may
//! take nothing new for a while, what runs on it runs on, and it is never quarantined for them.
//!
//! # Invariants
//! * Healthy is only what passed a burn-in and has a proof of it that has not expired.
//! * From quarantine nothing leads to health but a burn-in *and*, before it, an operator's word, or
//!   a reset where the driver asked for one and the operator said how it is done.
//! * A GPU that an attempt uses is neither burnt in nor reset. At most one GPU of a node is burnt in
//!   for a proof at a time, and at most one for a short check.
//! * Idle moments are used for at most a hundredth.
//! * Where the site gives permits, nothing but idle moments is used without one, and each is
//!   answered: by what came of it, or by why nothing did.
//! * No answer is never a pass. Answers that make no sense [`TRIES_MAX`] times in a row are a quarantine;
//!   a burn-in that could not be tried is tried again, after pauses that grow.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::gpu::{
    BurnInEnd, BurnInPermit, BurnInResult, BurnInTier, GpuHealth, GpuReport, GpuState, NUMBERS_MAX,
    ProofSummary, SignedProof,
};
use specs::id::{GpuIndex, Revision};
use specs::unit::{Instant, Millis, Timestamp};

use crate::burn_in::conclusion::BurnInConclusion;
use crate::burn_in::measured::Compared;
use crate::xid::DriverEvent;

mod counter_history;
mod gpu;
mod proof_dates;
mod quarantine_rules;
mod reset;
mod results;

pub use counter_history::CounterHistory;
use gpu::Gpu;
pub use quarantine_rules::RULES;
pub use reset::{Recovery, ResetLevel};

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// How long a proof holds.
pub const PROOF_SPAN: Millis = Millis(7 * DAY);
/// How long before its end a proof is renewed where the site gives permits, and how much earlier
/// at most: proofs that were made on one day are not renewed on one.
const RENEWED_BEFORE: Millis = Millis(DAY);
const RENEWED_EARLIER_MAX: u64 = 2 * DAY;
/// Burn-ins whose answers may make no sense, one after the other.
pub const TRIES_MAX: u32 = 3;
/// Readings of the counters that may stay unanswered, one after the other.
pub const SILENCES_MAX: u32 = 3;
/// The first pause after a burn-in that could not be tried; each is twice as long as the last.
pub const RETRY_FIRST: Millis = Millis(10_000);
pub const RETRY_MAX: Millis = Millis(10 * MINUTE);
/// How far apart the short burn-ins of a suspect are, and how long it must have been quiet before the clean one
/// that ends the suspicion.
pub const CLEAN_SPAN: Millis = Millis(10 * MINUTE);
/// People whose programs crashed on a GPU within a span: so many are a reason to look at it.
const SUBMITTERS_MAX: usize = 2;
const PROGRAM_EVENTS_SPAN: Millis = Millis(DAY);
/// Quarantines within a span after which it is to be replaced.
const QUARANTINES_MAX: usize = 3;
const QUARANTINES_SPAN: Millis = Millis(14 * DAY);

/// What is added to a reason when there is no rung left.
const NO_HELP: &str = "; no reset helped";

/// One in so many idle moments of a span is used.
const IDLE_SHARE: u64 = 100;
/// The least time of a check in an idle moment, in the count of such spans.
const SLICE_MIN: Millis = Millis(1_000);

/// Milliseconds of this life's clock. Events of an earlier life may lie before its zero.
type Moment = i64;

fn moment(at: Instant) -> Moment {
    Moment::try_from(at.0).unwrap_or(Moment::MAX)
}

fn span(it: Millis) -> Moment {
    Moment::try_from(it.0).unwrap_or(Moment::MAX)
}

/// How burn-ins and resets are done here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// A GPU that was never proven, or was reset or repaired, is soaked.
    pub soaks: bool,
    /// How long nothing must have used a GPU before its idle moments are used.
    pub idle_after: Millis,
    /// There is a command that resets.
    pub resets: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self { soaks: false, idle_after: Millis(5 * MINUTE), resets: false }
    }
}

/// The evidence about a GPU.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evidence {
    /// A burn-in found no fault. The proof is what its agent signed; the warning is the gravest, empty
    /// if there is none, and changes nothing: it is for people.
    Passed { tier: BurnInTier, proof: SignedProof, warning: String },
    /// A burn-in, or the counters, found a fault.
    Fault(String),
    /// A burn-in found nothing but what a reset cures.
    NeedsReset(String),
    /// Something is to be looked at.
    Warning(String),
    /// The answers of a burn-in make no sense.
    Unknown(String),
    /// A burn-in could not be tried, or not judged, for a reason that is none of the GPU's.
    Hindered {
        why: String,
        /// Jobs would fail for the same reason.
        stops_jobs: bool,
    },
    /// The counters were read. What they say, if anything, follows.
    Answered,
    /// The counters could not be read in time, or the driver does not know the GPU.
    Silent,
    /// The driver's library answers, and refuses: that is no word on any GPU.
    Refused(String),
    /// The driver told of an event.
    Event {
        event: DriverEvent,
        /// Whose job used the GPU; empty if that is not known.
        submitter: String,
    },
    /// Rows of its memory are to be remapped at the next reset.
    RemapPending,
    /// No spare rows are left of its memory.
    WornOut(String),
    /// The driver's recommendation to bring it back.
    Recovery(Recovery),
}

impl Evidence {
    /// An event of which nothing but its number is known.
    #[must_use]
    pub fn event(code: u32) -> Self {
        Self::Event { event: DriverEvent::of(code), submitter: String::new() }
    }

    /// What a burn-in says; `sound` makes the proof of a GPU that passed, with a warning or none.
    #[must_use]
    pub fn of_burn_in(it: BurnInConclusion, sound: impl FnOnce(String) -> Self) -> Self {
        match it {
            BurnInConclusion::Sound { warning } => sound(warning),
            BurnInConclusion::Fault(why) => Self::Fault(why),
            BurnInConclusion::NeedsReset(why) => Self::NeedsReset(why),
            BurnInConclusion::Unclear(why) => Self::Unknown(why),
            BurnInConclusion::Hindered { why, stops_jobs } => Self::Hindered { why, stops_jobs },
        }
    }
}

/// A burn-in that is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BurnIn {
    pub gpu: GpuIndex,
    pub tier: BurnInTier,
    /// Which check of an idle moment it is: they take turns.
    pub turn: u32,
}

/// A reset that is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reset {
    pub gpu: GpuIndex,
    pub rung: ResetLevel,
}

/// The memory of a former life of the agent, from its disk. Spans are what was left then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptHealth {
    pub health: GpuHealth,
    pub proof: Option<SignedProof>,
    /// How long the proof holds yet.
    pub valid_for: Millis,
    pub history: History,
}

/// The events of a GPU in earlier lives of the agent. Spans are how long ago.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub quarantines: Vec<Millis>,
    pub resets: Vec<(ResetLevel, Millis)>,
    /// The reset that would bring it back.
    pub needs: Option<ResetLevel>,
    /// Its next proof is a soak, where there are soaks.
    pub needs_soak: bool,
    /// The machine was started since.
    pub is_restarted: bool,
    /// The rules ([`RULES`]) that it was quarantined by; zero for those of earlier releases.
    pub rules: u32,
}

/// A burn-in that is under way.
#[derive(Debug, Clone, Copy)]
struct Burning {
    it: BurnIn,
    /// The permit's; none where the site gives none, and for idle moments.
    number: Option<Revision>,
    since: Instant,
}

/// The health of a node's GPUs.
#[derive(Debug, Clone)]
pub struct Health {
    gpus: BTreeMap<GpuIndex, Gpu>,
    is_asked: bool,
    policy: Policy,
    tells_earlier: bool,
    /// GPUs that attempts use.
    busy: BTreeSet<GpuIndex>,
    burning: BTreeMap<GpuIndex, Burning>,
    /// The site's permits; none if it knows nothing of permits.
    permits: Option<Vec<BurnInPermit>>,
    /// The time, and what it is for people.
    now: Instant,
    wall: Timestamp,
}

impl Health {
    /// At the beginning of an agent's life. If a GPU was burning in or suspect then, only the worst
    /// is believed.
    #[must_use]
    pub fn new(
        now: Instant,
        gpus: impl IntoIterator<Item = (GpuIndex, Option<KeptHealth>)>,
    ) -> Self {
        let gpus = gpus.into_iter().map(|(index, kept)| (index, Gpu::new(now, kept))).collect();
        Self {
            gpus,
            is_asked: false,
            busy: BTreeSet::new(),
            policy: Policy::default(),
            tells_earlier: false,
            burning: BTreeMap::new(),
            permits: None,
            now,
            wall: Timestamp(0),
        }
    }

    /// The same, with a policy.
    #[must_use]
    pub fn with(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// Spreads over days when proofs are renewed, by a number that differs from node to node.
    #[must_use]
    pub fn staggered(mut self, by: u64) -> Self {
        for (index, gpu) in &mut self.gpus {
            let mixed = by.wrapping_add(u64::from(index.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            gpu.renewed_earlier = Millis(((mixed >> 32) * RENEWED_EARLIER_MAX) >> 32);
        }
        self
    }

    /// With what earlier lives found, the latest last.
    #[must_use]
    pub fn remembering(mut self, results: BTreeMap<GpuIndex, Vec<BurnInResult>>) -> Self {
        for (index, results) in results {
            let Some(gpu) = self.gpus.get_mut(&index) else { continue };
            results.into_iter().for_each(|it| results::add(&mut gpu.results, it));
        }
        self
    }

    /// True if the site wants to be told what earlier burn-ins found.
    pub fn handle_curiosity(&mut self, tells_earlier: bool) {
        self.tells_earlier = tells_earlier;
    }

    /// Burn-in results that the next life should know.
    pub fn results(&self) -> impl Iterator<Item = (GpuIndex, &[BurnInResult])> {
        self.gpus.iter().map(|(index, gpu)| (*index, gpu.results.as_slice()))
    }

    /// Takes in the site's orders, and which GPUs attempts use.
    pub fn handle_wishes(
        &mut self,
        is_asked: bool,
        withheld: &BTreeSet<GpuIndex>,
        released: &BTreeSet<GpuIndex>,
        busy: BTreeSet<GpuIndex>,
    ) {
        self.is_asked = is_asked;
        self.busy = busy;
        for (index, gpu) in &mut self.gpus {
            let is_withheld = withheld.contains(index);
            let is_quarantined = matches!(gpu.state, GpuState::Quarantined | GpuState::Rma);
            let is_let_go = gpu.is_withheld && !is_withheld && !is_quarantined;
            // What the site sees as suspect is let go, too.
            let is_hindered = gpu.state == GpuState::Healthy && gpu.obstacle().is_some();
            let is_suspect = gpu.state == GpuState::Suspect || is_hindered;
            let is_out = is_quarantined || is_suspect;
            if is_let_go || (is_out && released.contains(index)) {
                gpu.needs_soak |= is_quarantined;
                gpu.needs = None;
                gpu.forget_proof("an operator let it go; it must be burnt in");
            }
            gpu.is_withheld = is_withheld;
        }
    }

    /// Takes in the site's permits. A permit that nothing can come of is answered at once.
    pub fn handle_permits(
        &mut self,
        now: Instant,
        wall: Timestamp,
        permits: Option<&[BurnInPermit]>,
    ) {
        (self.now, self.wall) = (now, wall);
        self.permits = permits.map(<[_]>::to_vec);
        for permit in permits.unwrap_or_default() {
            let mut under_way = self.burning.values();
            let is_under_way = under_way.any(|it| it.number == Some(permit.number));
            let Some(gpu) = self.gpus.get_mut(&permit.index) else { continue };
            if is_under_way || gpu.has_answered(permit.number) {
                continue;
            }
            if let Some(why) = gpu.bars_burn_ins() {
                let why = String::from(why);
                gpu.answer(permit, BurnInEnd::Interrupted, why, (wall, Millis::ZERO));
            }
        }
    }

    /// A burn-in that must end before its end; whoever ended it says so.
    #[must_use]
    pub fn poll_interrupt(&self) -> Option<GpuIndex> {
        let permits = self.permits.as_ref()?;
        let is_named = |it: &Burning| {
            permits.iter().any(|of| of.index == it.it.gpu && Some(of.number) == it.number)
        };
        let mut bound = self.burning.values().filter(|it| it.it.tier != BurnInTier::T4);
        bound.find(|it| !is_named(it)).map(|it| it.it.gpu)
    }

    /// Something was learnt of a GPU.
    pub fn handle_evidence(&mut self, now: Instant, index: GpuIndex, evidence: Evidence) {
        let end = match &evidence {
            Evidence::Passed { warning, .. } => Some((BurnInEnd::Passed, warning.clone())),
            Evidence::Unknown(why) | Evidence::Hindered { why, .. } => {
                Some((BurnInEnd::Unknown, why.clone()))
            }
            Evidence::Fault(why) | Evidence::NeedsReset(why) => {
                Some((BurnInEnd::Fault, why.clone()))
            }
            Evidence::Warning(_)
            | Evidence::Answered
            | Evidence::Silent
            | Evidence::Refused(_)
            | Evidence::Event { .. }
            | Evidence::RemapPending
            | Evidence::WornOut(_)
            | Evidence::Recovery(_) => None,
        };
        let burnt = end.as_ref().and_then(|_| self.end_burn_in(now, index));
        let wall = self.wall_at(now);
        // Whether it is the GPU or the driver that is silent shows by the others.
        let answered_at = self.gpus.iter().filter(|(it, _)| **it != index);
        let others = answered_at.filter_map(|(_, gpu)| gpu.answered_at).max();
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        let is_hindered = matches!(evidence, Evidence::Hindered { .. });
        gpu.learn(now, evidence, others);
        let is_newly_hindered = is_hindered && gpu.is_newly_hindered();
        gpu.is_to_be_measured = false;
        let end =
            end.map(|(end, why)| (if gpu.is_quarantined() { BurnInEnd::Fault } else { end }, why));
        if let Some((burnt, (end, why))) = burnt.zip(end)
            && let Some(permit) = burnt.permit()
        {
            gpu.answer(&permit, end, why, (wall, now.since(burnt.since)));
            gpu.is_to_be_measured = true;
        }
        if is_newly_hindered {
            let others = self.gpus.iter_mut().filter(|(it, _)| **it != index);
            others.for_each(|(_, gpu)| gpu.is_in_question = true);
        }
    }

    /// Takes in the measurements of the last burn-in. True if it was judged, and is to be kept.
    pub fn handle_numbers(&mut self, index: GpuIndex, it: Compared) -> bool {
        let Some(gpu) = self.gpus.get_mut(&index) else { return false };
        // The numbers of an idle moment are nobody's.
        let is_its = core::mem::take(&mut gpu.is_to_be_measured);
        let Some(last) = gpu.last.as_mut().filter(|_| is_its) else { return false };
        last.numbers = it.measured.0.into_iter().take(NUMBERS_MAX).collect();
        (last.make, last.capped, last.digests) = (it.make, it.is_capped, it.digests);
        results::is_judged(last) && {
            results::add(&mut gpu.results, last.clone());
            true
        }
    }

    /// A burn-in ended before its end: nothing was learnt.
    pub fn handle_interrupted(&mut self, now: Instant, index: GpuIndex) {
        let burnt = self.end_burn_in(now, index);
        let wall = self.wall_at(now);
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        if gpu.state == GpuState::BurningIn {
            gpu.go_back(now);
        }
        if let Some((permit, burnt)) = burnt.and_then(|it| Some((it.permit()?, it))) {
            let why = String::from("it was ended before its end");
            gpu.answer(&permit, BurnInEnd::Interrupted, why, (wall, now.since(burnt.since)));
        }
    }

    fn end_burn_in(&mut self, now: Instant, index: GpuIndex) -> Option<Burning> {
        let burnt = self.burning.remove(&index)?;
        if burnt.it.tier == BurnInTier::T4
            && let Some(gpu) = self.gpus.get_mut(&index)
        {
            let took = now.since(burnt.since).max(SLICE_MIN);
            gpu.slice_at = now.after(Millis(took.0.saturating_mul(IDLE_SHARE - 1)));
            gpu.turn = gpu.turn.wrapping_add(1);
        }
        Some(burnt)
    }

    /// A reset ended; with a reason if it did not work.
    pub fn handle_reset(&mut self, index: GpuIndex, outcome: Result<(), String>) {
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        if gpu.state != GpuState::Resetting {
            return;
        }
        match outcome {
            Ok(()) => gpu.come_back("it was reset; it must be burnt in"),
            Err(why) => {
                gpu.state = GpuState::Quarantined;
                gpu.why = format!("a reset did not work: {why}");
            }
        }
    }

    /// Time has passed: proofs expire, and idle moments grow.
    pub fn handle_timeout(&mut self, now: Instant) {
        (self.wall, self.now) = (self.wall_at(now), now);
        for (index, gpu) in &mut self.gpus {
            if gpu.state == GpuState::Healthy && now >= gpu.expires_at {
                gpu.forget_proof("its proof has expired");
            }
            let is_proving = self.burning.get(index).is_some_and(|it| it.it.tier.proves());
            if is_proving || self.busy.contains(index) {
                gpu.idle_since = None;
            } else {
                gpu.idle_since.get_or_insert(now);
            }
        }
    }

    /// The next burn-in, if one is due; it is under way from here on.
    pub fn poll_burn_in(&mut self, now: Instant) -> Option<BurnIn> {
        // Suspected GPUs are looked at first, and idle moments are used last.
        let all = [&[BurnInTier::T1][..], &[BurnInTier::T2, BurnInTier::T3], &[BurnInTier::T4]];
        let permitted = self.permitted();
        let (index, tier, number) =
            permitted.or_else(|| all.iter().find_map(|tiers| self.next(now, tiers)))?;
        let gpu = self.gpus.get_mut(&index)?;
        let is_moment = tier == BurnInTier::T4 && number.is_none();
        // A suspect stays one, whatever a burn-in finds beside.
        if matches!(gpu.state, GpuState::Discovered | GpuState::Healthy) && !is_moment {
            gpu.state = GpuState::BurningIn;
            gpu.why = format!("{tier} is under way");
        }
        let it = BurnIn { gpu: index, tier, turn: gpu.turn };
        self.burning.insert(index, Burning { it, number, since: now });
        Some(it)
    }

    fn wall_at(&self, now: Instant) -> Timestamp {
        Timestamp(self.wall.0.saturating_add(now.since(self.now).0))
    }

    /// Nothing uses it, and no other is burnt in for the same.
    fn may_begin(&self, index: GpuIndex, tier: BurnInTier) -> bool {
        let is_used = self.busy.contains(&index) || self.burning.contains_key(&index);
        let mut others = self.burning.values();
        !is_used && others.all(|it| it.it.tier.proves() != tier.proves())
    }

    fn permitted(&self) -> Option<(GpuIndex, BurnInTier, Option<Revision>)> {
        let is_open = |it: &&BurnInPermit| {
            let gpu = self.gpus.get(&it.index);
            self.may_begin(it.index, it.tier)
                && gpu.is_some_and(|gpu| {
                    let is_due = gpu.bars_burn_ins().is_none() && gpu.may_be_tried(self.now);
                    is_due && !gpu.has_answered(it.number)
                })
        };
        let permit = self.permits.as_ref()?.iter().find(is_open)?;
        Some((permit.index, permit.tier, Some(permit.number)))
    }

    /// The next burn-in without a permit: idle moments alone where the site gives permits.
    fn next(
        &self,
        now: Instant,
        tiers: &[BurnInTier],
    ) -> Option<(GpuIndex, BurnInTier, Option<Revision>)> {
        let is_free = self.permits.is_none() || tiers == [BurnInTier::T4];
        if !self.is_asked || !is_free {
            return None;
        }
        let next = |(index, gpu): (&GpuIndex, &Gpu)| {
            let tier = gpu.due(now, self.policy).filter(|tier| tiers.contains(tier))?;
            let may_begin = !gpu.is_withheld && self.may_begin(*index, tier);
            may_begin.then_some((gpu.tested_at, *index, tier))
        };
        // Those that are tried again and again must not keep others waiting.
        let (_, index, tier) = self.gpus.iter().filter_map(next).min_by_key(|(at, ..)| *at)?;
        Some((index, tier, None))
    }

    /// True if nothing can come of a burn-in of it any more.
    #[must_use]
    pub fn is_barred(&self, index: GpuIndex) -> bool {
        self.gpus.get(&index).is_some_and(Gpu::is_quarantined)
    }

    /// The next reset, if one is due; it is under way from here on. Nothing uses its GPU, and if the
    /// machine is restarted, nothing uses any.
    pub fn poll_reset(&mut self, now: Instant) -> Option<Reset> {
        let is_under_way = self.gpus.values().any(|gpu| gpu.state == GpuState::Resetting);
        if !self.is_asked || !self.policy.resets || is_under_way {
            return None;
        }
        let is_node_free = self.busy.is_empty() && self.burning.is_empty();
        for (index, gpu) in &mut self.gpus {
            let is_free = !self.busy.contains(index) && !self.burning.contains_key(index);
            let is_open = matches!(gpu.state, GpuState::Quarantined | GpuState::Suspect);
            let Some(needed) = gpu.needs.filter(|_| is_free && is_open) else { continue };
            match gpu.ladder.rung(moment(now), needed) {
                None => {
                    gpu.needs = None;
                    if !gpu.why.ends_with(NO_HELP) {
                        gpu.why.push_str(NO_HELP);
                    }
                }
                Some(rung) if rung == ResetLevel::Gpu || is_node_free => {
                    gpu.ladder.note(moment(now), rung);
                    gpu.state = GpuState::Resetting;
                    gpu.proof = None;
                    gpu.why = format!("a reset is under way ({rung}): {}", gpu.why);
                    return Some(Reset { gpu: *index, rung });
                }
                Some(_) => {}
            }
        }
        None
    }

    /// GPUs that a proof vouches for, and that work as far as is known.
    pub fn healthy(&self) -> impl Iterator<Item = GpuIndex> {
        let is_healthy = |gpu: &Gpu| gpu.state == GpuState::Healthy && gpu.obstacle().is_none();
        self.gpus.iter().filter(move |(_, gpu)| is_healthy(gpu)).map(|(index, _)| *index)
    }

    /// The report to the site.
    #[must_use]
    pub fn reports(&self) -> Vec<GpuReport> {
        let report = |(index, gpu): (&GpuIndex, &Gpu)| {
            let is_open = match gpu.state {
                GpuState::Healthy | GpuState::Discovered | GpuState::BurningIn => true,
                GpuState::Suspect | GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => {
                    false
                }
            };
            let (state, why) = match gpu.obstacle() {
                _ if gpu.is_withheld && is_open => {
                    (GpuState::Suspect, String::from("its site holds it back"))
                }
                Some(why) if gpu.state == GpuState::Healthy => (GpuState::Suspect, why.into()),
                Some(why) if gpu.state == GpuState::Discovered => (gpu.state, why.into()),
                Some(_) | None => (gpu.state, gpu.advised(self.policy)),
            };
            let is_shown = matches!(state, GpuState::Healthy | GpuState::Suspect);
            let proof = gpu.proof.clone().filter(|_| is_shown);
            let due = gpu
                .wants(self.now, self.policy)
                .filter(|_| self.permits.is_some() && !gpu.is_withheld);
            let health = GpuHealth::new(*index, state, why);
            let last = gpu.last.clone();
            let passed = proof.as_ref().and_then(|proof| gpu.passed(self.now, proof));
            let earlier = self.tells_earlier.then(|| results::before(&gpu.results, &last));
            GpuReport { health, proof, due, last, passed, earlier }
        };
        self.gpus.iter().map(report).collect()
    }

    /// True if reports say something else than those that were told: a proof that grows older is no news.
    #[must_use]
    pub fn is_news(reports: &[GpuReport], told: &[GpuReport]) -> bool {
        let is_as_told = |(now, told): (&GpuReport, &GpuReport)| {
            let GpuReport { health, proof, due, last, passed, earlier } = now;
            let of = |passed: &Option<ProofSummary>| passed.map(|it| (it.tier, it.at));
            *health == told.health
                && *proof == told.proof
                && *due == told.due
                && *last == told.last
                && of(passed) == of(&told.passed)
                && *earlier == told.earlier
        };
        reports.len() != told.len() || !reports.iter().zip(told).all(is_as_told)
    }

    /// The memory for the next life of the agent.
    #[must_use]
    pub fn kept(&self, now: Instant) -> Vec<KeptHealth> {
        let kept = |(index, gpu): (&GpuIndex, &Gpu)| KeptHealth {
            health: GpuHealth::new(*index, gpu.state, gpu.why.clone()),
            proof: gpu.proof.clone(),
            valid_for: gpu.expires_at.since(now),
            history: gpu.history(now),
        };
        self.gpus.iter().map(kept).collect()
    }
}

impl Burning {
    fn permit(&self) -> Option<BurnInPermit> {
        let BurnIn { gpu, tier, .. } = self.it;
        self.number.map(|number| BurnInPermit { index: gpu, number, tier })
    }
}

#[cfg(test)]
mod tests;
