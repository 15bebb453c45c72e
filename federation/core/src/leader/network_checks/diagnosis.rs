//! Chooses the pairs of one check, and derives the verdicts from their results.
//!
//! A node that passes with any partner is good. A node is blamed when three of its pairs were bad,
//! two of them with good partners. Members are identified by their positions.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::Node;
use specs::id::{GpuClass, NodeId};
use specs::wire::network_check::{CheckedNode, NetworkVerdict, PairEnd, PairResult, rate_text};

pub(super) const SILENT: &str = "its agent does not respond";
/// This many members have a good pair beside a bad one.
pub(super) const MEMBERS_MIN: usize = 4;
/// The number of good partners can double in each round.
const ROUNDS_MAX: usize = 8;
/// Three rounds find a good pair among four nodes, if there is one.
const ROUNDS_WITHOUT_PASS_MAX: usize = 3;
const BAD_PAIRS_MIN: usize = 3;
const GOOD_PARTNERS_MIN: usize = 2;
/// A member gets no further pair after this many that show nothing.
const UNCLEAR_PAIRS_MAX: usize = 3;
/// A pair is slow below this fraction of the usual rate.
const SLOW_DIVISOR: u64 = 4;

/// Rates are compared only between pairs within one group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RateGroup {
    hall: String,
    class: Option<GpuClass>,
}

#[derive(Debug, Clone)]
pub(super) struct CheckMember {
    pub(super) node: NodeId,
    /// False for a node that only serves as a partner, and gets no verdict.
    pub(super) is_subject: bool,
    group: RateGroup,
    /// Present if an earlier check has blamed it: the rate that this check required.
    earlier_rate_min: Option<u64>,
    is_silent: bool,
    /// Positions in [`Diagnosis::pairs`].
    pairs: Vec<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct MeasuredPair {
    /// By rank.
    pub(super) members: [usize; 2],
    pub(super) result: PairResult,
    /// The nominal speed of the slower link.
    pub(super) link_megabits: u32,
    /// Other traffic may have used one of the links.
    pub(super) is_loaded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PairGrade {
    Good,
    Slow,
    Failed,
    Unclear,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Diagnosis {
    pub(super) members: Vec<CheckMember>,
    pairs: Vec<MeasuredPair>,
    /// For each pair of the completed rounds, the rate below which it is slow.
    rates_min: Vec<u64>,
    rounds: usize,
}

impl RateGroup {
    pub(super) fn of(node: &Node) -> Self {
        let class = node.gpus.first().map(|gpu| gpu.info.class.clone());
        Self { hall: node.facts.hall.clone(), class }
    }
}

impl Diagnosis {
    pub(super) fn add_member(&mut self, node: &Node, is_subject: bool) {
        self.members.push(CheckMember {
            node: node.id.clone(),
            is_subject,
            group: RateGroup::of(node),
            earlier_rate_min: node.failed_check().map(|check| check.bytes_per_second_min),
            is_silent: false,
            pairs: Vec::new(),
        });
    }

    pub(super) fn handle_silence(&mut self, member: usize) {
        self.members[member].is_silent = true;
    }

    pub(super) fn handle_pair(&mut self, pair: MeasuredPair) {
        for member in pair.members {
            self.members[member].pairs.push(self.pairs.len());
        }
        self.pairs.push(pair);
    }

    /// A rare speed is a port that has negotiated badly, and no other kind of link. Its pairs are
    /// compared with the fastest ones of their group.
    pub(super) fn merge_rare_speeds(&mut self, is_rare: impl Fn(&RateGroup, u32) -> bool) {
        let keys: BTreeSet<_> =
            self.pairs.iter().filter_map(|it| self.comparison_key(it)).collect();
        let mut fastest = BTreeMap::new();
        let mut merged = BTreeMap::new();
        for (group, speed) in keys.into_iter().rev() {
            let fastest = *fastest.entry(group).or_insert(speed);
            if speed < fastest && is_rare(group, speed) {
                merged.insert((group, speed), fastest);
            }
        }
        let speeds = self.pairs.iter().map(|pair| merged.get(&self.comparison_key(pair)?).copied());
        let speeds: Vec<Option<u32>> = speeds.collect();
        for (pair, speed) in self.pairs.iter_mut().zip(speeds) {
            pair.link_megabits = speed.unwrap_or(pair.link_megabits);
        }
    }

    /// Grades all pairs, and returns those of the next round. No pairs end the check.
    pub(super) fn next_round(&mut self) -> Vec<[usize; 2]> {
        self.rates_min = self.compare_rates();
        let present = (0..self.members.len()).filter(|it| !self.members[*it].is_silent);
        let (good, mut open): (Vec<usize>, Vec<usize>) = present.partition(|it| self.is_good(*it));
        open.retain(|member| {
            let unclear = self.graded(*member, PairGrade::Unclear).count();
            unclear < UNCLEAR_PAIRS_MAX && !self.is_blamed(*member)
        });
        let rounds_max = if good.is_empty() { ROUNDS_WITHOUT_PASS_MAX } else { ROUNDS_MAX };
        if self.rounds >= rounds_max {
            return Vec::new();
        }
        self.rounds += 1;
        if good.is_empty() {
            return self.pair_among(open);
        }
        open.retain(|member| self.members[*member].is_subject);
        if open.is_empty() { self.repeat_unexplained(&good) } else { self.pair_with(open, &good) }
    }

    /// Call this after [`Diagnosis::next_round`].
    pub(super) fn verdict(&self, member: usize) -> CheckedNode {
        let (verdict, pair) = self.deciding_pair(member);
        let node = &self.members[member].node;
        let Some(pair) = pair else {
            let is_silent = self.members[member].is_silent;
            return skipped(
                node,
                if is_silent { SILENT } else { "no other node is free to be its partner" },
            );
        };
        let partner = &self.members[self.partner(member, pair)].node;
        let PairResult { bytes_per_second, why, .. } = &self.pairs[pair].result;
        let detail = match self.grade(pair) {
            PairGrade::Good => String::new(),
            PairGrade::Failed => format!("the network check with {partner} failed: {why}"),
            PairGrade::Slow => format!(
                "the network check with {partner} was slow: {} instead of {}",
                rate_text(*bytes_per_second),
                rate_text(self.rates_min[pair].saturating_mul(SLOW_DIVISOR))
            ),
            PairGrade::Unclear => {
                let why = if why.is_empty() {
                    "the links are busy, or both have failed before"
                } else {
                    why
                };
                format!("the network check with {partner} has no result: {why}")
            }
        };
        let partner = Some(partner.clone());
        CheckedNode {
            verdict,
            partner,
            bytes_per_second: *bytes_per_second,
            ..skipped(node, &detail)
        }
    }

    /// The rate that the member's last pair had to reach.
    pub(super) fn rate_min(&self, member: usize) -> u64 {
        self.members[member].pairs.last().map_or(0, |pair| self.rates_min[*pair])
    }

    fn deciding_pair(&self, member: usize) -> (NetworkVerdict, Option<usize>) {
        if let Some(pair) = self.graded(member, PairGrade::Good).last() {
            return match self.unexplained(member).nth(1) {
                Some(failed) => (NetworkVerdict::Undecided, Some(failed)),
                None => (NetworkVerdict::Passed, Some(pair)),
            };
        }
        let bad = self.bad_pairs(member).last();
        if !self.is_blamed(member) {
            return (NetworkVerdict::Undecided, bad.or(self.members[member].pairs.last().copied()));
        }
        let is_slow = bad.is_some_and(|pair| self.grade(pair) == PairGrade::Slow);
        (if is_slow { NetworkVerdict::Slow } else { NetworkVerdict::Failed }, bad)
    }

    /// The usual rate is the upper quartile of the members' first rates. A median would be slow
    /// once a quarter of the nodes are, and later rounds have the network to themselves.
    fn compare_rates(&self) -> Vec<u64> {
        let mut rates: BTreeMap<(&RateGroup, u32), Vec<u64>> = BTreeMap::new();
        for member in &self.members {
            let first = member.pairs.iter().map(|pair| &self.pairs[*pair]).find(|pair| {
                pair.result.end == PairEnd::Passed
                    && pair.result.bytes_per_second > 0
                    && self.earlier_rates_min(pair).next().is_none()
            });
            if let Some(pair) = first
                && let Some(key) = self.comparison_key(pair)
            {
                rates.entry(key).or_default().push(pair.result.bytes_per_second);
            }
        }
        rates.values_mut().for_each(|rates| rates.sort_unstable());
        let rates_min = self.pairs.iter().map(|pair| {
            match self.comparison_key(pair).and_then(|key| rates.get(&key)) {
                Some(rates) => rates[rates.len() * 3 / 4] / SLOW_DIVISOR,
                None => self.earlier_rates_min(pair).max().unwrap_or(0),
            }
        });
        rates_min.collect()
    }

    fn comparison_key(&self, pair: &MeasuredPair) -> Option<(&RateGroup, u32)> {
        let [first, second] = pair.members.map(|member| &self.members[member].group);
        (first == second).then_some((first, pair.link_megabits))
    }

    fn earlier_rates_min(&self, pair: &MeasuredPair) -> impl Iterator<Item = u64> {
        pair.members.into_iter().filter_map(|member| self.members[member].earlier_rate_min)
    }

    fn grade(&self, position: usize) -> PairGrade {
        let pair = &self.pairs[position];
        let is_slow = (1..self.rates_min[position]).contains(&pair.result.bytes_per_second);
        match pair.result.end {
            // Congestion loses packets too.
            PairEnd::Failed if pair.is_loaded && pair.result.bytes_per_second > 0 => {
                PairGrade::Unclear
            }
            PairEnd::Failed => PairGrade::Failed,
            PairEnd::Inconclusive => PairGrade::Unclear,
            PairEnd::Passed if is_slow && pair.is_loaded => PairGrade::Unclear,
            PairEnd::Passed if is_slow => PairGrade::Slow,
            // Two nodes behind one failed uplink still reach each other.
            PairEnd::Passed if self.earlier_rates_min(pair).count() == 2 => PairGrade::Unclear,
            PairEnd::Passed => PairGrade::Good,
        }
    }

    fn graded(&self, member: usize, grade: PairGrade) -> impl Iterator<Item = usize> {
        self.members[member].pairs.iter().copied().filter(move |pair| self.grade(*pair) == grade)
    }

    fn bad_pairs(&self, member: usize) -> impl Iterator<Item = usize> {
        self.graded(member, PairGrade::Slow).chain(self.graded(member, PairGrade::Failed))
    }

    fn is_good(&self, member: usize) -> bool {
        self.graded(member, PairGrade::Good).next().is_some()
    }

    fn proven_speed(&self, member: usize) -> Option<u32> {
        self.graded(member, PairGrade::Good).map(|pair| self.pairs[pair].link_megabits).max()
    }

    /// The member must not be good.
    fn is_blamed(&self, member: usize) -> bool {
        let own = self.bad_pairs(member).filter(|pair| self.is_good(self.partner(member, *pair)));
        own.count() >= GOOD_PARTNERS_MIN && self.bad_pairs(member).count() >= BAD_PAIRS_MIN
    }

    /// The failures of a good member with good partners. They point to the path between them.
    fn unexplained(&self, member: usize) -> impl Iterator<Item = usize> {
        let failed = self.graded(member, PairGrade::Failed);
        failed.filter(move |pair| self.is_good(self.partner(member, *pair)))
    }

    fn partner(&self, member: usize, pair: usize) -> usize {
        let [first, second] = self.pairs[pair].members;
        if first == member { second } else { first }
    }

    fn meetings(&self, member: usize, other: usize) -> usize {
        self.members[member].pairs.iter().filter(|it| self.partner(member, **it) == other).count()
    }

    fn by_group(&self, members: &[usize]) -> BTreeMap<&RateGroup, VecDeque<usize>> {
        let mut groups: BTreeMap<&RateGroup, VecDeque<usize>> = BTreeMap::new();
        for member in members {
            groups.entry(&self.members[*member].group).or_default().push_back(*member);
        }
        groups
    }

    /// Prefers a new partner.
    fn take_partner(&self, member: usize, free: &mut VecDeque<usize>) -> Option<[usize; 2]> {
        let position = free.iter().position(|other| self.meetings(member, *other) == 0);
        Some([member, free.remove(position.unwrap_or(0))?])
    }

    /// Pairs members while none is known to be good.
    fn pair_among(&self, mut open: Vec<usize>) -> Vec<[usize; 2]> {
        let unblamed = open.iter().filter(|it| self.members[**it].earlier_rate_min.is_none());
        if unblamed.count() >= 2 {
            open.retain(|member| self.members[*member].earlier_rate_min.is_none());
        }
        let mut free = Vec::new();
        let mut odd = Vec::new();
        for mut group in self.by_group(&open).into_values() {
            if group.len() % 2 == 1 {
                odd.extend(group.pop_back());
            }
            // Neighbours often share a switch, whose uplink their pair would not use.
            let upper = group.split_off(group.len() / 2);
            free.extend(group.into_iter().zip(upper).flat_map(<[usize; 2]>::from));
        }
        free.extend(odd);
        free.sort_by_key(|member| self.members[*member].pairs.len());
        let mut free = VecDeque::from(free);
        let mut pairs = Vec::new();
        while let Some(member) = free.pop_front() {
            pairs.extend(self.take_partner(member, &mut free));
        }
        pairs
    }

    /// Gives the open members good partners, from their own group if it has any.
    fn pair_with(&self, mut open: Vec<usize>, good: &[usize]) -> Vec<[usize; 2]> {
        open.sort_by_key(|member| self.members[*member].pairs.len());
        let mut groups = self.by_group(good);
        // A partner with a slower kind of link would hide a slow node.
        for free in groups.values_mut() {
            let fastest = free.iter().filter_map(|member| self.proven_speed(*member)).max();
            free.retain(|member| self.proven_speed(*member) == fastest);
        }
        let mut pairs = Vec::new();
        for member in open {
            let free = match groups.get_mut(&self.members[member].group) {
                Some(own) => Some(own),
                None => groups.values_mut().find(|free| !free.is_empty()),
            };
            pairs.extend(free.and_then(|free| self.take_partner(member, free)));
        }
        pairs
    }

    /// Repeats a failed pair of two good members once.
    fn repeat_unexplained(&self, good: &[usize]) -> Vec<[usize; 2]> {
        let mut is_taken = Vec::from_iter(self.members.iter().map(|member| member.is_silent));
        let mut pairs = Vec::new();
        for pair in good.iter().filter_map(|member| self.unexplained(*member).next()) {
            let [first, second] = self.pairs[pair].members;
            if !is_taken[first] && !is_taken[second] && self.meetings(first, second) == 1 {
                is_taken[first] = true;
                is_taken[second] = true;
                pairs.push([first, second]);
            }
        }
        pairs
    }
}

/// The row of a node that was in no pair.
pub(super) fn skipped(node: &NodeId, why: &str) -> CheckedNode {
    CheckedNode {
        node: node.clone(),
        verdict: NetworkVerdict::Skipped,
        partner: None,
        bytes_per_second: 0,
        detail: why.into(),
        is_withdrawn: false,
        used_command: false,
    }
}
