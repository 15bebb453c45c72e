//! Rules that lose, duplicate, delay or reorder packets between two sides.

use std::collections::BTreeSet;

use chaos_scenario::chance::Chance;

/// A bad link between machines, by number. Shares are percentages, times are microseconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct LinkRule {
    pub(crate) from: BTreeSet<usize>,
    pub(crate) to: BTreeSet<usize>,
    pub(crate) one_way: bool,
    pub(crate) loss: u32,
    pub(crate) duplicate: u32,
    pub(crate) reorder: u32,
    pub(crate) delay: u64,
    pub(crate) jitter: u64,
}

/// The treatment of one packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PacketFate {
    /// The number of copies that arrive.
    pub(super) copies: u32,
    pub(super) delay: u64,
    /// Whether it may overtake earlier packets.
    pub(super) overtakes: bool,
}

impl LinkRule {
    fn is_about(&self, from: usize, to: usize) -> bool {
        let there = self.from.contains(&from) && self.to.contains(&to);
        let back = self.to.contains(&from) && self.from.contains(&to);
        there || (!self.one_way && back)
    }
}

/// The fate of a packet, by all rules together.
pub(super) fn fate<'a>(
    rules: impl Iterator<Item = &'a LinkRule>,
    from: usize,
    to: usize,
    chance: &mut Chance,
) -> PacketFate {
    let mut fate = PacketFate { copies: 1, ..PacketFate::default() };
    for rule in rules.filter(|rule| rule.is_about(from, to)) {
        if chance.percent(rule.loss) {
            fate.copies = 0;
            return fate;
        }
        fate.copies += u32::from(chance.percent(rule.duplicate));
        if chance.percent(rule.reorder) {
            fate.overtakes = true;
        } else {
            fate.delay += rule.delay + chance.below(rule.jitter + 1);
        }
    }
    fate
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule() -> LinkRule {
        LinkRule { from: [1].into(), to: [2, 3].into(), ..LinkRule::default() }
    }

    fn arrive(rule: &LinkRule, from: usize, to: usize) -> u32 {
        let mut chance = Chance::of(1, 1);
        (0..1_000).map(|_| fate([rule].into_iter(), from, to, &mut chance).copies).sum()
    }

    #[test]
    fn a_one_way_cut_drops_only_one_direction() {
        let cut = LinkRule { loss: 100, one_way: true, ..rule() };
        let arrived = [(1, 2), (2, 1), (2, 3)].map(|(from, to)| arrive(&cut, from, to));
        assert_eq!(arrived, [0, 1_000, 1_000]);
        let whole = LinkRule { one_way: false, ..cut };
        assert_eq!([arrive(&whole, 1, 3), arrive(&whole, 3, 1)], [0, 0]);
    }

    #[test]
    fn shares_are_percentages() {
        let lossy = arrive(&LinkRule { loss: 20, ..rule() }, 1, 2);
        assert!((700..900).contains(&lossy), "{lossy}");
        let copied = arrive(&LinkRule { duplicate: 20, ..rule() }, 1, 2);
        assert!((1_100..1_300).contains(&copied), "{copied}");
        let late = LinkRule { delay: 50, jitter: 10, ..rule() };
        let mut chance = Chance::of(1, 1);
        let all = (0..100).map(|_| fate([&late].into_iter(), 1, 2, &mut chance).delay);
        assert!(all.into_iter().all(|delay| (50..=60).contains(&delay)));
    }
}
