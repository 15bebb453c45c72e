//! Accounts with their limits and their use.

use serde_json::{Value, json};
use specs::id::GpuClass;
use specs::job::files::size_text;
use specs::quota::{Limit, Quota};
use specs::unit::Timestamp;
use specs::wire::client::{ClassCount, GuestUidView, QuotaView};

use super::usage::BudgetDocument;
use super::{Item, Listed, each, to_json};

fn class_text(class: Option<&GpuClass>) -> String {
    class.map_or_else(|| "all".into(), ToString::to_string)
}

/// GPUs by class, and the CPUs of jobs without GPUs.
pub fn counts(counts: &[ClassCount], cpu_milli: u64) -> String {
    let gpus = counts.iter().map(|it| format!("{} {}", it.gpus, it.class));
    let cpus = Some(cpu_milli.saturating_add(500) / 1_000).filter(|cpus| *cpus > 0);
    let texts: Vec<String> = gpus.chain(cpus.map(cpus_text)).collect();
    if texts.is_empty() { "0".into() } else { texts.join(", ") }
}

/// All that counts against the account's limits, as text.
pub fn used_text(view: &QuotaView) -> String {
    let used = counts(&view.used, view.used_cpu_milli);
    match view.reserved.iter().map(|it| it.gpus.0).sum::<u32>() {
        0 => used,
        reserved => format!("{used} ({reserved} reserved and unused)"),
    }
}

fn cpus_text(cpus: u64) -> String {
    if cpus == 1 { "1 CPU".into() } else { format!("{cpus} CPUs") }
}

fn joined(texts: Vec<String>) -> Option<String> {
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// The account's upper limits, as text.
pub fn max_text(view: &QuotaView) -> Option<String> {
    let limits = view.quota.iter().flat_map(|quota| &quota.limits);
    let limits = limits.filter_map(|it| it.max.map(|max| (max, &it.class)));
    let gpus = limits.map(|(max, class)| format!("{max} {}", class_text(class.as_ref())));
    let cpus = view.quota.as_ref().and_then(|quota| quota.cpus_max);
    let storage = view.storage_max_bytes.map(size_text);
    let price = view.quota.as_ref().and_then(|quota| quota.price_max);
    let price = price.map(|price| format!("{} € a GPU-hour", crate::display::euros(price)));
    joined(gpus.chain(cpus.map(|max| cpus_text(max.into()))).chain(storage).chain(price).collect())
}

/// The account's guarantees, as text.
pub fn guaranteed_text(view: &QuotaView) -> Option<String> {
    let limits = view.quota.iter().flat_map(|quota| &quota.limits);
    let limits = limits.filter(|it| it.guaranteed.0 > 0);
    joined(
        limits.map(|it| format!("{} {}", it.guaranteed, class_text(it.class.as_ref()))).collect(),
    )
}

pub fn weight(view: &QuotaView) -> u32 {
    view.quota.as_ref().map_or(Quota::WEIGHT, Quota::weight)
}

pub fn pool_uid(view: &QuotaView) -> Option<u32> {
    (view.pool_uid != 0).then_some(view.pool_uid)
}

impl Listed for GuestUidView {
    const KIND: &'static str = "GuestAccount";
    const HEADERS: &'static [&'static str] = &["HOME", "ACCOUNT", "UID", "NOTE"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.home),
            Item::of(&self.account),
            Item::of(self.pool_uid),
            Item::maybe(self.is_replaced.then_some("an earlier account of this name")),
        ]
    }

    fn name(&self) -> String {
        format!("{}:{}", self.home, self.account)
    }

    fn json(&self) -> Value {
        json!({
            "home": self.home.as_str(),
            "account": self.account.as_str(),
            "pool_uid": self.pool_uid,
            "replaced": self.is_replaced,
        })
    }
}

document! {
    /// An account with its limits and its use.
    pub struct QuotaDocument(view: &QuotaView) {
        account: String = view.account.to_string(),
        /// False for an account that has usage but no quota.
        known: bool = view.quota.is_some(),
        limits: Vec<LimitDocument> =
            view.quota.iter().flat_map(|quota| &quota.limits).map(Into::into).collect(),
        /// The fair-share weight among its siblings.
        weight: u32 = weight(view),
        /// The highest priority of its jobs; null if it has no bound of its own.
        priority_max: Option<u32> = view.quota.as_ref().and_then(|quota| quota.priority_max),
        /// The priority of jobs that name none; null for that of the parent account.
        priority_default: Option<u32> = view.quota.as_ref().and_then(|it| it.priority_default),
        /// Its Unix user id from the site's pool.
        pool_uid: Option<u32> = pool_uid(view),
        /// GPUs in use by the account and its subaccounts, here and at peers.
        used: Vec<ClassCountDocument> = each(&view.used),
        /// The part of `used` that is reserved, and that no job holds.
        reserved: Vec<ClassCountDocument> = each(&view.reserved),
        /// The average of `used`, in which recent use has more weight.
        lately: Vec<ClassCountDocument> = each(&view.lately),
        /// The most CPUs that its jobs without GPUs may hold; null for no limit.
        cpus_max: Option<u32> = view.quota.as_ref().and_then(|quota| quota.cpus_max),
        /// The most that its jobs pay for a GPU-hour at a peer; null for no limit of its own.
        price_max_micro_euro: Option<u64> = view.quota.as_ref().and_then(|it| Some(it.price_max?.0)),
        /// Thousandths of a CPU in use by jobs without GPUs.
        used_cpu_milli: u64 = view.used_cpu_milli,
        /// The average of `used_cpu_milli`, in which recent use has more weight.
        lately_cpu_milli: u64 = view.lately_cpu_milli,
        /// The stored files of the account and its subaccounts.
        stored_bytes: u64 = view.stored_bytes,
        storage_max_bytes: Option<u64> = view.storage_max_bytes,
        /// Null if the account has no budget of its own.
        budget: Option<BudgetDocument> = view.budget.as_ref().map(Into::into),
    }
}

impl Listed for QuotaView {
    const KIND: &'static str = "Quota";
    const HEADERS: &'static [&'static str] = &[
        "ACCOUNT",
        "MAX",
        "GUARANTEED",
        "WEIGHT",
        "USED",
        "RECENT USE",
        "PRIORITY MAX",
        "PRIORITY DEFAULT",
        "UID",
        "BUDGET",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["UID", "PRIORITY DEFAULT", "PRIORITY MAX", "RECENT USE", "WEIGHT"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let quota = self.quota.as_ref();
        vec![
            Item::of(&self.account),
            Item::maybe(max_text(self)),
            Item::maybe(guaranteed_text(self)),
            Item::of(weight(self)),
            Item::of(used_text(self)),
            Item::of(counts(&self.lately, self.lately_cpu_milli)),
            Item::maybe(quota.and_then(|quota| quota.priority_max)),
            Item::maybe(quota.and_then(|quota| quota.priority_default)),
            Item::maybe(pool_uid(self)),
            Item::maybe(self.budget.map(|budget| budget.summary())),
        ]
    }

    fn name(&self) -> String {
        self.account.to_string()
    }

    fn json(&self) -> Value {
        to_json(QuotaDocument::from(self))
    }
}

document! {
    /// An account's limits for a class of GPUs.
    pub struct LimitDocument(limit: &Limit) {
        /// Null for all classes together.
        class: Option<String> = limit.class.as_ref().map(ToString::to_string),
        /// Up to this many GPUs, it precedes accounts that have reached their guarantee.
        guaranteed: u32 = limit.guaranteed.0,
        /// The most GPUs, borrowed or not; null for no limit.
        max: Option<u32> = limit.max.map(|max| max.0),
    }
}

document! {
    /// A number of GPUs of one class.
    pub struct ClassCountDocument(count: &ClassCount) {
        class: String = count.class.to_string(),
        gpus: u32 = count.gpus.0,
    }
}
