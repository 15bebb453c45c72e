//! The views of quotas and their usage.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::metering::credits::recorded_budget;
use federation_state::rules::metering::reservations::unused_milli;
use federation_state::rules::suggestions::meant_account;
use federation_state::state::State;
use federation_state::state::charge::{GpuUse, UseKey};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass};
use specs::unit::{GpuCount, Timestamp};
use specs::wire::client::{ClassCount, QuotaView};

/// The refusal to remove a limit that does not exist.
#[must_use]
pub fn no_quota(state: &State, account: &AccountId, class: Option<&GpuClass>) -> Fault {
    let message = match class {
        Some(class) => alloc::format!("{account} has no limit for the class {class}"),
        None => alloc::format!("the account {account} has no quota"),
    };
    let is_known = state.quotas.contains(account);
    if !is_known && class.is_none() && state.recent.contains(account) {
        let hint = alloc::format!(
            "it is listed for its recent usage; `federation account rm {account} --purge` removes that"
        );
        return Fault::new(FaultCode::NotFound, message).with_hint(hint);
    }
    if !is_known && class.is_none() && state.identities.contains(account) {
        let hint = alloc::format!(
            "it is listed for its Unix user id; `federation account rm {account} --purge` removes that"
        );
        return Fault::new(FaultCode::NotFound, message).with_hint(hint);
    }
    let meant = if is_known { String::new() } else { meant_account(state, account) };
    let hint = alloc::format!("{meant}see `federation account ls`");
    Fault::new(FaultCode::NotFound, message).with_hint(hint)
}

/// Every account that has a quota, a Unix user id or usage.
#[must_use]
pub fn quota_views(state: &State, at: Timestamp) -> Vec<QuotaView> {
    let mut views: BTreeMap<AccountId, QuotaView> = BTreeMap::new();
    for account in state.quotas.keys().chain(state.identities.keys()) {
        view_of(&mut views, state, account);
    }
    for (UseKey { account, class }, used) in state.used.iter() {
        let entry = view_of(&mut views, state, account);
        if let Some(class) = class {
            let gpus = used.gpus(state.version);
            entry.used.push(ClassCount { class: class.clone(), gpus });
        } else {
            entry.used_cpu_milli = used.cpu_milli;
        }
    }
    add_reservations(&mut views, state);
    for (account, recent) in state.recent.iter() {
        let entry = view_of(&mut views, state, account);
        entry.lately_cpu_milli = recent.lately_cpu_milli(at);
        let some = recent.lately(at).filter(|(_, gpus)| *gpus > GpuCount::ZERO);
        entry.lately.extend(some.map(|(class, gpus)| ClassCount { class: class.clone(), gpus }));
    }
    for account in state.budgets.keys() {
        view_of(&mut views, state, account).budget = recorded_budget(state, account, at);
    }
    views.into_values().collect()
}

/// Adds the unused GPUs of reservations to the use of their accounts and all parents.
fn add_reservations(views: &mut BTreeMap<AccountId, QuotaView>, state: &State) {
    let mut counts = BTreeSet::new();
    for (key, meter) in state.reservation_meters.iter() {
        for (class, _) in meter.rates() {
            counts.extend(key.account.line().map(|account| (account, class)));
        }
    }
    for (account, class) in counts {
        let view = view_of(views, state, &account);
        let key = UseKey { account, class: Some(class.clone()) };
        let of_jobs = state.used.get(&key).copied().unwrap_or_default();
        let gpus = of_jobs.plus(GpuUse::from_milli(unused_milli(state, &key))).gpus(state.version);
        view.used.retain(|it| it.class != *class);
        view.used.push(ClassCount { class: class.clone(), gpus });
        view.used.sort_by(|one, other| one.class.cmp(&other.class));
        let gpus = gpus.minus(of_jobs.gpus(state.version));
        view.reserved.push(ClassCount { class: class.clone(), gpus });
    }
}

/// The account's view, which is inserted without usage if it is missing.
fn view_of<'a>(
    views: &'a mut BTreeMap<AccountId, QuotaView>,
    state: &State,
    account: &AccountId,
) -> &'a mut QuotaView {
    views.entry(account.clone()).or_insert_with(|| QuotaView {
        account: account.clone(),
        quota: state.quotas.get(account).cloned(),
        used: Vec::new(),
        reserved: Vec::new(),
        lately: Vec::new(),
        pool_uid: state.identities.get(account).map_or(0, |identity| identity.uid),
        used_cpu_milli: 0,
        lately_cpu_milli: 0,
        stored_bytes: state.stored_bytes.get(account).copied().unwrap_or_default(),
        storage_max_bytes: state.storage_limits.get(account).copied(),
        budget: None,
    })
}
