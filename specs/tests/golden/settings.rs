//! Values of how a site is set up, of changes to that, and of what a job asks for before its limit.

use specs::codec::OrDefault;
use specs::job::LimitSignal;
use specs::site::{LendRules, SiteSetRequest, SiteSettings, TermsChange};
use specs::unit::Millis;

use super::{Sample, isolation, sample, values};
use values::{lend_rule, terms};

fn terms_change() -> TermsChange {
    TermsChange {
        node_lease: Some(Millis(300_000)),
        loan_term: Some(Millis(900_000)),
        suspect_node_after: Some(Millis(5_000)),
        suspect_peer_after: Some(Millis(8_000)),
        grant_idle: Some(Millis(30_000)),
        grant_term: Some(Millis(600_000)),
        heard_percent_min: Some(50),
        spill_after: Some(Millis(1_000)),
    }
}

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&LimitSignal { number: 10, before: Millis(300_000) }),
        sample(&terms_change()),
        sample(&LendRules { rules: vec![lend_rule()] }),
        sample(&SiteSetRequest {
            terms: terms_change(),
            lend: Some(LendRules { rules: vec![lend_rule()] }),
            isolation: OrDefault(isolation::change()),
            repair_preemption: Some(true),
            network_check_nodes: Some(8),
            token_ttl_max: Some(Millis(9)),
            country: "CH".parse().ok(),
        }),
        sample(&SiteSettings {
            terms: terms(),
            lend: vec![lend_rule()],
            before: Some(terms()),
            isolation: Some(isolation::settings()),
            default_notice: super::lending::SPAN,
            repair_preemption: true,
            network_check_nodes: 8,
            token_ttl_max: Millis(9),
            unfenced_gang_nodes: 64,
            country: "CH".parse().ok(),
            remarks: vec!["giga keeps DE".into()],
        }),
    ]
}
