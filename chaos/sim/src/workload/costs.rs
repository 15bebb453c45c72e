//! Site costs, residency rules of data sets, and job deadlines.

use federation_core::{Command, SetCosts, SetDataSet, SetLink, SetWeights};
use specs::id::{DataName, SiteId};
use specs::job::{DataNeed, JobDeadline, JobSpec};
use specs::random::Rng;
use specs::signals::{DataSet, Link, Weights};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::wire::client::{SetCostsRequest, SetPriceRequest};

use crate::world::names;

const DATA: [&str; 3] = ["acme/corpus", "acme/secret", "beta/corpus"];

/// How operators change costs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CostHabits {
    /// The number of updates to site costs or link speeds in a run.
    pub(crate) updates: u64,
}

impl CostHabits {
    /// Most runs use the version before costs, so that costs do not mask other behaviour.
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let mut rng = Rng::of(seed, "costs");
        let habits = Self { updates: rng.below(8) };
        rng.chance(400).then_some(habits)
    }
}

fn name(nth: usize) -> DataName {
    DataName::new(DATA[nth]).expect("a constant that keeps the rules of names")
}

/// A site's initial commands. Its data rules are local and never change, so one site may forbid
/// what another has no record of.
pub(crate) fn found(rng: &mut Rng) -> Vec<Command> {
    let mut commands = vec![weights(rng)];
    for nth in 0..DATA.len() {
        if rng.chance(500) {
            let set = data_set(rng);
            commands.push(Command::SetDataSet(SetDataSet { name: name(nth), set }));
        }
    }
    commands
}

/// Draws weights under which no job waits at home for longer than a run allows.
fn weights(rng: &mut Rng) -> Command {
    let weights = Weights {
        wait: MicroEuro(rng.range(0, 2_000_000)),
        stale_after: Millis(if rng.chance(300) { 0 } else { rng.range(1_000, 20_000) }),
        unknown_wait: Millis(rng.range(0, 60_000)),
        work_rate_micro: if rng.chance(500) { 0 } else { rng.small(1, 2_000_000) },
        patience_max: Millis(rng.range(0, 5_000)),
        ..Weights::default()
    };
    Command::SetWeights(SetWeights { weights, at: None })
}

fn data_set(rng: &mut Rng) -> DataSet {
    let all = names::countries();
    let mut set = DataSet {
        bytes: rng.range(0, 1_000_000_000),
        held: rng.chance(500),
        countries: Vec::new(),
        sites: Vec::new(),
        account: None,
    };
    match rng.below(4) {
        0 => set.sites.push(names::site_name(rng.index(3))),
        1 => {}
        _ => {
            let count = 1 + rng.index(2);
            set.countries.extend((0..count).map(|_| all[rng.index(all.len())]));
        }
    }
    set
}

/// Draws an update that sets or clears a site's costs, or sets a link's speed.
pub(crate) fn draw_update(rng: &mut Rng, peer: Option<SiteId>, at: Timestamp) -> Command {
    if let Some(peer) = peer.filter(|_| rng.chance(300)) {
        let link = rng.chance(700).then(|| Link { mbit_per_second: rng.small(1, 10_000) });
        return Command::SetLink(SetLink { peer, link });
    }
    let price = SetPriceRequest { class: None, price: MicroEuro(rng.range(0, 4_000_000)) };
    let request = SetCostsRequest {
        prices: if rng.chance(700) { vec![price] } else { Vec::new() },
        energy: rng.chance(500).then(|| MicroEuro(rng.range(0, 400_000))),
        pue: rng.chance(500).then(|| rng.range(1_000, 2_000)),
        carbon: rng.chance(500).then(|| rng.range(0, 900)),
        water: rng.chance(500).then(|| rng.range(0, 9_000)),
        clear: rng.chance(200),
        expires_after: Millis::ZERO,
    };
    Command::SetCosts(SetCosts { request, at })
}

/// Draws a job's data sets and deadline, which only a site of version `SITES` or later stores.
pub(crate) fn draw(rng: &mut Rng, spec: &mut JobSpec) {
    if rng.chance(500) {
        let first = rng.index(DATA.len());
        let count = 1 + rng.index(2);
        spec.data = (0..count)
            .map(|nth| DataNeed {
                name: name((first + nth) % DATA.len()),
                bytes: 1_000_000 * nth as u64,
            })
            .collect();
    }
    if rng.chance(300) {
        let within = Millis(rng.range(1, 90_000));
        spec.deadline = Some(JobDeadline { within, by: Timestamp(0) });
    }
}
