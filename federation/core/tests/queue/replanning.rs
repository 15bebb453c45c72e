//! Which arrivals cause a plan.

use specs::collection_sizes::CollectionSizes;
use specs::unit::Millis;

use crate::common::{Site, gang};

/// Polls without advancing the clock, and returns the number of jobs that plans have visited.
fn visited(site: &mut Site) -> usize {
    site.poll();
    CollectionSizes::of(&site.leader)["scheduler.pending_jobs.jobs"]
}

#[test]
fn job_that_equals_a_waiting_one_causes_no_plan() {
    let mut site = Site::new("berlin");
    site.add_node("n1", "b200", 8);
    site.submit(1, gang(1, 6));
    site.poll();
    site.submit(2, gang(1, 4));
    assert_eq!(visited(&mut site), 1);

    site.submit(3, gang(1, 4));
    assert_eq!(visited(&mut site), 1);
    site.advance(Millis(200));
    assert_eq!(visited(&mut site), 2);
    site.submit(4, gang(1, 3));
    assert_eq!(visited(&mut site), 3);
}
