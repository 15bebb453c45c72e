//! The isolation of jobs in `federation node show` and `federation doctor`.

use std::collections::BTreeMap;

use federation_controller::Findings;
use specs::isolation::RunAs;
use specs::isolation::network::NetworkPolicy;
use specs::site::{GuestPolicy, SiteSettings};
use specs::version::ClusterVersion;
use specs::wire::client::{NodeIsolationView, NodeState, NodeView};

/// How many nodes, and how many of their reasons, a finding names.
const NAMED_MAX: usize = 4;

/// The rows of `node show`.
pub(super) fn rows(node: &NodeView) -> Vec<(&'static str, String)> {
    let Some(view) = &node.isolation else {
        let why = if node.state == NodeState::Awaited {
            "its agent has not reported".to_owned()
        } else {
            format!("the site's version is below {}", ClusterVersion::ISOLATION)
        };
        return vec![("Runs jobs as", format!("not known: {why}"))];
    };
    let origin = if view.is_site_default { " (the site's default)" } else { "" };
    let limits = if view.limits.is_empty() { "none".into() } else { view.limits.join(", ") };
    let mut rows = vec![
        ("Runs jobs as", format!("{}{origin}", view.run_as)),
        ("Cgroups", view.cgroups.clone()),
        ("Limits", limits),
    ];
    if !view.obstacle.is_empty() {
        let missing = view.missing_limits.join(", ");
        rows.push(("Not enforced", format!("{missing}: {}", view.obstacle)));
    }
    let networks = match view.network_obstacle.as_str() {
        "" if view.separates_networks => "separate".into(),
        "" => "shared".into(),
        why if view.separates_networks => format!("filtered, with shared ports: {why}"),
        why => format!("shared: {why}"),
    };
    rows.push(("Job networks", networks));
    if view.bars_guests {
        let text = "none: it does not isolate jobs, and the site has `--guests isolated`";
        rows.push(("Guests", text.into()));
    }
    rows
}

/// Adds the findings of `doctor`. None is bad: a site works without isolation.
pub(super) fn examine(findings: &mut Findings, nodes: &[NodeView], settings: &SiteSettings) {
    let reported = nodes.iter().filter(|node| node.state != NodeState::Awaited);
    if reported.clone().any(|node| node.isolation.is_none()) {
        let detail = format!(
            "below version {} jobs run as `agent` by default, and any node may lend",
            ClusterVersion::ISOLATION
        );
        let advice = "upgrade, run `federation upgrade finalize`, then `federation site set --run-as \
                      pool --guests isolated`";
        findings.warn("isolation", detail, advice);
        return;
    }
    examine_nodes(findings, nodes);
    let Some(site) = &settings.isolation else { return };
    examine_networks(findings, nodes, &site.policy.network);
    if site.is_range_used_up {
        let detail = format!("no id of {} is left for a further account", site.policy.uids);
        findings.warn(
            "user ids",
            detail,
            "extend it: `federation site set --uid-range FIRST-LAST`",
        );
    }
    if !settings.lend.iter().any(|rule| rule.gpus_max.0 > 0) {
        return;
    }
    let sharing = nodes.iter().filter(|node| shares_guest_user(node));
    let sharing: Vec<&str> = sharing.map(|node| node.node.as_str()).collect();
    if !sharing.is_empty() {
        let detail = format!(
            "they are not isolated on {}, where all accounts share one Unix user",
            sharing.join(", ")
        );
        let advice = "replace the engine's --guest-user by --account-user ACCOUNT@SITE=USER";
        findings.warn("guests", detail, advice);
    }
    match site.policy.guests {
        GuestPolicy::Any => {
            let detail = "jobs of peers may run on nodes that do not isolate them";
            findings.warn("guests", detail, "run `federation site set --guests isolated`");
        }
        GuestPolicy::Isolated if site.closed_nodes == 0 => {
            if sharing.is_empty() {
                findings.ok("guests", "they run only on nodes that isolate jobs");
            }
        }
        GuestPolicy::Isolated => {
            let detail = format!(
                "{} of {} nodes lend nothing, because they do not isolate jobs",
                site.closed_nodes,
                reported.count()
            );
            findings.warn("guests", detail, "`federation node show NODE` says what a node lacks");
        }
    }
}

fn shares_guest_user(node: &NodeView) -> bool {
    let description = node.engine.as_ref().and_then(|engine| engine.description.as_ref());
    description.is_some_and(|description| description.shares_guest_user())
}

/// The names of nodes, by the reason why they do not isolate jobs.
type NodesByReason<'a> = BTreeMap<&'a str, Vec<&'a str>>;

fn examine_nodes(findings: &mut Findings, nodes: &[NodeView]) {
    let mut as_agent = NodesByReason::new();
    let mut unlimited = NodesByReason::new();
    // A cluster isolates the jobs of its engine.
    for node in nodes.iter().filter(|node| node.engine.is_none() && node.requested_by.is_none()) {
        let Some(view) = node.isolation.as_ref().filter(|view| !view.obstacle.is_empty()) else {
            continue;
        };
        let is_agent = view.run_as.parse() == Ok(RunAs::Agent);
        let group = if is_agent { &mut as_agent } else { &mut unlimited };
        group.entry(&view.obstacle).or_default().push(node.node.as_str());
    }
    if as_agent.is_empty() {
        findings.ok("isolation", "no node runs jobs as `agent`");
    } else {
        let detail = format!("jobs run as `agent` on {}", summary(&as_agent));
        let advice = "such jobs can read the agent's key and each other's files; run this release's \
                      agents as root, and `federation site set --run-as pool`";
        findings.warn("isolation", detail, advice);
    }
    if !unlimited.is_empty() {
        let detail = format!("not all limits are enforced on {}", summary(&unlimited));
        findings.warn("limits", detail, "`federation node show NODE` lists the missing limits");
    }
}

fn examine_networks(findings: &mut Findings, nodes: &[NodeView], policy: &NetworkPolicy) {
    if !policy.is_separate {
        let detail = "jobs can reach each other and all services of the site";
        let advice = "run `federation site set --job-networks separate`, and list the storage and \
                      proxies that jobs need with `--jobs-may-reach`";
        return findings.warn("job networks", detail, advice);
    }
    let mut gaps: BTreeMap<NetworkGap, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        for gap in node.isolation.iter().flat_map(network_gaps) {
            gaps.entry(gap).or_default().push(node.node.as_str());
        }
    }
    if gaps.is_empty() {
        findings.ok("job networks", "separate on all nodes that isolate jobs");
    }
    for (NetworkGap { detail, advice }, nodes) in gaps.into_iter().take(NAMED_MAX) {
        findings.warn("job networks", format!("on {}, {detail}", first_names(&nodes)), advice);
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NetworkGap {
    detail: String,
    advice: &'static str,
}

fn network_gaps(view: &NodeIsolationView) -> Vec<NetworkGap> {
    let mut gaps = Vec::new();
    // Nodes that isolate nothing have their own finding.
    if !view.network_obstacle.is_empty() && view.run_as.parse() != Ok(RunAs::Agent) {
        let effect = if view.separates_networks { "compete for ports" } else { "have no filter" };
        let detail = format!("jobs {effect}: {}", view.network_obstacle);
        gaps.push(NetworkGap { detail, advice: "run `gpu-agent check` on these nodes" });
    }
    if view.unfiltered_attempts > 0 {
        let advice = "they began before networks were separate, or also run on a node without a \
                      filter; `federation job restart` starts them again";
        gaps.push(NetworkGap { detail: "some running jobs have no filter".into(), advice });
    }
    if let Some(entry) = &view.exposed_by {
        let detail = format!("the entry {entry} opens the ports of all accounts' jobs");
        let advice = "add a port to it in `--jobs-may-reach` or `--guests-may-reach`";
        gaps.push(NetworkGap { detail, advice });
    }
    gaps
}

fn summary(groups: &NodesByReason<'_>) -> String {
    let mut parts = Vec::new();
    for (reason, nodes) in groups.iter().take(NAMED_MAX) {
        parts.push(format!("{}: {reason}", first_names(nodes)));
    }
    if groups.len() > NAMED_MAX {
        parts.push("…".into());
    }
    parts.join("; ")
}

/// Some of the names, and the number of the others.
pub(super) fn first_names(nodes: &[&str]) -> String {
    let (named, others) = nodes.split_at(nodes.len().min(NAMED_MAX));
    if others.is_empty() {
        return named.join(", ");
    }
    format!("{} and {} more", named.join(", "), others.len())
}
