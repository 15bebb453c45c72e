//! The site's lend rules. The check of a grant in the log ([`allows`]) walks all nodes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::{GpuClass, GrantId, SiteId};
use specs::site::LendRule;
use specs::unit::GpuCount;

use crate::state::{Grant, GrantSlot, State};

pub(crate) fn count(gpus: usize) -> GpuCount {
    GpuCount(u32::try_from(gpus).unwrap_or(u32::MAX))
}

fn is_under(state: &State, rule: &LendRule, home: &SiteId, class: &GpuClass) -> bool {
    rule.to.as_ref().is_none_or(|to| to == home)
        && rule.class.as_ref().is_none_or(|it| it.covers_at(state.version, class))
}

/// The GPUs that may still be granted to one home. A rule's limit is shared by all classes and
/// homes that it matches; free GPUs are counted per class.
pub(crate) struct LendBudget<'a, F> {
    state: &'a State,
    home: &'a SiteId,
    /// GPUs of a class that are neither leased nor granted.
    free: F,
    /// The remaining limit of each rule, by its position in the list.
    under_rule: BTreeMap<usize, GpuCount>,
    spare: BTreeMap<GpuClass, GpuCount>,
}

impl<'a, F: Fn(&GpuClass) -> GpuCount> LendBudget<'a, F> {
    pub(crate) fn of(state: &'a State, home: &'a SiteId, free: F) -> Self {
        Self { state, home, free, under_rule: BTreeMap::new(), spare: BTreeMap::new() }
    }

    /// The first matching rule applies.
    fn rule(&self, class: &GpuClass) -> Option<(usize, &'a LendRule)> {
        let site = self.state.site.as_ref()?;
        site.lend.iter().enumerate().find(|(_, rule)| is_under(self.state, rule, self.home, class))
    }

    pub(crate) fn left(&mut self, class: &GpuClass) -> GpuCount {
        let Some((position, rule)) = self.rule(class) else { return GpuCount::ZERO };
        let under_rule = self.under_rule.entry(position);
        let left = *under_rule.or_insert_with(|| rule.gpus_max.minus(granted(self.state, rule)));
        let spare = self.spare.entry(class.clone());
        left.min(*spare.or_insert_with(|| (self.free)(class).minus(rule.keep_free)))
    }

    pub(crate) fn take(&mut self, class: &GpuClass, gpus: GpuCount) {
        let Some((position, _)) = self.rule(class) else { return };
        if let Some(left) = self.under_rule.get_mut(&position) {
            *left = left.minus(gpus);
        }
        if let Some(spare) = self.spare.get_mut(class) {
            *spare = spare.minus(gpus);
        }
    }
}

/// The granted GPUs that count against the rule.
fn granted(state: &State, rule: &LendRule) -> GpuCount {
    let mut sum = GpuCount::ZERO;
    for grant in state.grants.values() {
        for slot in &grant.slots {
            if is_under(state, rule, &grant.home, &slot.class) {
                sum = sum.plus(count(slot.gpus.len()));
            }
        }
    }
    sum
}

/// The grants of a class that is no longer lent to their home. Lowering a limit recalls no grant.
pub(crate) fn closed(state: &State) -> Vec<GrantId> {
    let open = state.grants.values().filter(|grant| !grant.recalled);
    open.filter(|grant| is_closed(state, grant)).map(|grant| grant.id).collect()
}

fn is_closed(state: &State, grant: &Grant) -> bool {
    let rules = state.site.as_ref().map(|site| site.lend.as_slice()).unwrap_or_default();
    grant.slots.iter().any(|slot| {
        let rule = rules.iter().find(|rule| is_under(state, rule, &grant.home, &slot.class));
        rule.is_none_or(|rule| rule.gpus_max == GpuCount::ZERO)
    })
}

/// True if the rules allow this grant on the current state.
pub(crate) fn allows(state: &State, home: &SiteId, slots: &[GrantSlot]) -> bool {
    let mut budget = LendBudget::of(state, home, |class| {
        let usable = state.nodes.values().filter(|node| node.is_usable());
        count(usable.flat_map(|node| node.free()).filter(|gpu| gpu.info.class == *class).count())
    });
    slots.iter().all(|slot| {
        let gpus = count(slot.gpus.len());
        let fits = gpus <= budget.left(&slot.class);
        budget.take(&slot.class, gpus);
        fits
    })
}
