//! The record and the view of what a node isolates.

use federation_core::node_views;
use specs::wire::client::NodeIsolationView;

use super::*;

fn view(site: &Site) -> Option<NodeIsolationView> {
    node_views(&site.state, None).remove(0).isolation
}

#[test]
fn view_names_the_effective_user_and_the_missing_limits() {
    let mut site = new_site("berlin");
    site.enrol("n1");
    assert_eq!(view(&site), None);
    report(&mut site, "n1", Some(complete()), Vec::new());
    let as_agent = view(&site).unwrap();
    assert_eq!((as_agent.run_as.as_str(), as_agent.limits.len()), ("agent", 0));
    assert_eq!(as_agent.obstacle, "the site is configured to run jobs as `agent`");

    set_policy(&mut site, RunAs::Pool, GuestPolicy::Isolated);
    let isolating = view(&site).unwrap();
    assert_eq!((isolating.run_as.as_str(), isolating.cgroups.as_str()), ("pool", "v2"));
    assert!(isolating.is_site_default && isolating.obstacle.is_empty() && !isolating.bars_guests);

    let limits = vec!["disk".into()];
    let partial = NodeIsolation { limits, limits_obstacle: "no cgroups".into(), ..complete() };
    report(&mut site, "n1", Some(partial), Vec::new());
    let partial = view(&site).unwrap();
    assert_eq!(partial.missing_limits, ["cpu", "memory", "processes"]);
    assert_eq!((partial.obstacle.as_str(), partial.bars_guests), ("no cgroups", true));
}

#[test]
fn report_of_an_older_agent_clears_the_record() {
    let mut site = new_site("berlin");
    set_policy(&mut site, RunAs::Pool, GuestPolicy::Any);
    add_node(&mut site, "n1", Some(complete()));
    report(&mut site, "n1", None, Vec::new());
    let view = view(&site).unwrap();
    assert_eq!(view.run_as, "agent");
    assert_eq!(view.obstacle, "its agent is of an earlier release");
}

#[test]
fn new_incarnation_is_recorded_again() {
    let mut site = new_site("berlin");
    set_policy(&mut site, RunAs::Pool, GuestPolicy::Isolated);
    add_node(&mut site, "n1", Some(complete()));
    let restarted = site.next_report("n1", 2, 8, Vec::new());
    site.deliver(&NodeReport { isolation: Some(complete()), ..restarted });
    assert!(!view(&site).unwrap().bars_guests);
}

#[test]
fn long_texts_are_truncated_and_recorded_once() {
    let mut site = new_site("berlin");
    let limits = vec!["x".repeat(9_000); 900];
    let long = NodeIsolation { obstacle: "ä".repeat(9_000), limits, ..complete() };
    add_node(&mut site, "n1", Some(long.clone()));
    assert_eq!(view(&site).unwrap().obstacle, "ä".repeat(256));
    assert!(site.state.encode().len() < 12_000);
    let revision = site.state.revision;
    report(&mut site, "n1", Some(long), Vec::new());
    assert_eq!(site.state.revision, revision);
}
