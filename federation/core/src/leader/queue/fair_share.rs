//! The order of turns: the higher priority; then the account furthest below its fair share; then
//! the earlier admission.
//!
//! An account's share is the largest share of any class that it holds (Ghodsi et al., *Dominant
//! Resource Fairness*, NSDI 2011), here and at peers, together with its recent use, by its weight.
//! Accounts are compared level by level, organisations first, so that no organisation gets more by
//! having more projects. Below its guarantee an account goes before all that are above theirs.
//!
//! Jobs that are alike are looked at as a group ([`crate::leader::queue::job_groups`]). Once a job has found no place, so
//! many more of its group have turns as are needed to tell how much is wanted; then the group is left
//! out, and the account's other jobs have theirs. A group that quota or its array holds back is left
//! out at once.
//!
//! # Invariants
//! * A turn costs the logarithm of the number of accounts and of jobs, however many wait.
//! * An account that is given GPUs stands further back at once, within the same plan.
//! * A plan looks at a bounded number of jobs. If there are more groups than that, each plan looks at
//!   some of the others, so that every group has its turn.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::id::{AccountId, GpuClass, JobId, Revision};
use specs::quota::{Limit, Quota};
use specs::unit::{Instant, Millis, Timestamp};

use super::held_nodes::{BackfillHold, PendingPreemption};
use super::job_groups::{GroupId, JobGroups};
use super::lease_ends::FreeSoon;
use crate::rules::quota::{QuotaExceeded, exact_use, held_beside, is_due, take};
use crate::state::charge::{Charge, GpuUse, UseKey};
use crate::state::index::QueueKey;
use crate::state::{Job, State};

/// Shares are counted in parts of this.
const WHOLE: u64 = 1 << 20;
/// Misses after which an account's further jobs are left for the next plan, if others wait.
const MISSES_MIN: usize = 16;
/// Most groups of one plan that quota or their arrays hold back. Each costs little.
const BARRED_MAX: usize = 4_096;
/// Groups that a plan looks at beyond the others, if it does not reach all.
const FURTHER_MAX: usize = 64;

/// The inputs of the order, beside the agreed state.
#[derive(Debug, Clone, Default)]
pub(crate) struct FairShareInputs {
    pub now: Instant,
    pub at: Timestamp,
    /// Since when this leader leads.
    pub reign: Instant,
    /// GPUs of each class, here and at peers.
    pub capacity: BTreeMap<GpuClass, u64>,
    /// For whom room is being made; they have their turns first, in this order.
    pub claims: Vec<PendingPreemption>,
    /// The nodes reserved for a job, which has its turn next.
    pub kept: Option<BackfillHold>,
    /// GPUs that come free here soon.
    pub soon: FreeSoon,
    /// Most groups that are looked at, and most jobs beside the first of each that found no place.
    pub looks: usize,
}

/// How near an account is to what it is due; the least goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ShareKey {
    /// It has all that it is guaranteed.
    borrows: bool,
    /// The share of its dominant class, by its weight.
    share: u64,
}

/// An account among its siblings, or the jobs that are its own among the accounts below it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Child {
    standing: ShareKey,
    /// When the job was admitted that would be next.
    age: Revision,
    account: AccountId,
    is_own: bool,
}

/// An account's own queue of one priority.
#[derive(Debug, Clone)]
struct AccountQueue {
    next: QueueKey,
    group: GroupId,
    /// The last first job of a group that has, or had, its turn.
    head: QueueKey,
    /// Groups of which a job found no place, and jobs of such groups that had a turn as well.
    misses: usize,
    repeats: usize,
}

/// The result of a job's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TurnResult {
    Placed,
    Missed,
    /// Quota or its array holds it back, whatever room there is.
    Barred,
    /// It had its turn before.
    Passed,
}

/// Gives queued jobs, one at a time, in the order of their turns.
pub(crate) struct FairShareQueue<'a> {
    state: &'a State,
    order: &'a FairShareInputs,
    groups: &'a JobGroups,
    /// For whom something is kept, and how many of them had their turns.
    ahead: Vec<JobId>,
    had: usize,
    /// How many more turns there are: for groups, for jobs like one that found no place, and for those
    /// that quota holds back.
    left: usize,
    repeats: usize,
    barred: usize,
    /// Groups that had a turn, and whether a job of each found no place.
    looked: BTreeMap<GroupId, bool>,
    /// The next job of each group that goes on.
    more: BTreeMap<QueueKey, GroupId>,
    /// Some jobs are left for the next plan.
    leaves: bool,
    /// So are whole groups. A few of them have a turn, from this key on.
    leaves_groups: bool,
    from: Option<QueueKey>,
    walked: usize,
    further: usize,
    /// Where the next priority begins.
    rest: Option<(&'a QueueKey, GroupId)>,
    own: BTreeMap<AccountId, AccountQueue>,
    /// For each account, none for the root, those below it that have jobs.
    below: BTreeMap<Option<AccountId>, BTreeSet<Child>>,
    /// The entry of each in its parent's set.
    entries: BTreeMap<(AccountId, bool), Child>,
    /// GPUs that the plan has given so far.
    taken: BTreeMap<UseKey, GpuUse>,
    last: Option<AccountId>,
}

impl<'a> FairShareQueue<'a> {
    /// `from` is where the last plan's turns ended ([`FairShareQueue::end`]).
    pub(crate) fn new(
        state: &'a State,
        order: &'a FairShareInputs,
        groups: &'a JobGroups,
        from: Option<QueueKey>,
    ) -> Self {
        let claims = order.claims.iter().map(|claim| claim.job);
        let mut ahead: Vec<JobId> = claims.collect();
        ahead.extend(order.kept.as_ref().map(|kept| kept.job).filter(|id| !ahead.contains(id)));
        Self {
            state,
            order,
            groups,
            ahead,
            had: 0,
            left: order.looks,
            repeats: order.looks,
            barred: BARRED_MAX,
            looked: BTreeMap::new(),
            more: BTreeMap::new(),
            leaves: false,
            leaves_groups: false,
            from,
            walked: 0,
            further: FURTHER_MAX,
            rest: groups.first_head(),
            own: BTreeMap::new(),
            below: BTreeMap::new(),
            entries: BTreeMap::new(),
            taken: BTreeMap::new(),
            last: None,
        }
    }

    /// The next job. That it is asked for again tells that the last one was not placed.
    pub(crate) fn next(&mut self) -> Option<&'a Job> {
        if let Some(last) = self.last.take() {
            self.step(&last, TurnResult::Missed);
        }
        while let Some(id) = self.ahead.get(self.had) {
            self.had += 1;
            let job = self.state.jobs.get(id);
            let has_turn =
                |job: &&Job| self.state.queue.contains(&job.queue_key()) && !self.rests(job);
            if let Some(job) = job.filter(has_turn) {
                return Some(job);
            }
        }
        while self.left > 0 && self.barred > 0 {
            if self.own.is_empty() && !self.open_rank() {
                return self.next_further();
            }
            let Some(account) = self.first() else {
                self.own.clear();
                continue;
            };
            let job = self.own.get(&account).and_then(|own| self.state.jobs.get(&own.next.job));
            match job.filter(|job| !self.ahead.contains(&job.id) && !self.rests(job)) {
                Some(job) => {
                    self.last = Some(account);
                    return Some(job);
                }
                None => self.step(&account, TurnResult::Passed),
            }
        }
        (self.leaves, self.leaves_groups) = (true, true);
        self.next_further()
    }

    /// Quota holds the last job back, whatever room there is.
    pub(crate) fn bar(&mut self, bound: &QuotaExceeded) {
        let Some(last) = self.last.take() else { return };
        // Every job asks for a GPU, or for a part of one.
        let is_full = match bound {
            QuotaExceeded::Account { class: None, max, milli, .. } => {
                *milli >= u64::from(max.0) * 1_000
            }
            QuotaExceeded::Account { .. }
            | QuotaExceeded::Array { .. }
            | QuotaExceeded::Closed { .. } => false,
        };
        if is_full {
            self.barred = self.barred.saturating_sub(1);
            self.own.remove(&last);
            self.refresh(&last, false);
        } else {
            self.step(&last, TurnResult::Barred);
        }
    }

    /// A group that this plan would not look at otherwise.
    fn next_further(&mut self) -> Option<&'a Job> {
        while self.leaves_groups && self.further > 0 && self.walked < self.groups.len() {
            self.walked += 1;
            let next = self.from.as_ref().and_then(|from| self.groups.head_after(from));
            let (key, group) = next.or_else(|| self.groups.first_head())?;
            self.from = Some(key.clone());
            let rests = self.state.jobs.get(&key.job).is_some_and(|job| self.rests(job));
            if rests || self.looked.contains_key(&group) || self.ahead.contains(&key.job) {
                continue;
            }
            self.further -= 1;
            self.looked.insert(group, true);
            return self.state.jobs.get(&key.job);
        }
        None
    }

    /// True if the job's next try is not due yet.
    fn rests(&self, job: &Job) -> bool {
        job.rests(self.order.at) > Millis::ZERO
    }

    /// True if a job may wait that had no turn.
    pub(crate) fn leaves_some(&self) -> bool {
        self.leaves
    }

    /// From where on the next plan looks at groups that this one did not reach.
    pub(crate) fn end(self) -> Option<QueueKey> {
        self.from
    }

    /// The last job was placed, and holds this.
    pub(crate) fn took(&mut self, charge: &Charge) {
        take(&mut self.taken, charge);
        if let Some(last) = self.last.take() {
            self.step(&last, TurnResult::Placed);
        }
        self.refresh(&charge.account, true);
    }

    /// Takes in the accounts that have jobs of the next priority. False if there are none.
    fn open_rank(&mut self) -> bool {
        let Some(first) = self.rest.take() else { return false };
        self.below.clear();
        self.entries.clear();
        let rank = first.0.rank;
        let mut next = Some(first);
        while let Some((key, group)) = next.take() {
            if key.rank != rank {
                self.rest = Some((key, group));
                break;
            }
            next = self.groups.head_after(&key.last_of_account());
            let account = key.account.clone();
            let key = key.clone();
            let own = AccountQueue { next: key.clone(), group, head: key, misses: 0, repeats: 0 };
            self.own.insert(account, own);
        }
        let accounts: Vec<AccountId> = self.own.keys().cloned().collect();
        for account in accounts {
            self.refresh(&account, false);
        }
        true
    }

    /// The account whose turn it is.
    fn first(&self) -> Option<AccountId> {
        let mut at = None;
        loop {
            let child = self.below.get(&at)?.first()?;
            if child.is_own {
                return Some(child.account.clone());
            }
            at = Some(child.account.clone());
        }
    }

    /// The account's next job has had its turn.
    fn step(&mut self, account: &AccountId, came: TurnResult) {
        let most = (self.order.looks / self.own.len().max(1)).max(MISSES_MIN);
        let Some(mut own) = self.own.remove(account) else { return };
        if self.more.remove(&own.next).is_none() {
            own.head = own.next.clone();
        }
        if self.count(&mut own, came, most)
            && let Some(alike) = self.groups.next_alike(&own.next, own.group)
        {
            self.more.insert(alike.clone(), own.group);
        }
        if let Some((next, group)) = self.next_of(&own) {
            if own.misses < most {
                (own.next, own.group) = (next, group);
                self.own.insert(account.clone(), own);
            } else {
                (self.leaves, self.leaves_groups) = (true, true);
            }
        }
        self.refresh(account, false);
    }

    /// Counts a turn. Returns true if the next job of the same group has a turn, too.
    fn count(&mut self, own: &mut AccountQueue, came: TurnResult, most: usize) -> bool {
        let has_missed = self.looked.get(&own.group).copied().unwrap_or(false);
        match came {
            TurnResult::Passed => return true,
            TurnResult::Barred => {
                self.barred = self.barred.saturating_sub(1);
                self.looked.insert(own.group, true);
                return false;
            }
            TurnResult::Placed => {
                self.left = self.left.saturating_sub(1);
                self.looked.insert(own.group, has_missed);
                return true;
            }
            TurnResult::Missed if has_missed => {
                own.repeats += 1;
                self.repeats = self.repeats.saturating_sub(1);
            }
            TurnResult::Missed => {
                own.misses += 1;
                self.left = self.left.saturating_sub(1);
                self.looked.insert(own.group, true);
            }
        }
        let goes_on = own.repeats < most && self.repeats > 0;
        self.leaves |= !goes_on;
        goes_on
    }

    /// The next job of the same account and priority: the first of a group, or one of a group that goes
    /// on.
    fn next_of(&self, own: &AccountQueue) -> Option<(QueueKey, GroupId)> {
        let first = own.next.first_of_account();
        let last = own.next.last_of_account();
        let head = self.groups.head_after(&own.head).filter(|(key, _)| **key <= last);
        let more = self.more.range(first..=last).next().map(|(key, group)| (key, *group));
        head.into_iter().chain(more).min().map(|(key, group)| (key.clone(), group))
    }

    /// Puts the account, and those above it, where they stand. `has_more` tells that they hold more
    /// than when they were last put.
    fn refresh(&mut self, account: &AccountId, has_more: bool) {
        let mut line: Vec<AccountId> = account.line().collect();
        let age = self.own.get(account).map(|own| own.next.order);
        self.put(Some(account.clone()), account, true, (age, has_more));
        while let Some(account) = line.pop() {
            let first = self.below.get(&Some(account.clone())).and_then(BTreeSet::first);
            let age = first.map(|child| child.age);
            self.put(line.last().cloned(), &account, false, (age, has_more));
        }
    }

    /// Enters a child with that age; none takes it out.
    fn put(
        &mut self,
        parent: Option<AccountId>,
        account: &AccountId,
        is_own: bool,
        (age, has_more): (Option<Revision>, bool),
    ) {
        let key = (account.clone(), is_own);
        let siblings = self.below.entry(parent).or_default();
        let old = self.entries.remove(&key);
        if let Some(old) = &old {
            siblings.remove(old);
        }
        let Some(age) = age else { return };
        let known = old.filter(|_| !has_more).map(|old| old.standing);
        let standing =
            known.unwrap_or_else(|| standing(self.state, self.order, &self.taken, account));
        let child = Child { standing, age, account: account.clone(), is_own };
        siblings.insert(child.clone());
        self.entries.insert(key, child);
    }
}

fn standing(
    state: &State,
    order: &FairShareInputs,
    taken: &BTreeMap<UseKey, GpuUse>,
    account: &AccountId,
) -> ShareKey {
    let holds = |class: Option<GpuClass>| {
        let key = UseKey { account: account.clone(), class };
        held_beside(state, &key, taken)
    };
    let quota = state.quotas.get(account);
    let is_under = |limit: &Limit| holds(limit.class.clone()) < limit.guaranteed;
    let borrows = !quota
        .iter()
        .flat_map(|quota| &quota.limits)
        .any(|limit| is_due(state, account, limit.class.as_ref(), is_under).unwrap_or(false));
    let recent = state.recent.get(account);
    let share = order.capacity.iter().map(|(class, gpus)| {
        let lately = recent.map_or(0, |it| it.lately_milli(class, order.at));
        let key = UseKey { account: account.clone(), class: Some(class.clone()) };
        let held = exact_use(state, &key, taken).gpus(state.version);
        let milli = u64::from(held.0) * 1_000 + lately;
        milli.saturating_mul(WHOLE) / gpus.saturating_mul(1_000).max(1)
    });
    let weight = u64::from(quota.map_or(Quota::WEIGHT, Quota::weight));
    ShareKey { borrows, share: share.max().unwrap_or(0) / weight }
}
