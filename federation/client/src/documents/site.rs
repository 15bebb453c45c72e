//! This site and its peers.

use serde_json::Value;
use specs::site::PeeringStage;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::client::{LinkError, PeeringView, SiteView};
use specs::wire::peer::{ClassCapacity, LendingPause};

use super::capacity::ClassCapacityDocument;
use super::{CellStyle, Item, Listed, each, to_json};
use crate::display::{heard, joined, moment_ms, texts};

pub fn is_left_by_force(view: &SiteView) -> bool {
    view.peering.as_ref().is_some_and(|peering| peering.stage == PeeringStage::Forced)
}

pub fn state(view: &SiteView) -> (CellStyle, &'static str) {
    if !view.trouble.is_empty() {
        return (CellStyle::Bad, "in trouble");
    }
    if view.recovers_until.is_some() {
        return (CellStyle::Busy, "recovering");
    }
    if let Some(word) = view.peering.as_ref().and_then(|it| stage_word(it.stage))
        && (!view.suspected || is_left_by_force(view))
    {
        return (CellStyle::Busy, word);
    }
    match (view.own, view.suspected, view.connected) {
        (true, _, _) => (CellStyle::Good, "own"),
        (false, true, _) => (CellStyle::Bad, "suspected"),
        (false, false, true) => (CellStyle::Good, "connected"),
        (false, false, false) => (CellStyle::Busy, "not connected"),
    }
}

document! {
    /// This site, or one of its peers.
    pub struct SiteDocument(view: &SiteView) {
        site: String = view.site.to_string(),
        country: Option<String> = view.country.map(|country| country.to_string()),
        /// A peer's new country, until an administrator accepts it; usually null.
        announced_country: Option<String> = view.announced_country.map(|it| it.to_string()),
        /// True for the site that answers.
        own: bool = view.own,
        connected: bool = view.connected,
        suspected: bool = view.suspected,
        /// The time since the leader's last contact with the peer; null if there was none.
        heard_ms: Option<u64> = view.heard.map(|span| span.0),
        /// The addresses of its controllers.
        addresses: Vec<String> = view.addresses.clone(),
        /// The fingerprint of the key that signs its usage records.
        key_fingerprint: String = view.key_fingerprint.clone(),
        /// The fingerprints of its replaced keys, the oldest first.
        former_key_fingerprints: Vec<String> = view.former_fingerprints.clone(),
        /// The number of loans given to it.
        loans_out: u32 = view.loans_out,
        /// The number of guests taken from it.
        guests_in: u32 = view.guests_in,
        /// Null for the own site, and if the site's version has no recalls.
        peering: Option<PeeringDocument> = view.peering.as_ref().map(Into::into),
        /// Why one side rejects the other or cannot decode its messages; usually empty.
        trouble: String = view.trouble.clone(),
        /// It recovers from a restore.
        recovering: bool = view.recovers_until.is_some(),
        /// The expected end of the recovery, in milliseconds since 1970; null if none is known.
        recovers_until_ms: Option<u64> = view.recovers_until.and_then(moment_ms),
        /// The errors of the last connection attempts in both directions.
        link_errors: Vec<LinkErrorDocument> = each(&view.link_errors),
        lending_pauses: Vec<LendingPauseDocument> = each(&view.lending_pauses),
        capacity: Vec<ClassCapacityDocument> = each(&view.capacity),
    }
}

/// Such as `DE`, or `DE+CH` while a job has to allow both.
fn country_text(view: &SiteView) -> Option<String> {
    let announced = view.announced_country.map(|it| format!("+{it}")).unwrap_or_default();
    Some(format!("{}{announced}", view.country?))
}

impl Listed for SiteView {
    const KIND: &'static str = "Site";
    const HEADERS: &'static [&'static str] = &[
        "SITE",
        "STATE",
        "COUNTRY",
        "GPUS",
        "FREE",
        "LOANS",
        "GUESTS",
        "LAST SEEN",
        "CONTROLLERS",
    ];
    const WIDE_HEADERS: &'static [&'static str] = &["CONTROLLERS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let (cell_style, state) = state(self);
        vec![
            Item::of(&self.site),
            Item::with(cell_style, state),
            Item::maybe(country_text(self)),
            Item::of(sum_gpus(&self.capacity, |class| class.total)),
            Item::of(sum_gpus(&self.capacity, |class| class.free)),
            Item::of(self.loans_out),
            Item::of(self.guests_in),
            Item::of(if self.own { "-".into() } else { heard(self.heard) }),
            Item::of(joined(&self.addresses)),
        ]
    }

    fn name(&self) -> String {
        self.site.to_string()
    }

    fn json(&self) -> Value {
        to_json(SiteDocument::from(self))
    }
}

fn sum_gpus(classes: &[ClassCapacity], count: fn(&ClassCapacity) -> GpuCount) -> GpuCount {
    classes.iter().fold(GpuCount::ZERO, |sum, class| sum.plus(count(class)))
}

document! {
    /// GPUs that a site does not lend at present, because it has recalled guests.
    pub struct LendingPauseDocument(pause: &LendingPause) {
        class: String = pause.class.to_string(),
        gpus: u32 = pause.gpus.0,
        remaining_ms: u64 = pause.remaining.0,
    }
}

document! {
    /// A failed connection between this site and a peer.
    pub struct LinkErrorDocument(error: &LinkError) {
        /// `from_peer` or `to_peer`.
        way: &'static str = if error.inbound { "from_peer" } else { "to_peer" },
        why: String = error.why.clone(),
        /// When it was last seen, in milliseconds since 1970.
        at_ms: Option<u64> = moment_ms(error.at),
        /// The same direction has worked since.
        over: bool = error.is_over,
        /// The controller that saw it.
        controller: String = error.controller.to_string(),
    }
}

/// The stage as users name it; none while the peering is active.
pub fn stage_word(stage: PeeringStage) -> Option<&'static str> {
    match stage {
        PeeringStage::Active => None,
        PeeringStage::Paused => Some("paused"),
        PeeringStage::Draining => Some("draining"),
        PeeringStage::Leaving
        | PeeringStage::Drained
        | PeeringStage::Agreed
        | PeeringStage::Forced => Some("leaving"),
    }
}

document! {
    /// The state of a peering.
    pub struct PeeringDocument(view: &PeeringView) {
        /// `active`, `paused`, `draining` or `leaving`.
        stage: &'static str = stage_word(view.stage).unwrap_or("active"),
        /// The stage at the peer; null if the peer does not report it.
        peer_stage: Option<&'static str> =
            view.peer_stage.map(|stage| stage_word(stage).unwrap_or("active")),
        /// Milliseconds since 1970.
        deadline_ms: Option<u64> = view.deadline.and_then(moment_ms),
        /// What a drain or a departure still waits for.
        waits_for: Vec<String> = view.waits_for.clone(),
        /// Up to 1,000 jobs of either site whose results or last checkpoint are at the other.
        jobs_with_pending_files: Vec<String> = texts(&view.jobs_with_pending_files),
        /// The peering ends without waiting for the other side.
        forced: bool = view.stage == PeeringStage::Forced,
        /// The number of the peer's guests that this site has recalled.
        recalls: u64 = view.recalls,
        /// The decayed GPU time that the peer's ended guests have used.
        lent_gpu_seconds: u64 = view.lent_gpu_seconds,
    }
}
