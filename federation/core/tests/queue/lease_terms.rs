//! A site releases the job of a silent node only after the node's last orders have expired.

use federation_core::{Command, SetSite, SuspectNode};
use specs::id::Incarnation;
use specs::job::JobSpec;
use specs::site::{CLOCK_DRIFT_PERMILLE_MAX, KILL_BUDGET, TermsChange};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{LeaseValidity, ValidityKind};

use crate::common::{Site, gang};

const LONG_LEASE: Millis = Millis(1_000_000);
const SHORT_LEASE: Millis = Millis(10_000);

/// Job 1 runs on the node `n1`, with the long lease.
fn running(spec: JobSpec) -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::ENDINGS).build();
    set_lease(&mut site, LONG_LEASE);
    site.start_agent("n1", 1);
    site.submit(1, spec);
    site.poll();
    site.start(1);
    site
}

fn set_lease(site: &mut Site, lease: Millis) {
    let terms = TermsChange {
        node_lease: Some(lease),
        heard_percent_min: Some(0),
        ..TermsChange::default()
    };
    site.apply(Command::SetSite(SetSite { terms, lend: None }));
}

/// The time from the suspicion of the node to the release of its job.
fn time_to_release(site: &mut Site) -> Millis {
    let node = "n1".parse().unwrap();
    site.apply(Command::SuspectNode(SuspectNode { node, incarnation: Incarnation(1), at: None }));
    let suspected_at = site.instant();
    for _ in 0..2_000 {
        site.poll();
        if site.holding([1]).is_empty() {
            return site.instant().since(suspected_at);
        }
        site.advance(Millis(1_000));
    }
    panic!("the job was not released");
}

#[test]
fn the_release_allows_for_the_drift_of_both_clocks() {
    let drift = Millis(LONG_LEASE.0 * CLOCK_DRIFT_PERMILLE_MAX / 1_000);
    let waited = time_to_release(&mut running(gang(1, 1)));
    assert!(waited >= LONG_LEASE.plus(drift.times(2)).plus(KILL_BUDGET), "{waited:?}");
}

#[test]
fn a_shortened_lease_does_not_apply_to_a_node_that_has_not_heard_of_it() {
    let mut site = running(gang(1, 1));
    set_lease(&mut site, SHORT_LEASE);
    assert!(time_to_release(&mut site) > LONG_LEASE);
}

#[test]
fn a_job_that_restarts_sooner_is_also_fenced_sooner() {
    let mut site = running(JobSpec { restart_after: Some(SHORT_LEASE), ..gang(1, 1) });
    let orders = site.heartbeat("n1", 1, 1, Vec::new());
    let validity = LeaseValidity { kind: ValidityKind::Until, remaining: SHORT_LEASE };
    assert_eq!(orders.leases[0].validity, validity);
    let waited = time_to_release(&mut site);
    assert!(SHORT_LEASE < waited && waited < SHORT_LEASE.times(2), "{waited:?}");
}
