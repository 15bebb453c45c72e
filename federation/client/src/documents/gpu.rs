//! GPUs and their proofs.

use serde_json::Value;
use specs::gpu::{BurnInTier, GpuState};
use specs::id::JobId;
use specs::unit::Timestamp;
use specs::wire::client::{GpuView, ProofView};

use super::burn_in::{BurnInResultDocument, MismatchDocument, SlowMetricDocument, at_fault};
use super::{CellStyle, Item, Listed, each, to_json};
use crate::display::{self, texts};

pub fn state(view: &GpuView) -> String {
    let state = view.state.map_or_else(|| "unchecked".into(), |state| state.to_string());
    if view.spared { format!("{state} (spared)") } else { state }
}

fn jobs(view: &GpuView) -> &[JobId] {
    if view.sharing_jobs.is_empty() { view.job.as_slice() } else { &view.sharing_jobs }
}

pub fn jobs_text(view: &GpuView) -> Option<String> {
    view.job.map(|_| texts(jobs(view)).join(","))
}

/// Why the GPU accepts no new jobs, or why it perhaps should not.
pub fn why(view: &GpuView) -> String {
    let wanted = view.wanted.map(|tier| match view.permitted {
        Some(_) => format!("a {tier} burn-in is requested, and may start"),
        None => format!("a {tier} burn-in is requested"),
    });
    let reported = Some(view.why.clone()).filter(|why| !why.is_empty());
    let renewed = view.permitted.map(|tier| format!("a {tier} burn-in may start"));
    let reasons = [view.withheld.clone(), reported, wanted, renewed, at_fault(view)];
    reasons.into_iter().flatten().next().unwrap_or_default()
}

document! {
    /// A GPU of the site.
    pub struct GpuDocument(view: &GpuView) {
        node: String = view.node.to_string(),
        /// Its index on the node.
        index: u16 = view.index.0,
        class: String = view.class.to_string(),
        uuid: String = view.uuid.clone(),
        memory_mib: u64 = view.memory_mib,
        /// `discovered`, `burning-in`, `healthy`, `suspect`, `quarantined`, `resetting` or `rma`;
        /// null if the site does not require proofs.
        state: Option<&'static str> = view.state.map(GpuState::as_str),
        /// The reason for the state; may be empty.
        why: String = view.why.clone(),
        /// Jobs may run on it.
        fit: bool = view.fit,
        /// Why an operator cordoned it; null if it is not cordoned.
        withheld: Option<String> = view.withheld.clone(),
        /// It is quarantined, but its job continues because too many GPUs are quarantined.
        spared: bool = view.spared,
        /// The burn-in, `t0` to `t4`, that is required before it runs jobs again.
        wanted: Option<&'static str> = view.wanted.map(BurnInTier::as_str),
        /// The burn-in, `t0` to `t4`, that the site permits at present.
        permitted: Option<&'static str> = view.permitted.map(BurnInTier::as_str),
        /// Null unless a burn-in was reported to the current leader.
        last_burn_in: Option<BurnInResultDocument> = view.last.as_ref().map(Into::into),
        /// The measurements in which it is slower than comparable GPUs.
        behind: Vec<SlowMetricDocument> = each(&view.behind),
        /// The digests in which it differs from comparable GPUs.
        differs: Vec<MismatchDocument> = each(&view.differs),
        /// The first of `jobs`.
        job: Option<String> = view.job.map(|job| job.to_string()),
        /// The ids of its jobs; several if they share it.
        jobs: Vec<String> = texts(jobs(view)),
        /// The peer to which it is granted.
        granted_to: Option<String> = view.granted_to.as_ref().map(ToString::to_string),
        /// The current and future reservations that include its node.
        reservations: Vec<String> = texts(&view.reservations),
        /// Null unless a proof was reported to the current leader.
        proof: Option<ProofDocument> = view.proof.as_ref().map(Into::into),
    }
}

document! {
    /// The proof that a GPU has passed a burn-in.
    pub struct ProofDocument(proof: &ProofView) {
        /// The burn-in, `t0` to `t4`.
        tier: &'static str = proof.tier.as_str(),
        /// Milliseconds since 1970.
        passed_at: Option<u64> = display::moment_ms(proof.passed_at),
        valid_for_ms: u64 = proof.valid_for.0,
        /// The SHA-256 of the kernels, in hexadecimal digits.
        kernels: String = proof.kernels.clone(),
        agent: String = proof.agent.clone(),
        /// The product baseline that the GPU was checked against.
        baseline: Option<String> = (!proof.baseline.is_empty()).then(|| proof.baseline.clone()),
    }
}

/// As [`jobs_text`], with the number of a job that has the GPU to itself.
fn short_jobs_text(view: &GpuView) -> Option<String> {
    let alone = view.numbered_job.as_ref().filter(|_| view.sharing_jobs.len() <= 1);
    alone.map(super::job::mention).or_else(|| jobs_text(view))
}

impl Listed for GpuView {
    const KIND: &'static str = "Gpu";
    const HEADERS: &'static [&'static str] = &[
        "NODE",
        "GPU",
        "CLASS",
        "STATE",
        "FIT",
        "USED BY",
        "JOB",
        "GRANTED TO",
        "PROOF",
        "AGE",
        "WHY",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["JOB", "AGE", "GRANTED TO", "PROOF", "CLASS", "USED BY"];
    const TERMINAL_HEADERS: &'static [&'static str] = &["USED BY"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        let cell_style = match self.state {
            Some(GpuState::Healthy) | None => CellStyle::Good,
            Some(GpuState::Discovered | GpuState::BurningIn | GpuState::Resetting) => {
                CellStyle::Busy
            }
            Some(GpuState::Suspect | GpuState::Quarantined | GpuState::Rma) => CellStyle::Bad,
        };
        vec![
            Item::of(&self.node),
            Item::of(self.index),
            Item::of(&self.class),
            Item::with(cell_style, state(self)),
            Item::of(self.fit),
            Item::maybe(short_jobs_text(self)),
            Item::maybe(jobs_text(self)),
            Item::maybe(self.granted_to.as_ref()),
            Item::maybe(self.proof.as_ref().map(|it| it.tier)),
            Item::maybe(self.proof.as_ref().map(|it| display::age(it.passed_at, now))),
            Item::of(why(self)),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.node, self.index)
    }

    fn json(&self) -> Value {
        to_json(GpuDocument::from(self))
    }
}
