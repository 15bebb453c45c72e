//! The health state machine of a node's GPUs, and the choice of the next burn-in or reset.
//!
//! ```text
//!   discovered ─▶ burning in ─▶ healthy ⇄ suspect ─▶ quarantined ─▶ rma
//!        ▲                                                │  ▲
//!        └─ its proof has expired;            resetting ◀─┘  └─ no reset helped
//!           released by an operator; reset ◀────────┘
//! ```
//!
//! Only evidence about the GPU itself counts against it. A driver that refuses calls or is not
//! ready, another process on the GPU, the machine's heat and power, and application crashes do not.
//! For these the GPU may accept no new attempts for a while, but its running attempts continue and
//! it is never quarantined.
//!
//! # Invariants
//! * A GPU is healthy only if it passed a burn-in and the proof has not expired.
//! * A quarantined GPU becomes healthy only through a burn-in. Before that, an operator must
//!   release it, or it must be reset at the driver's request with the operator's reset command.
//! * A GPU that an attempt uses is neither burnt in nor reset. At a time, at most one GPU of a node
//!   is burnt in for a proof, and at most one for a short check.
//! * Idle checks use at most 1 % of a GPU's idle time.
//! * If the site issues permits, only idle checks run without one. Each permit is answered, with a
//!   result or with the reason why there is none.
//! * A missing result is never a pass. [`TRIES_MAX`] inconclusive burn-ins in a row lead to a
//!   quarantine. A burn-in that could not run is retried with exponential backoff.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::gpu::{
    BurnInEnd, BurnInPermit, BurnInResult, BurnInTier, GpuHealth, GpuReport, GpuState, NUMBERS_MAX,
    SignedProof,
};
use specs::id::{GpuIndex, Revision};
use specs::released::gpu::QuarantineCause;
use specs::unit::{Instant, Millis, Timestamp};

use crate::burn_in::conclusion::BurnInConclusion;
use crate::burn_in::measured::Compared;
use crate::report_filter::is_same_report;
use crate::runner::Runner;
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

/// How long a proof is valid.
pub const PROOF_SPAN: Millis = Millis(7 * DAY);
/// How long before its expiry a proof is renewed, if the site issues permits.
const RENEWED_BEFORE: Millis = Millis(DAY);
/// The largest jitter of a renewal. Proofs from the same day are renewed on different days.
const RENEWED_EARLIER_MAX: u64 = 2 * DAY;
/// The number of inconclusive burn-ins in a row that leads to a quarantine.
pub const TRIES_MAX: u32 = 3;
/// The number of unanswered counter readings in a row after which a GPU counts as unreachable.
pub const SILENCES_MAX: u32 = 3;
/// The first delay after a burn-in that could not run. It doubles with each retry.
pub const RETRY_FIRST: Millis = Millis(10_000);
pub const RETRY_MAX: Millis = Millis(10 * MINUTE);
/// The interval between the short burn-ins of a suspect GPU. It must also have had no warning for
/// this long before a passed burn-in clears it.
pub const CLEAN_SPAN: Millis = Millis(10 * MINUTE);
/// A GPU is checked if programs of this many users crashed on it within [`PROGRAM_EVENTS_SPAN`].
const SUBMITTERS_MAX: usize = 2;
const PROGRAM_EVENTS_SPAN: Millis = Millis(DAY);
/// A GPU is to be replaced after this many quarantines within [`QUARANTINES_SPAN`].
const QUARANTINES_MAX: usize = 3;
const QUARANTINES_SPAN: Millis = Millis(14 * DAY);

/// Appended to the reason when all reset levels have been tried.
const NO_HELP: &str = "; no reset helped, so repair or replace it";

/// Idle checks use one part in this many of the idle time.
const IDLE_SHARE: u64 = 100;
/// The least duration that an idle check counts for.
const SLICE_MIN: Millis = Millis(1_000);

/// Milliseconds on this incarnation's clock. Events of an earlier incarnation may be negative.
type Moment = i64;

fn moment(at: Instant) -> Moment {
    Moment::try_from(at.0).unwrap_or(Moment::MAX)
}

fn span(duration: Millis) -> Moment {
    Moment::try_from(duration.0).unwrap_or(Moment::MAX)
}

/// The node's settings for burn-ins and resets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// A GPU that was never proven, or was reset or repaired, needs a soak test.
    pub soaks: bool,
    /// How long a GPU must have been idle before idle checks run on it.
    pub idle_after: Millis,
    /// A reset command is configured.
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
    /// A burn-in found no fault. `warning` is its most severe warning, or empty. It is only
    /// informational.
    Passed { tier: BurnInTier, proof: SignedProof, warning: String },
    /// A burn-in, or the counters, found a fault.
    Fault(String),
    /// A burn-in found only problems that a reset fixes.
    NeedsReset(String),
    /// The GPU should be checked.
    Warning(String),
    /// A burn-in was inconclusive.
    Unknown(String),
    /// A burn-in could not be run or judged, for a reason outside the GPU.
    Hindered {
        why: String,
        /// Jobs would fail for the same reason.
        stops_jobs: bool,
    },
    /// The counters were read. Any findings follow as further evidence.
    Answered,
    /// The counters could not be read in time, or the driver does not know the GPU.
    Silent,
    /// The management library returned an error. That is no evidence about any GPU.
    Refused(String),
    /// The driver reported an event.
    Event {
        event: DriverEvent,
        /// The submitter of the job that used the GPU. Empty if unknown.
        submitter: String,
    },
    /// Rows of its memory are to be remapped at the next reset.
    RemapPending,
    /// No spare rows are left of its memory.
    WornOut(String),
    /// The recovery action that the driver recommends.
    Recovery(Recovery),
}

impl Evidence {
    /// An event of which only the code is known.
    #[must_use]
    pub fn event(code: u32) -> Self {
        Self::Event { event: DriverEvent::of(code), submitter: String::new() }
    }

    /// The evidence from a burn-in. `sound` builds it for a GPU that passed, from the warning.
    #[must_use]
    pub fn of_burn_in(conclusion: BurnInConclusion, sound: impl FnOnce(String) -> Self) -> Self {
        match conclusion {
            BurnInConclusion::Sound { warning } => sound(warning),
            BurnInConclusion::Fault(why) => Self::Fault(why),
            BurnInConclusion::NeedsReset(why) => Self::NeedsReset(why),
            BurnInConclusion::Unclear(why) => Self::Unknown(why),
            BurnInConclusion::Hindered { why, stops_jobs } => Self::Hindered { why, stops_jobs },
        }
    }
}

/// A burn-in to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BurnIn {
    pub gpu: GpuIndex,
    pub tier: BurnInTier,
    /// Selects the idle check to run. The checks rotate.
    pub turn: u32,
}

/// A reset to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reset {
    pub gpu: GpuIndex,
    pub rung: ResetLevel,
}

/// A GPU's health as an earlier incarnation stored it on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptHealth {
    pub health: GpuHealth,
    pub proof: Option<SignedProof>,
    /// The remaining validity of the proof.
    pub valid_for: Millis,
    pub history: History,
}

/// A GPU's events in earlier incarnations. The durations are their ages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub quarantines: Vec<Millis>,
    pub resets: Vec<(ResetLevel, Millis)>,
    /// The causes of its current quarantine. Earlier releases store none.
    pub causes: Vec<QuarantineCause>,
    /// The reset that it needs.
    pub needs: Option<ResetLevel>,
    /// Its next proof needs a soak test, if the policy has them.
    pub needs_soak: bool,
    /// The machine has been restarted since.
    pub is_restarted: bool,
    /// The version of the quarantine rules ([`RULES`]). Zero for earlier releases.
    pub rules: u32,
}

/// A burn-in in progress.
#[derive(Debug, Clone, Copy)]
struct Burning {
    burn_in: BurnIn,
    /// The number of its permit. None for an idle check, and if the site issues no permits.
    number: Option<Revision>,
    since: Instant,
}

/// The health of a node's GPUs.
#[derive(Debug, Clone)]
pub struct Health {
    gpus: BTreeMap<GpuIndex, Gpu>,
    /// The site requires proofs.
    is_asked: bool,
    policy: Policy,
    /// The site requests the results of earlier burn-ins.
    sends_history: bool,
    /// GPUs that attempts use.
    busy: BTreeSet<GpuIndex>,
    burning: BTreeMap<GpuIndex, Burning>,
    /// The site's permits. None if the site does not support them.
    permits: Option<Vec<BurnInPermit>>,
    /// The latest monotonic time, and the wall-clock time that corresponds to it.
    now: Instant,
    wall: Timestamp,
}

impl Health {
    /// The state at the start of an incarnation. A GPU that was burning in or suspect loses its
    /// proof.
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
            sends_history: false,
            burning: BTreeMap::new(),
            permits: None,
            now,
            wall: Timestamp(0),
        }
    }

    /// Sets the policy.
    #[must_use]
    pub fn with(self, policy: Policy) -> Self {
        Self { policy, ..self }
    }

    /// Lets a quick burn-in admit the GPUs, as on a temporary node. They get no proofs.
    #[must_use]
    pub fn without_proofs(mut self) -> Self {
        self.gpus.values_mut().for_each(|gpu| gpu.needs_no_proof = true);
        self
    }

    /// Spreads the renewal of proofs over days. `by` is a seed that differs between nodes.
    #[must_use]
    pub fn staggered(mut self, by: u64) -> Self {
        for (index, gpu) in &mut self.gpus {
            let mixed = by.wrapping_add(u64::from(index.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            gpu.renewed_earlier = Millis(((mixed >> 32) * RENEWED_EARLIER_MAX) >> 32);
        }
        self
    }

    /// Adds the burn-in results of earlier incarnations, the latest last.
    #[must_use]
    pub fn remembering(mut self, results: BTreeMap<GpuIndex, Vec<BurnInResult>>) -> Self {
        for (index, results) in results {
            let Some(gpu) = self.gpus.get_mut(&index) else { continue };
            results.into_iter().for_each(|it| results::add(&mut gpu.results, it));
        }
        self
    }

    /// Sets whether reports include the results of earlier burn-ins.
    pub fn set_sends_history(&mut self, sends_history: bool) {
        self.sends_history = sends_history;
    }

    /// The burn-in results to store for the next incarnation.
    pub fn results(&self) -> impl Iterator<Item = (GpuIndex, &[BurnInResult])> {
        self.gpus.iter().map(|(index, gpu)| (*index, gpu.results.as_slice()))
    }

    /// Applies the runner's last orders and the passing of time. `busy` are the GPUs that attempts
    /// use.
    pub fn follow_runner(
        &mut self,
        now: Instant,
        wall: Timestamp,
        runner: &Runner,
        busy: BTreeSet<GpuIndex>,
    ) {
        self.handle_orders(
            runner.is_asked_for_proofs(),
            runner.withheld(),
            runner.released(),
            busy,
        );
        self.set_sends_history(runner.sends_history());
        self.handle_timeout(now);
        self.handle_permits(now, wall, runner.permits(now));
    }

    /// Applies the site's orders, and records which GPUs attempts use.
    pub fn handle_orders(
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
            let is_uncordoned = gpu.is_withheld && !is_withheld && !is_quarantined;
            // A release applies to every GPU that is reported as suspect.
            let is_hindered = gpu.state == GpuState::Healthy && gpu.obstacle().is_some();
            let is_suspect = gpu.state == GpuState::Suspect || is_hindered;
            let is_out = is_quarantined || is_suspect;
            if is_uncordoned || (is_out && released.contains(index)) {
                gpu.needs_soak |= is_quarantined;
                gpu.needs = None;
                gpu.forget_proof("released by an operator; waiting for a burn-in");
            }
            gpu.is_withheld = is_withheld;
        }
    }

    /// Replaces the site's permits. A permit for a GPU that cannot be burnt in is answered at once.
    pub fn handle_permits(
        &mut self,
        now: Instant,
        wall: Timestamp,
        permits: Option<&[BurnInPermit]>,
    ) {
        self.now = now;
        self.wall = wall;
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
                gpu.answer(permit, BurnInEnd::Interrupted, why, wall, Millis::ZERO);
            }
        }
    }

    /// The GPU of a burn-in that has lost its permit. The caller stops that burn-in and then calls
    /// [`Health::handle_interrupted`].
    #[must_use]
    pub fn poll_interrupt(&self) -> Option<GpuIndex> {
        let permits = self.permits.as_ref()?;
        for Burning { burn_in, number, .. } in self.burning.values() {
            let is_permitted =
                permits.iter().any(|it| it.index == burn_in.gpu && Some(it.number) == *number);
            if burn_in.tier != BurnInTier::T4 && !is_permitted {
                return Some(burn_in.gpu);
            }
        }
        None
    }

    /// Applies evidence about a GPU.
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
        // The other GPUs show whether this GPU or the whole driver is unresponsive.
        let answered_at = self.gpus.iter().filter(|(it, _)| **it != index);
        let others = answered_at.filter_map(|(_, gpu)| gpu.answered_at).max();
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        let is_hindered = matches!(evidence, Evidence::Hindered { .. });
        gpu.handle_evidence(now, evidence, others);
        let is_newly_hindered = is_hindered && gpu.is_newly_hindered();
        gpu.is_to_be_measured = false;
        let end =
            end.map(|(end, why)| (if gpu.is_quarantined() { BurnInEnd::Fault } else { end }, why));
        if let Some((burnt, (end, why))) = burnt.zip(end)
            && let Some(permit) = burnt.permit()
        {
            gpu.answer(&permit, end, why, wall, now.since(burnt.since));
            gpu.is_to_be_measured = true;
        }
        if is_newly_hindered {
            let others = self.gpus.iter_mut().filter(|(it, _)| **it != index);
            others.for_each(|(_, gpu)| gpu.is_in_question = true);
        }
    }

    /// Adds the measurements of the last burn-in. Returns true if that burn-in has a verdict, so
    /// that its result should be stored.
    pub fn handle_numbers(&mut self, index: GpuIndex, compared: Compared) -> bool {
        let Some(gpu) = self.gpus.get_mut(&index) else { return false };
        // The measurements of an idle check belong to no result.
        let is_expected = core::mem::take(&mut gpu.is_to_be_measured);
        let Some(last) = gpu.last.as_mut().filter(|_| is_expected) else { return false };
        let last = Arc::make_mut(last);
        last.numbers = compared.measured.0.into_iter().take(NUMBERS_MAX).collect();
        last.make = compared.make;
        last.capped = compared.is_capped;
        last.digests = compared.digests;
        if !results::is_judged(last) {
            return false;
        }
        results::add(&mut gpu.results, last.clone());
        true
    }

    /// Records that a burn-in was stopped early, without a result.
    pub fn handle_interrupted(&mut self, now: Instant, index: GpuIndex) {
        let burnt = self.end_burn_in(now, index);
        let wall = self.wall_at(now);
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        if gpu.state == GpuState::BurningIn {
            gpu.restore_state(now);
        }
        if let Some(burnt) = burnt
            && let Some(permit) = burnt.permit()
        {
            let why = String::from("the burn-in was interrupted");
            gpu.answer(&permit, BurnInEnd::Interrupted, why, wall, now.since(burnt.since));
        }
    }

    fn end_burn_in(&mut self, now: Instant, index: GpuIndex) -> Option<Burning> {
        let burnt = self.burning.remove(&index)?;
        if burnt.burn_in.tier == BurnInTier::T4
            && let Some(gpu) = self.gpus.get_mut(&index)
        {
            let took = now.since(burnt.since).max(SLICE_MIN);
            gpu.slice_at = now.after(Millis(took.0.saturating_mul(IDLE_SHARE - 1)));
            gpu.turn = gpu.turn.wrapping_add(1);
        }
        Some(burnt)
    }

    /// Records the outcome of a reset.
    pub fn handle_reset(&mut self, index: GpuIndex, outcome: Result<(), String>) {
        let Some(gpu) = self.gpus.get_mut(&index) else { return };
        if gpu.state != GpuState::Resetting {
            return;
        }
        match outcome {
            Ok(()) => gpu.recover("it was reset; waiting for a burn-in"),
            Err(why) => {
                gpu.state = GpuState::Quarantined;
                gpu.why = format!("the reset failed: {why}");
            }
        }
    }

    /// Expires proofs, and tracks how long GPUs have been idle.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.wall = self.wall_at(now);
        self.now = now;
        for (index, gpu) in &mut self.gpus {
            if gpu.state == GpuState::Healthy && now >= gpu.expires_at {
                gpu.forget_proof("its health proof has expired; waiting for a burn-in");
            }
            let is_proving = self.burning.get(index).is_some_and(|it| it.burn_in.tier.proves());
            if is_proving || self.busy.contains(index) {
                gpu.idle_since = None;
            } else {
                gpu.idle_since.get_or_insert(now);
            }
        }
    }

    /// The next burn-in, if one is due. It counts as in progress from now on.
    pub fn poll_burn_in(&mut self, now: Instant) -> Option<BurnIn> {
        let (index, tier, number) = match self.next_permit() {
            Some(permit) => (permit.index, permit.tier, Some(permit.number)),
            None => {
                // Checks of suspect GPUs are first, and idle checks are last.
                let (index, tier) = self
                    .next_due(now, &[BurnInTier::T1])
                    .or_else(|| self.next_due(now, &[BurnInTier::T2, BurnInTier::T3]))
                    .or_else(|| self.next_due(now, &[BurnInTier::T4]))?;
                (index, tier, None)
            }
        };
        let gpu = self.gpus.get_mut(&index)?;
        let is_idle_check = tier == BurnInTier::T4 && number.is_none();
        // A suspect GPU stays suspect during a burn-in.
        if matches!(gpu.state, GpuState::Discovered | GpuState::Healthy) && !is_idle_check {
            gpu.state = GpuState::BurningIn;
            gpu.why = format!("a {tier} burn-in is running");
        }
        let burn_in = BurnIn { gpu: index, tier, turn: gpu.turn };
        self.burning.insert(index, Burning { burn_in, number, since: now });
        Some(burn_in)
    }

    fn wall_at(&self, now: Instant) -> Timestamp {
        Timestamp(self.wall.0.saturating_add(now.since(self.now).0))
    }

    /// True if the GPU is unused, and no burn-in of the same kind (proof or check) is in progress.
    fn may_begin(&self, index: GpuIndex, tier: BurnInTier) -> bool {
        let is_used = self.busy.contains(&index) || self.burning.contains_key(&index);
        let mut others = self.burning.values();
        !is_used && others.all(|other| other.burn_in.tier.proves() != tier.proves())
    }

    /// The first unanswered permit whose burn-in can begin.
    fn next_permit(&self) -> Option<&BurnInPermit> {
        self.permits.as_ref()?.iter().find(|permit| {
            let Some(gpu) = self.gpus.get(&permit.index) else { return false };
            self.may_begin(permit.index, permit.tier)
                && gpu.bars_burn_ins().is_none()
                && gpu.may_be_tried(self.now)
                && !gpu.has_answered(permit.number)
        })
    }

    /// The next burn-in of these tiers that needs no permit. If the site issues permits, only idle
    /// checks need none.
    fn next_due(&self, now: Instant, tiers: &[BurnInTier]) -> Option<(GpuIndex, BurnInTier)> {
        let needs_permit = self.permits.is_some() && tiers != [BurnInTier::T4];
        if !self.is_asked || needs_permit {
            return None;
        }
        let due = self.gpus.iter().filter_map(|(index, gpu)| {
            let tier = gpu.due(now, self.policy).filter(|tier| tiers.contains(tier))?;
            let may_begin = !gpu.is_withheld && self.may_begin(*index, tier);
            may_begin.then_some((gpu.tested_at, *index, tier))
        });
        // The least recently tested GPU is first, so that retries of one starve no other.
        let (_, index, tier) = due.min_by_key(|(tested_at, ..)| *tested_at)?;
        Some((index, tier))
    }

    /// True if the GPU is quarantined, so that a burn-in of it is pointless.
    #[must_use]
    pub fn is_barred(&self, index: GpuIndex) -> bool {
        self.gpus.get(&index).is_some_and(Gpu::is_quarantined)
    }

    /// True if the GPU is quarantined, by the agent or by its site.
    #[must_use]
    pub fn is_out_of_service(&self, index: GpuIndex) -> bool {
        self.gpus.get(&index).is_some_and(|gpu| gpu.is_quarantined() || gpu.is_withheld)
    }

    /// True while the reset of a GPU is in progress.
    #[must_use]
    pub fn is_resetting(&self) -> bool {
        self.gpus.values().any(|gpu| gpu.state == GpuState::Resetting)
    }

    /// The next reset, if one is due. It counts as in progress from now on. Its GPU is unused, and
    /// for a restart of the machine all GPUs are.
    pub fn poll_reset(&mut self, now: Instant) -> Option<Reset> {
        if !self.is_asked || !self.policy.resets || self.is_resetting() {
            return None;
        }
        let is_node_free = self.busy.is_empty() && self.burning.is_empty();
        for (index, gpu) in &mut self.gpus {
            let is_free = !self.busy.contains(index) && !self.burning.contains_key(index);
            let is_open = matches!(gpu.state, GpuState::Quarantined | GpuState::Suspect);
            let Some(needed) = gpu.needs.filter(|_| is_free && is_open) else { continue };
            match gpu.escalation.next_level(moment(now), needed) {
                None => {
                    gpu.needs = None;
                    if !gpu.why.ends_with(NO_HELP) {
                        gpu.why.push_str(NO_HELP);
                    }
                }
                Some(rung) if rung == ResetLevel::Gpu || is_node_free => {
                    gpu.escalation.record(moment(now), rung);
                    gpu.state = GpuState::Resetting;
                    // After a failed reset, the driver alone cannot end the quarantine.
                    gpu.causes = Vec::from([QuarantineCause::Other]);
                    gpu.proof = None;
                    gpu.why = format!("a {rung} reset is in progress: {}", gpu.why);
                    return Some(Reset { gpu: *index, rung });
                }
                Some(_) => {}
            }
        }
        None
    }

    /// The GPUs that have a valid proof and no known problem.
    pub fn healthy(&self) -> impl Iterator<Item = GpuIndex> {
        self.gpus
            .iter()
            .filter(|(_, gpu)| gpu.state == GpuState::Healthy && gpu.obstacle().is_none())
            .map(|(index, _)| *index)
    }

    /// The reports to the site.
    #[must_use]
    pub fn reports(&self) -> Vec<GpuReport> {
        self.gpus.iter().map(|(index, gpu)| self.report(*index, gpu)).collect()
    }

    fn report(&self, index: GpuIndex, gpu: &Gpu) -> GpuReport {
        let is_in_service = match gpu.state {
            GpuState::Healthy | GpuState::Discovered | GpuState::BurningIn => true,
            GpuState::Suspect | GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => {
                false
            }
        };
        let (state, why) = match gpu.obstacle() {
            _ if gpu.is_withheld && is_in_service => {
                (GpuState::Suspect, String::from("cordoned until `federation gpu release`"))
            }
            Some(why) if gpu.state == GpuState::Healthy => (GpuState::Suspect, why.into()),
            Some(why) if gpu.state == GpuState::Discovered => (gpu.state, why.into()),
            Some(_) | None => (gpu.state, gpu.reason_with_advice(self.policy)),
        };
        let sends_proof = matches!(state, GpuState::Healthy | GpuState::Suspect);
        let proof = gpu.proof.clone().filter(|_| sends_proof);
        let requests_permits = self.permits.is_some() && !gpu.is_withheld;
        // The leader would otherwise request the history of each new node later, with all its results.
        let is_new = self.is_asked && self.gpus.values().all(|gpu| gpu.results.is_empty());
        GpuReport {
            health: GpuHealth::new(index, state, why),
            due: gpu.needed_permit(self.now, self.policy).filter(|_| requests_permits),
            last: gpu.last.clone(),
            passed: proof.as_ref().and_then(|proof| gpu.proof_summary(self.now, proof)),
            earlier: (self.sends_history || is_new)
                .then(|| results::before(&gpu.results, gpu.last.as_deref())),
            proof,
        }
    }

    /// True if the reports differ from those that were sent, apart from the ages of proofs.
    #[must_use]
    pub fn is_news(reports: &[GpuReport], sent: &[GpuReport]) -> bool {
        reports.len() != sent.len() || !reports.iter().zip(sent).all(|(a, b)| is_same_report(a, b))
    }

    /// The state to store for the next incarnation.
    #[must_use]
    pub fn kept(&self, now: Instant) -> Vec<KeptHealth> {
        let kept = self.gpus.iter().map(|(index, gpu)| KeptHealth {
            health: GpuHealth::new(*index, gpu.state, gpu.why.clone()),
            proof: gpu.proof.clone(),
            valid_for: gpu.expires_at.since(now),
            history: gpu.history(now),
        });
        kept.collect()
    }
}

impl Burning {
    fn permit(&self) -> Option<BurnInPermit> {
        let BurnIn { gpu, tier, .. } = self.burn_in;
        self.number.map(|number| BurnInPermit { index: gpu, number, tier })
    }
}

#[cfg(test)]
mod tests;
