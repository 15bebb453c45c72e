//! Tenant prices and credits.

use federation_core::{EnterCredit, Principal, Reply, SetPrices, visible_credits, visible_prices};
use specs::usage::{CreditAmount, CreditKey, PriceScope};
use specs::wire::client::{CreditRequest, TenantPrice};

use super::*;

/// An empty account or class stands for all.
fn set_price(site: &mut Site, account: &str, is_spilled: bool, class: &str, euros: u64) -> Reply {
    let scope = PriceScope { account: account.parse().ok(), is_spilled, class: class.parse().ok() };
    let prices = vec![TenantPrice { scope, price: Some(MicroEuro(euros * 1_000_000)) }];
    site.apply(Command::SetPrices(SetPrices { prices }))
}

fn credit(site: &mut Site, hours: u64, is_reversal: bool) -> Reply {
    let request = CreditRequest {
        key: CreditKey { account: "acme/vision".parse().unwrap(), id: "7".parse().unwrap() },
        amount: CreditAmount { nano_euros: 0, gpu_micros: hours * MICROS_PER_HOUR, is_reversal },
        reason: "outage".into(),
    };
    site.apply(Command::EnterCredit(EnterCredit { request, at: site.wall() }))
}

fn tenant(account: &str) -> Principal {
    Principal {
        accounts: vec![account.parse().unwrap()],
        sees_all_accounts: false,
        ..Principal::administrator("ada".parse().unwrap())
    }
}

fn acme_site() -> Site {
    let mut site = site("berlin", ClusterVersion::BILLING);
    site.set_quota("acme", None, 0, 8);
    site
}

fn used_hours(site: &mut Site) -> u64 {
    site.advance(Millis(1_000));
    site.poll();
    let budget = site.leader.budget(&site.state, &"acme".parse().unwrap()).unwrap();
    budget.used.gpu_micros / MICROS_PER_HOUR
}

#[test]
fn each_attempt_keeps_the_most_specific_price_of_its_placement() {
    let mut site = acme_site();
    let scopes = [
        ("", false, ""),
        ("", false, "b200"),
        ("acme", false, ""),
        ("acme", true, "b200"),
        ("acme/vision", false, "h100"),
        ("acme/vis", false, ""),
        ("acme/vision", false, "b200"),
    ];
    for (number, (account, is_spilled, class)) in (1..).zip(scopes) {
        assert_eq!(set_price(&mut site, account, is_spilled, class, number), Reply::Done);
        site.submit(number.into(), job("acme/vision", 1, 1));
        site.poll();
    }
    let prices = site.state.meters.values().map(|it| it.tags.price.unwrap().0 / 1_000_000);
    assert_eq!(Vec::from_iter(prices), [1, 2, 3, 3, 3, 3, 7]);
}

#[test]
fn budget_counts_the_tenants_price_without_extra_energy() {
    let mut site = acme_site();
    set_prices(&mut site, 2, 1);
    set_price(&mut site, "acme", false, "", 5);
    site.submit(1, job("acme", 1, 2));
    site.poll();
    report(&mut site, running(1), Millis::ZERO);
    site.advance(HOUR);
    finish(&mut site, HOUR);
    assert_eq!(site.usage[0].record.totals().nano_euros, Some(6 * EURO));
    let months = &site.state.spending.values().next().unwrap().months;
    assert_eq!(months.values().next().unwrap().nano_euros, 10 * EURO);
}

#[test]
fn tenant_sees_only_the_prices_that_apply_to_it() {
    let mut site = acme_site();
    set_price(&mut site, "", false, "", 1);
    set_price(&mut site, "acme", false, "", 2);
    set_price(&mut site, "acme/vision", true, "", 3);
    set_price(&mut site, "acme/speech", false, "", 4);
    for (account, expected) in
        [("rival", vec![1]), ("acme/vision", vec![2, 3]), ("acme/speech", vec![4])]
    {
        let prices = visible_prices(&site.state, &tenant(account));
        assert_eq!(
            Vec::from_iter(prices.iter().map(|it| it.price.unwrap().0 / 1_000_000)),
            expected
        );
    }
}

#[test]
fn credit_and_its_reversal_each_count_once() {
    let mut site = busy_site(ClusterVersion::BILLING);
    set_budget(&mut site, 9, None);
    assert!(matches!(credit(&mut site, 1, true), Reply::Refused(_)));
    assert_eq!(credit(&mut site, 1, false), Reply::Done);
    assert!(matches!(credit(&mut site, 1, false), Reply::NoOp(_)));
    assert!(matches!(credit(&mut site, 2, false), Reply::Refused(_)));
    assert!(visible_credits(&site.state, &tenant("acme/speech")).is_empty());
    site.advance(HOUR);
    finish(&mut site, HOUR);
    assert_eq!(used_hours(&mut site), 1);
    assert_eq!(credit(&mut site, 0, true), Reply::Done);
    assert!(matches!(credit(&mut site, 0, true), Reply::NoOp(_)));
    assert!(matches!(credit(&mut site, 1, false), Reply::NoOp(_)));
    assert_eq!(used_hours(&mut site), 2);
    assert_eq!(site.usage.iter().filter(|it| it.credit().is_some()).count(), 2);
}

#[test]
fn credit_beyond_the_use_adds_to_the_limit() {
    let mut site = busy_site(ClusterVersion::BILLING);
    site.advance(HOUR);
    finish(&mut site, HOUR);
    set_budget(&mut site, 0, None);
    credit(&mut site, 5, false);
    assert_eq!(used_hours(&mut site), 0);
    let budget = site.leader.budget(&site.state, &"acme".parse().unwrap()).unwrap();
    assert!(!budget.is_spent());
    assert_eq!(budget.left_text(), "3 GPU-hours");
}

#[test]
fn purge_removes_prices_and_credits() {
    let mut site = acme_site();
    set_price(&mut site, "acme/vision", false, "", 2);
    assert!(matches!(credit(&mut site, 1, false), Reply::Refused(_)), "it has had no job");
    site.submit(1, job("acme/vision", 1, 2));
    site.poll();
    report(&mut site, running(1), Millis::ZERO);
    finish(&mut site, Millis::ZERO);
    assert_eq!(credit(&mut site, 1, false), Reply::Done);
    let account = "acme".parse().unwrap();
    site.apply(Command::RemoveAccount(RemoveAccount { account, listed_in: Revision(0) }));
    assert!(site.state.prices.is_empty() && site.state.credits.is_empty());
    assert!(matches!(set_price(&mut site, "acme", false, "", 2), Reply::Refused(_)));
}
