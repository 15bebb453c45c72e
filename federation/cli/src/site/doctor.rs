//! The checks of `federation doctor` for countries, for listed sites and for unknown callers.

use federation_client::display::joined;
use federation_controller::Findings;
use specs::version::ClusterVersion;
use specs::wire::client::{CallerKind, SiteView, SiteViews};

use super::country::STATE_ADVICE;

/// One finding names at most this many nodes.
const NODES_NAMED_MAX: usize = 50;

pub(crate) fn examine(findings: &mut Findings, views: &SiteViews) {
    views.sites.iter().for_each(|view| check_country(findings, view));
    for awaited in views.awaited.iter().filter(|it| !it.obstacle.is_empty()) {
        let detail = format!("{} has not joined: {}", awaited.listed.site, awaited.obstacle);
        if awaited.is_mismatch {
            let advice = "correct the members file, and repeat `federation join --members` with it";
            findings.bad("member", detail, advice);
        } else {
            let site = &awaited.listed.site;
            let advice = format!(
                "{site} joins by itself once it has site version {} and has run `federation join --members`",
                ClusterVersion::V35
            );
            findings.warn("member", detail, &advice);
        }
    }
    check_callers(findings, views);
}

/// The advice for a peer that answers, and does not trust this site.
pub(crate) fn refusal_advice(view: &SiteView) -> Option<String> {
    let peer = &view.site;
    view.link_errors.iter().any(|error| error.is_refusal).then(|| {
        format!(
            "{peer} refuses the link: it has left this site, or one of the two was restored. Join \
             again with `federation invite` and `federation join`, which also brings back signed \
             usage records, or run `federation site leave {peer} --force`"
        )
    })
}

fn check_country(findings: &mut Findings, view: &SiteView) {
    let Some(country) = view.country else { return };
    let site = &view.site;
    if let Some(announced) = view.announced_country {
        let detail = format!(
            "{site} has changed from {country} to {announced}; its jobs have to allow both"
        );
        let advice =
            format!("if that is true: `federation site accept {site} --country {announced}`");
        findings.warn("country", detail, &advice);
    } else if let Some(warning) = country.warning_for_site() {
        let advice = format!("at {site}: `federation site set --country COUNTRY`");
        findings.warn("country", format!("{site}: {warning}"), &advice);
    } else if view.is_country_assumed && !view.is_older {
        findings.warn("country", format!("{country} is only assumed for {site}"), STATE_ADVICE);
    }
}

fn check_callers(findings: &mut Findings, views: &SiteViews) {
    let mut nodes = Vec::new();
    for caller in &views.unknown_callers {
        let name = &caller.name;
        let has_left = views.former_peers.iter().any(|site| site.as_str() == name);
        let advice = match caller.kind {
            CallerKind::Node => {
                nodes.push(name);
                continue;
            }
            CallerKind::Site if has_left => {
                "its operator ends the peering with `federation site leave --force`"
            }
            CallerKind::Site => {
                "if it joined after the backup of a restore, join it again; until then, reports lack \
                 its usage records"
            }
            CallerKind::Store => "enrol it again with `federation store add`, or stop it",
            CallerKind::Controller => "stop it and delete its directory; it is not a member",
        };
        let detail = format!("the {} {name} calls, and is unknown here", caller.kind);
        findings.warn("unknown caller", detail, advice);
    }
    for names in nodes.chunks(NODES_NAMED_MAX) {
        let detail = format!("agents of nodes that are unknown here call: {}", joined(names));
        let advice = "they were removed, or enrolled after the backup of a restore; enrol them again \
            with `federation node add NODE`, or stop them";
        findings.warn("unknown caller", detail, advice);
    }
}
