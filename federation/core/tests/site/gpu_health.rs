//! Which GPUs may run jobs: proofs, faults and cordons.

use federation_core::SetTrust;
use specs::gpu::{GpuHealth, GpuReport, SignedProof};

use super::*;

/// A site with that trust policy, at the first version with GPU health.
pub(crate) fn trusting(name: &str, trust: Trust) -> Site {
    builder(name).version(ClusterVersion::HEALTH).trust(trust).build()
}

impl Site {
    pub(crate) fn set_health(&mut self, index: u16, state: GpuState) {
        let proof = SignedProof {
            body: Blob::default(),
            signature: Blob::default(),
            certificate: Blob::default().into(),
        };
        let health = GpuHealth::new(GpuIndex(index), state, "as told");
        self.health.retain(|it| it.health.index != health.index);
        let proof = (state == GpuState::Healthy).then_some(proof);
        self.health.push(GpuReport {
            health,
            proof,
            due: None,
            last: None,
            passed: None,
            earlier: None,
        });
    }

    pub(crate) fn cordon(&mut self, index: u16, why: Option<&str>) -> Reply {
        self.apply(Command::CordonGpu(CordonGpu {
            node: "n1".parse().unwrap(),
            index: GpuIndex(index),
            why: why.map(str::to_owned),
        }))
    }
}

#[test]
fn a_gpu_without_a_proof_runs_nothing_and_one_with_a_proof_does() {
    let mut site = trusting("berlin", Trust::Proven);
    site.start_agent("n1", 2);
    site.submit(1, gang(1, 1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
    site.set_health(1, GpuState::BurningIn);
    assert!(site.heartbeat("n1", 1, 2, vec![]).prove);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
    site.set_health(1, GpuState::Healthy);
    site.heartbeat("n1", 1, 2, vec![]);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
    let orders = site.heartbeat("n1", 1, 2, vec![]);
    assert_eq!(orders.leases[0].launch.as_ref().unwrap().gpus, [GpuIndex(1)]);
}

#[test]
fn a_gpu_that_loses_its_proof_before_the_launch_starts_nothing() {
    for has_started in [false, true] {
        let mut site = trusting("berlin", Trust::Proven);
        site.set_health(0, GpuState::Healthy);
        site.start_agent("n1", 1);
        site.submit(1, gang(1, 1));
        site.poll();
        site.set_health(0, GpuState::Discovered);
        let attempts = Vec::from_iter(has_started.then(|| running(1)));
        let orders = site.heartbeat("n1", 1, 1, attempts);
        assert_eq!(orders.leases[0].launch, None);
        assert_eq!(orders.leases[0].want == DesiredState::Run, has_started);
        let delayed = site.heartbeat("n1", 1, 1, Vec::new());
        assert_eq!(delayed.leases[0].want == DesiredState::Run, has_started);
    }
}

#[test]
fn a_healthy_report_without_a_proof_is_ignored() {
    let mut site = trusting("berlin", Trust::Proven);
    site.set_health(0, GpuState::Healthy);
    site.health[0].proof = None;
    site.start_agent("n1", 1);
    site.submit(1, gang(1, 1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
}

#[test]
fn a_site_that_trusts_declarations_runs_on_declared_gpus_unless_they_are_bad() {
    let mut site = trusting("berlin", Trust::Declared);
    site.start_agent("n1", 2);
    site.set_health(0, GpuState::Quarantined);
    site.heartbeat("n1", 1, 2, vec![]);
    site.submit(1, gang(1, 1));
    site.submit(2, gang(1, 1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
    assert_eq!(site.state_of(2), JobState::Queued);
}

#[test]
fn health_is_ignored_below_its_version() {
    let mut site = new_site("berlin");
    assert!(matches!(
        site.apply(Command::SetTrust(SetTrust { trust: Trust::Proven })),
        Reply::NoOp(_)
    ));
    site.set_health(0, GpuState::Quarantined);
    site.start_agent("n1", 1);
    assert!(matches!(site.cordon(0, Some("x")), Reply::NoOp(_)));
    site.submit(1, gang(1, 1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
    assert!(!site.heartbeat("n1", 1, 1, vec![]).prove);
}

#[test]
fn a_faulty_gpu_stops_its_attempt_and_needs_a_new_proof() {
    let mut site = trusting("berlin", Trust::Proven);
    site.set_health(0, GpuState::Healthy);
    site.start_agent("n1", 1);
    site.submit(1, gang(1, 1));
    site.poll();
    site.heartbeat("n1", 1, 1, vec![running(1)]);
    site.set_health(0, GpuState::Suspect);
    assert_eq!(site.heartbeat("n1", 1, 1, vec![running(1)]).leases[0].want, DesiredState::Run);
    site.set_health(0, GpuState::Quarantined);
    assert_eq!(site.heartbeat("n1", 1, 1, vec![running(1)]).leases[0].want, DesiredState::Stop);
    site.heartbeat("n1", 1, 1, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued, "its retry waits");
    assert_eq!(site.cordon(0, None), Reply::Done);
    assert_eq!(site.heartbeat("n1", 1, 1, vec![]).released, [GpuIndex(0)]);
    site.set_health(0, GpuState::BurningIn);
    assert!(site.heartbeat("n1", 1, 1, vec![]).released.is_empty(), "it was heard");
    site.set_health(0, GpuState::Quarantined);
    assert!(site.heartbeat("n1", 1, 1, vec![]).released.is_empty());
    site.heartbeat("n1", 2, 1, vec![]);
    site.health.clear();
    site.heartbeat("n1", 3, 1, vec![]);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued, "another life changes nothing");
    site.set_health(0, GpuState::Healthy);
    site.heartbeat("n1", 3, 1, vec![]);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
}

#[test]
fn an_uncordoned_gpu_needs_a_new_proof() {
    let mut site = trusting("berlin", Trust::Proven);
    site.set_health(0, GpuState::Healthy);
    site.start_agent("n1", 1);
    assert_eq!(site.cordon(0, Some("its fan is loud")), Reply::Done);
    assert_eq!(site.heartbeat("n1", 1, 1, vec![]).withheld, [GpuIndex(0)]);
    site.submit(1, gang(1, 1));
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued);
    assert_eq!(site.cordon(0, None), Reply::Done);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Queued, "nothing has proven it since");
    site.heartbeat("n1", 1, 1, vec![]);
    site.poll();
    assert_eq!(site.state_of(1), JobState::Starting);
}

#[test]
fn a_faulty_gpu_is_removed_from_its_grant() {
    let mut home = new_site("berlin");
    let mut host = trusting("giga", Trust::Proven);
    home.join("giga");
    host.join("berlin");
    host.set_health(0, GpuState::Healthy);
    host.set_health(1, GpuState::Healthy);
    host.start_agent("n1", 2);
    home.submit(1, gang(1, 2));
    host.report_to(&mut home);
    home.poll();
    host.report_to(&mut home);
    host.poll();
    host.report_to(&mut home);
    assert_eq!(host.state.grants.len(), 1);
    host.set_health(1, GpuState::Quarantined);
    host.heartbeat("n1", 1, 2, vec![]);
    host.report_to(&mut home);
    home.poll();
    assert_eq!(home.state_of(1), JobState::Queued, "a gang of two has no place");
    host.set_health(1, GpuState::Healthy);
    host.heartbeat("n1", 1, 2, vec![]);
    host.report_to(&mut home);
    home.poll();
    assert_eq!(home.state_of(1), JobState::Starting);
}
