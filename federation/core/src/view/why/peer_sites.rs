//! Why a job does not run at a peer that could hold it: what weighs against it, in numbers.

use alloc::string::String;

use specs::job::JobSpec;
use specs::unit::Millis;
use specs::wire::client::{SiteCost, SiteWhy};

use super::messages::{bytes, money, span};
use super::one_site;
use crate::leader::placement::sites::forecast::{nodes_with, wait_for};
use crate::leader::placement::sites::{PeerStatus, SiteCandidate, SiteScores};

/// Why the job is not at a site that was weighed.
pub(crate) fn why(
    spec: &JobSpec,
    weighed: &SiteScores,
    it: &SiteCandidate,
    (waited, patience): (Millis, Millis),
    told: Option<&PeerStatus>,
) -> SiteWhy {
    let of = |constraint: String, change: String| one_site(&it.site, constraint, change);
    if !it.has_room {
        let (constraint, change) = no_room(spec, it, told);
        return of(constraint, change);
    }
    if waited < patience {
        let waits_for_data = it.bring > Millis::ZERO && it.bring.times(2) >= patience;
        let left = span(patience.minus(waited));
        let patience = span(patience);
        let waited = span(waited);
        if waits_for_data {
            let constraint = alloc::format!(
                "data: {} would take {}; it waits {patience} at home first, and has for {waited}",
                bytes(it.missing),
                span(it.bring)
            );
            return of(constraint, alloc::format!("{left} more, its data there, or a faster link"));
        }
        let constraint = alloc::format!(
            "{} a GPU-hour, at home {}; it waits {patience} at home first, and has for {waited}",
            money(it.rate),
            money(weighed.home)
        );
        return of(constraint, alloc::format!("{left} more, or a lower price"));
    }
    if let Some(best) = weighed.candidates.first().filter(|best| best.site != it.site) {
        let here = money(it.total);
        let there = money(best.total);
        let constraint = alloc::format!("{here} for each GPU, {} {there}", best.site);
        let less = money(it.total.minus(best.total));
        return of(constraint, alloc::format!("{less} less, or no grant from {}", best.site));
    }
    let change = "a grant, which it is being asked for; its lend rules may be against it";
    of("has room; no grant covers the job yet".into(), change.into())
}

fn no_room(spec: &JobSpec, it: &SiteCandidate, told: Option<&PeerStatus>) -> (String, String) {
    let each = spec.gpus_per_node;
    let class = &it.class;
    let Some(outlook) = told.and_then(|told| told.outlook_of(class)) else {
        let constraint = alloc::format!("has not {} {class} free", spec.gpus());
        return (constraint, "more free GPUs".into());
    };
    let nodes = nodes_with(outlook, each);
    let wait = match wait_for(outlook, spec.nodes) {
        Some(wait) => alloc::format!("; such jobs wait {} there", span(wait)),
        None => String::new(),
    };
    let constraint = alloc::format!(
        "{nodes} nodes with {each} free {class}, the job needs {}{wait}",
        spec.nodes
    );
    let more = spec.nodes.saturating_sub(nodes);
    (constraint, alloc::format!("{more} more nodes with {each} free {class}"))
}

/// The costs of the site for the job, in numbers.
pub(crate) fn cost(weighed: &SiteScores, it: &SiteCandidate, patience: Millis) -> SiteCost {
    SiteCost {
        wait: it.wait,
        bring: it.bring,
        missing_bytes: it.missing,
        run: weighed.run,
        rate: it.rate,
        total: it.total,
        stale: it.stale.clone(),
        late: it.is_late,
        best: weighed.candidates.first() == Some(it),
        patience,
    }
}
