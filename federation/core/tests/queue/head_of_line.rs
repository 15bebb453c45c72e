//! No head-of-line blocking: jobs that cannot start do not delay jobs that can, however many wait.

use federation_core::{
    AdmitJobs, Command, CreateReservation, PackedSpec, SetDataSet, SetTrust, apply,
};
use specs::codec::OrDefault;
use specs::gpu::BurnInTier;
use specs::id::JobId;
use specs::job::{DataNeed, JobSpec, NodeRequirements};
use specs::signals::DataSet;
use specs::site::Trust;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;

use crate::common::{Site, job};
use crate::queue::proof_demands::{demands, report};

/// More jobs than one plan examines.
const MANY: u32 = 1_100;
const SMALL: u128 = 1;

/// Four GPUs of one class and one of another.
fn site() -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    site.add_node("n1", "b200", 4);
    site.add_node("n2", "h100", 1);
    for account in ["acme", "beta"] {
        site.set_quota(account, None, 0, 100);
    }
    site
}

fn asks(needs: NodeRequirements) -> JobSpec {
    JobSpec { needs: OrDefault(needs), ..job("acme", 1, 1) }
}

/// Submits an array of `many`, and then `small`, which must start with the next plan.
fn starts_behind(site: &mut Site, many: JobSpec, small: JobSpec) {
    site.submit(10_000, JobSpec { array: MANY, ..many.clone() });
    site.poll();
    // A plan that did not reach all jobs is not repeated at once.
    site.now += 200;
    site.submit(SMALL, small);
    site.poll();
    assert_eq!(site.holding([SMALL]), [SMALL], "behind {many:?}");
}

#[test]
fn an_array_at_its_limit_blocks_no_other_job() {
    let mut site = site();
    let sweep = JobSpec { array_running_max: 1, ..job("acme", 1, 1) };
    starts_behind(&mut site, sweep, job("acme", 1, 1));
    let array: Vec<u128> = (10_000..10_000 + u128::from(MANY)).collect();
    assert_eq!(site.holding(array.clone()), [10_000]);
    // The next element starts as soon as the first has ended.
    site.finish(10_000);
    site.poll();
    assert_eq!(site.holding(array), [10_001]);
}

#[test]
fn jobs_over_quota_do_not_block_lower_priorities() {
    let mut site = site();
    site.set_quota("acme", None, 0, 1);
    let many = JobSpec { priority: 90, ..job("acme", 1, 1) };
    starts_behind(&mut site, many, job("beta", 1, 1));
}

#[test]
fn jobs_over_a_class_quota_do_not_block_other_classes() {
    let mut site = site();
    site.set_quota("acme", Some("b200"), 0, 1);
    let on =
        |class: &str| JobSpec { gpu_classes: vec![class.parse().unwrap()], ..job("acme", 1, 1) };
    starts_behind(&mut site, on("b200"), on("h100"));
}

#[test]
fn large_jobs_over_quota_do_not_block_small_ones() {
    let mut site = site();
    site.set_quota("acme", None, 0, 1);
    starts_behind(&mut site, job("acme", 1, 2), job("acme", 1, 1));
}

#[test]
fn unplaceable_jobs_block_no_other_job() {
    let mut elsewhere = job("acme", 1, 1);
    elsewhere.placement.sites = vec!["giga".parse().unwrap()];
    let mut abroad = job("acme", 1, 1);
    abroad.placement.residency = vec!["US".parse().unwrap()];
    let name = "scans".parse().unwrap();
    let on_data = JobSpec { data: vec![DataNeed { name, bytes: 0 }], ..job("acme", 1, 1) };
    let attributes = [("fabric".to_owned(), "ndr".to_owned())].into();
    let with_fabric = asks(NodeRequirements { attributes, ..NodeRequirements::default() });
    let with_memory = asks(NodeRequirements { memory_mib: 1, ..NodeRequirements::default() });
    for many in [elsewhere, abroad, on_data, with_fabric, with_memory, job("acme", 3, 1)] {
        let mut site = site();
        let sites = vec!["giga".parse().unwrap()];
        let set = DataSet { bytes: 1, held: false, countries: vec![], sites, account: None };
        site.apply(Command::SetDataSet(SetDataSet { name: "scans".parse().unwrap(), set }));
        starts_behind(&mut site, many, job("acme", 1, 1));
    }
}

#[test]
fn jobs_waiting_for_proofs_or_capacity_block_no_job_that_fits() {
    let mut site = site();
    site.apply(Command::SetTrust(SetTrust { trust: Trust::Proven }));
    site.now = 1_000 * 3_600_000;
    report(&mut site, "n1", &[(BurnInTier::T2, 1); 4]);
    starts_behind(&mut site, demands(1, 1, BurnInTier::T3, 24), job("acme", 1, 1));
    let mut site = self::site();
    site.submit(SMALL + 1, job("acme", 1, 3));
    site.poll();
    starts_behind(&mut site, job("acme", 1, 2), job("acme", 1, 1));
}

#[test]
fn unlimited_jobs_do_not_block_short_ones_before_a_reservation() {
    let mut site = site();
    let it = CreateReservation {
        name: "works".parse().unwrap(),
        account: "beta".parse().unwrap(),
        class: None,
        gpus: GpuCount(0),
        nodes: vec!["n1".parse().unwrap(), "n2".parse().unwrap()],
        start: Timestamp(site.now + 100_000),
        end: Timestamp(site.now + 200_000),
        beside_jobs: false,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: false,
        is_maintenance: false,
        later: vec![],
    };
    site.apply(Command::CreateReservation(it));
    let limited = JobSpec { time_limit: Millis(10_000), ..job("acme", 1, 1) };
    starts_behind(&mut site, job("acme", 1, 1), limited);
}

#[test]
fn every_job_is_reached_when_shapes_exceed_one_plan() {
    let mut site = site();
    for nth in 0..1_300u32 {
        let spec = asks(NodeRequirements { memory_mib: 1 + nth, ..NodeRequirements::default() });
        // The invariants are checked with the last.
        let it = AdmitJobs {
            request: format!("many-{nth}").parse().unwrap(),
            jobs: vec![JobId(10_000 + u128::from(nth))],
            spec: PackedSpec::from(&spec),
            submitter: "ada".into(),
            at: Timestamp(site.now),
        };
        apply(&mut site.state, &Command::AdmitJobs(it));
    }
    site.submit(SMALL, job("acme", 1, 1));
    let mut plans = 0;
    while site.holding([SMALL]).is_empty() {
        site.poll();
        site.now += 200;
        plans += 1;
        assert!(plans < 30, "it never has its turn");
    }
    assert!(plans > 1, "one plan looks at all of them");
}

#[test]
fn a_job_that_a_plan_did_not_reach_has_waited_all_the_same() {
    let mut site = site();
    let sweep = JobSpec { array: 3, array_running_max: 1, ..job("acme", 1, 4) };
    site.submit(10, sweep);
    site.poll();
    site.submit(1, job("beta", 1, 4));
    site.poll();
    site.now += 700_000;
    site.finish(10);
    site.poll();
    assert_eq!(site.holding([1, 10, 11, 12]).len(), 1);
    assert_eq!(site.leader.check_capacity(&site.state), []);
}
