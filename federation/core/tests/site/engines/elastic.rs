//! An engine runs an elastic job at its full size or not at all.

use specs::version::ClusterVersion;

use super::{NEXT_PLAN, NODES_MAX, new_site, site_with_engine};
use crate::common::{Site, elastic_gang};

fn upgraded(mut site: Site) -> Site {
    site.raise_to(ClusterVersion::ELASTIC);
    site
}

fn exchange(home: &mut Site, host: &mut Site) {
    for _ in 0..20 {
        host.report_to(home);
        for site in [&mut *home, &mut *host] {
            site.poll();
            site.advance(NEXT_PLAN);
        }
    }
}

#[test]
fn own_jobs_and_guests_wait_for_all_nodes_of_their_request() {
    for is_guest in [false, true] {
        let mut host = upgraded(site_with_engine("giga"));
        let mut home = upgraded(new_site("berlin"));
        host.join("berlin");
        home.join("giga");
        let site = if is_guest { &mut home } else { &mut host };
        site.submit(1, elastic_gang(1, NODES_MAX));
        for rank in 0..NODES_MAX {
            exchange(&mut home, &mut host);
            assert!(host.state.leases.is_empty());
            host.start_temporary(1, rank, 8);
        }
        exchange(&mut home, &mut host);
        assert_eq!(host.state.leases.values().next().unwrap().spec.nodes, NODES_MAX);
    }
}

#[test]
fn the_node_limit_and_the_quota_count_the_full_size() {
    let mut site = upgraded(site_with_engine("berlin"));
    site.set_quota("ada", None, 0, 16);
    site.submit(1, elastic_gang(1, NODES_MAX + 1));
    site.submit(2, elastic_gang(1, NODES_MAX));
    assert_eq!(site.requested_jobs(), []);
    assert!(site.why_text(1).contains("at most 3 nodes"), "{}", site.why_text(1));
}
