//! What waits for the files of an allocation that has ended.

use federation_core::Leader;
use specs::id::{JobId, NodeRequestId};
use specs::job::JobFeature;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, NodeReport, Outcome};
use specs::wire::client::JobState;
use specs::wire::engine::{
    ALLOCATION_ATTRIBUTE, AllocationEnd, AllocationPhase, AllocationReport, DeliveryOrder,
    EngineReport, MACHINE_ATTRIBUTE,
};

use super::super::files::lab::{store_report, trainer};
use super::{new_site, site_with_engine};
use crate::common::{Site, ended};

/// Job 1 has outputs and checkpoints, and runs on the node of the host's request 1.
struct Lab {
    host: Site,
    /// None if the job is the host's own.
    home: Option<Site>,
    /// What the engine reports in each second.
    allocation: Option<AllocationReport>,
    delivery: Option<DeliveryOrder>,
}

impl Lab {
    fn new(is_guest: bool) -> Self {
        let home = is_guest.then(|| with_store(new_site("berlin")));
        let host = with_store(site_with_engine("giga"));
        let mut lab = Self { host, home, allocation: None, delivery: None };
        if let Some(home) = &mut lab.home {
            home.join("giga");
            lab.host.join("berlin");
        }
        lab.pass(20);
        lab.home().submit(1, trainer(1));
        lab.pass(4);
        lab.host.enrol_temporary(1, 0, 1);
        let report = lab.report_of("hpc-1-0", 8);
        lab.host.deliver(&report);
        lab.pass(4);
        if is_guest {
            lab.host.start_guest(1);
        } else {
            lab.host.start(1);
        }
        lab.pass(1);
        lab
    }

    fn home(&mut self) -> &mut Site {
        self.home.as_mut().unwrap_or(&mut self.host)
    }

    fn report_of(&mut self, node: &str, gpus: u16) -> NodeReport {
        let mut report = self.host.next_report(node, 1, gpus, Vec::new());
        let attributes = &mut report.inventory.facts.0.attributes;
        attributes.insert(ALLOCATION_ATTRIBUTE.into(), "7".into());
        attributes.insert(MACHINE_ATTRIBUTE.into(), "m1".into());
        let features = vec![JobFeature::Files.as_str().to_owned()];
        NodeReport { isolation: Some(<_>::default()), features, ..report }
    }

    fn report_success(&mut self, is_delivery: bool) {
        let attempts = vec![ended(1, Outcome::exited(0, 0))];
        let report = NodeReport { attempts, is_delivery, ..self.report_of("hpc-1-0", 8) };
        self.host.deliver(&report);
    }

    fn end_allocation(&mut self, keeps_files: bool, vacated: &str) {
        let outcome = Outcome::of(Ending::Lost, "");
        let ends = vec![AllocationEnd { id: "7".into(), outcome, vacated: vec![vacated.into()] }];
        let plain = AllocationReport::new(NodeRequestId(1), AllocationPhase::Ended, String::new());
        self.allocation = Some(AllocationReport { keeps_files, ends, ..plain });
    }

    fn pass(&mut self, seconds: u32) {
        for _ in 0..seconds {
            let engine = self.host.state.engines.values().next().unwrap();
            let description = engine.description.clone().unwrap();
            let allocations = Vec::from_iter(self.allocation.clone());
            let engine =
                Some(Box::new(EngineReport { description, allocations, advice: Vec::new() }));
            let report = NodeReport { engine, ..self.report_of("hpc", 0) };
            let requests = self.host.deliver(&report).engine.unwrap_or_default().requests;
            self.delivery = requests.first().and_then(|order| order.delivery);
            for site in self.home.iter_mut().chain([&mut self.host]) {
                site.advance(Millis(1_000));
                site.report_store("s1", &store_report());
                site.poll();
            }
            if let Some(home) = &mut self.home {
                self.host.report_to(home);
            }
        }
    }

    fn waits_after(&mut self, seconds: u32) -> bool {
        self.pass(seconds);
        self.home().state.file_waits.contains(&JobId(1))
    }

    fn has_request(&self) -> bool {
        self.host.state.node_requests.contains(&NodeRequestId(1))
    }
}

fn with_store(mut site: Site) -> Site {
    site.raise_to(ClusterVersion::SHARED_ENGINES);
    site.start_store("s1", 1);
    site
}

#[test]
fn results_are_awaited_only_while_the_engine_keeps_them() {
    for is_guest in [false, true] {
        let mut lab = Lab::new(is_guest);
        lab.report_success(false);
        lab.end_allocation(true, "m1");
        assert!(lab.waits_after(30) && lab.has_request());
        assert_eq!(
            lab.delivery,
            Some(DeliveryOrder { may_have_crashed: false, needs_exit: false })
        );
        lab.end_allocation(false, "m1");
        assert!(!lab.waits_after(6) && !lab.has_request());
    }
}

#[test]
fn a_restart_waits_five_minutes_for_a_delivery_and_not_without_shared_storage() {
    for is_guest in [false, true] {
        let mut lab = Lab::new(is_guest);
        lab.end_allocation(true, "m1");
        assert!(lab.waits_after(350));
        assert!(!lab.waits_after(30) && lab.has_request());

        let mut lab = Lab::new(is_guest);
        lab.end_allocation(false, "m1");
        assert!(!lab.waits_after(8) && !lab.has_request());
    }
}

#[test]
fn the_exit_that_a_delivery_finds_counts() {
    let mut lab = Lab::new(false);
    lab.end_allocation(true, "m1");
    lab.pass(10);
    lab.report_success(true);
    assert_eq!(lab.host.state_of(1), JobState::Finished);
}

#[test]
fn without_proof_a_delivery_needs_a_recorded_exit_until_the_lease_ends() {
    let mut lab = Lab::new(false);
    lab.host.suspect_silence();
    lab.end_allocation(true, "another machine");
    lab.pass(30);
    for _ in 0..2 * lab.host.state.terms().node_lease.0 / 1_000 {
        lab.pass(1);
        assert!(lab.delivery.unwrap().needs_exit || lab.host.state.leases.is_empty());
    }
    assert_eq!(lab.delivery, Some(DeliveryOrder { may_have_crashed: true, needs_exit: false }));
}

#[test]
fn a_new_leader_keeps_the_nodes_until_the_engine_has_reported_their_allocation() {
    let mut lab = Lab::new(false);
    lab.report_success(false);
    lab.host.leader = Leader::new(lab.host.instant(), 2);
    lab.host.suspect_silence();
    lab.pass(10);
    lab.host.advance(Millis(48 * 3_600_000));
    lab.pass(10);
    lab.end_allocation(true, "m1");
    lab.pass(2);
    assert!(lab.delivery.is_some());
}
