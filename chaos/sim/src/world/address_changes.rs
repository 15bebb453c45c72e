//! Sites that change their addresses.

use std::collections::BTreeMap;

use super::rng::Rng;
use crate::machine::clock::Time;

/// Where sites are.
#[derive(Debug, Clone)]
pub(crate) struct Moves {
    pub(crate) rng: Rng,
    /// Mean span between two moves; none if sites stay where they are.
    pub(crate) every: Option<u64>,
    /// A site behind a gateway that lets nobody in.
    pub(crate) hidden: Option<usize>,
    /// How often each site has moved.
    pub(crate) moved: BTreeMap<usize, u32>,
    /// When something came last over a connection of two sites.
    pub(crate) linked: BTreeMap<(usize, usize), Time>,
}

impl Moves {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::of(seed, "moves");
        let every = rng.chance(250).then(|| rng.range(4_000, 20_000));
        let hidden = rng.chance(150).then(|| rng.index(2));
        Self { rng, every, hidden, moved: BTreeMap::new(), linked: BTreeMap::new() }
    }
}
