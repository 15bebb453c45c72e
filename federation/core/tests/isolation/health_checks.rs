//! Gangs on nodes that run the operator's health check.

use specs::id::LeaseId;

use super::*;

fn is_launched(site: &mut Site, node: &str, cleared_through: Option<LeaseId>) -> bool {
    let report = NodeReport { cleared_through, ..next_report(site, node, Some(complete())) };
    site.deliver(&report).leases[0].launch.is_some()
}

#[test]
fn gang_waits_on_all_nodes_for_the_check_of_one() {
    let mut site = new_site("berlin");
    add_node(&mut site, "n1", Some(complete()));
    add_node(&mut site, "n2", Some(complete()));
    site.submit(1, job("acme", 2, 8));
    site.poll();
    assert!(!is_launched(&mut site, "n1", Some(LeaseId(0))));
    assert!(!is_launched(&mut site, "n2", None));
    assert!(is_launched(&mut site, "n1", Some(LeaseId(1))));
    assert!(is_launched(&mut site, "n2", None));
}
