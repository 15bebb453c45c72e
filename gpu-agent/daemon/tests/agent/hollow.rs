//! A hollow agent beside a real one, and the faults that can be injected into it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};

use gpu_agent_emulator::control::{Control, Gpu, VARIABLE};
use specs::codec::Message;
use specs::gpu::{BurnInPermit, BurnInTier, GpuState};
use specs::id::{GpuIndex, LeaseId, Revision};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, DesiredState, Ending, NodeReport};

use crate::agent::controller::{Controller, logs_of};
use crate::agent::running::Agent;
use crate::agent::support::{AGENT, directory, eventually, node, script};

struct HollowProcess {
    child: Child,
    control: PathBuf,
}

impl HollowProcess {
    fn start(controller: &Controller, directory: &Path) -> Self {
        let control = directory.join("control");
        let mut command = Command::new(AGENT);
        command.args(["hollow", "--nodes", node().as_str(), "--gpus=1", "--burn-in-seconds=0"]);
        command.arg("--control").arg(&control);
        command.env("SPILLWAY_ENROL_TOKEN", controller.mint().to_text());
        Self { child: command.spawn().unwrap(), control }
    }

    fn send(&self, action: &str, nodes: &str) -> Output {
        let mut command = Command::new(AGENT);
        command.arg("hollow-control").arg("--control").arg(&self.control).args([action, nodes]);
        command.output().unwrap()
    }

    fn status(&self, action: &str) -> serde_json::Value {
        serde_json::from_slice(&self.send(action, node().as_str()).stdout).unwrap()
    }
}

impl Drop for HollowProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn proving_controller() -> Controller {
    let controller = Controller::start();
    controller.state().prove = true;
    controller.state().permits = Some(Vec::new());
    controller
}

fn wait_for_gpu(controller: &Controller, state: GpuState) -> NodeReport {
    controller.wait(&format!("the GPU is {state}"), |report| {
        (report.health.first()?.health.state == state).then(|| report.clone())
    })
}

/// What a site sees of an agent, without times, ids and measurements.
#[derive(Debug, PartialEq)]
struct ObservedLifecycle {
    due: BurnInTier,
    proof_tier: BurnInTier,
    attempts: Vec<AttemptReport>,
    output: Vec<u8>,
    supports: [bool; 2],
}

/// Proves a GPU, and runs a job that fails and one that is stopped. Also returns the size of the
/// report of the GPU.
async fn live(controller: &Controller) -> (ObservedLifecycle, usize) {
    let due = controller.wait("a due burn-in", |report| report.health.first()?.due);
    let permit = BurnInPermit { index: GpuIndex(0), number: Revision(1), tier: due };
    controller.state().permits = Some(vec![permit]);
    let proven = wait_for_gpu(controller, GpuState::Healthy);
    controller.state().permits = Some(Vec::new());

    controller.order(LeaseId(7), script("echo one line; sleep 0.2; exit 3"));
    let failed = controller.wait_for_phase(LeaseId(7), AttemptPhase::Ended);
    let output = controller.logs(&logs_of(LeaseId(7))).await.unwrap().data.0;
    controller.withdraw(LeaseId(7));
    controller.wait("no attempts", |report| report.attempts.is_empty().then_some(()));

    controller.order(LeaseId(8), script("sleep 100000"));
    let running = controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
    controller.change(LeaseId(8), |order| order.want = DesiredState::Stop);
    let stopped = controller.wait_for_phase(LeaseId(8), AttemptPhase::Ended);

    let attempts = [failed, running, stopped].map(|attempt| AttemptReport {
        started_at: attempt.started_at.min(Timestamp(1)),
        ended_at: attempt.ended_at.min(Timestamp(1)),
        ..attempt
    });
    let lifecycle = ObservedLifecycle {
        due,
        proof_tier: proven.health[0].passed.unwrap().tier,
        attempts: attempts.into(),
        output,
        supports: [proven.supports_permits, proven.supports_limits],
    };
    (lifecycle, proven.health[0].encode().len())
}

#[tokio::test(flavor = "multi_thread")]
async fn hollow_agent_reports_like_a_real_one() {
    let (_guard, directory) = directory();
    let library = PathBuf::from(gpu_agent_cdylib::path!(gpu_agent_emulator));
    gpu_agent_emulator::stage(&library, &directory.join("lib")).unwrap();
    let gpus = vec![Gpu { memory_kib: 512, sms: 4, ..Gpu::default() }];
    fs::write(directory.join("gpus.toml"), toml::to_string(&Control { gpus }).unwrap()).unwrap();
    let environment =
        [("LD_LIBRARY_PATH", directory.join("lib")), (VARIABLE, directory.join("gpus.toml"))];
    let args = ["--kernel-log", "/dev/null", "--burn-in-seconds", "0"];
    let controller = proving_controller();
    let _real = Agent::start_in(&directory, Some(&controller.mint()), &args, &environment);
    let (real, real_bytes) = live(&controller).await;

    let controller = proving_controller();
    let _hollow = HollowProcess::start(&controller, &directory);
    let (hollow, hollow_bytes) = live(&controller).await;

    assert_eq!(hollow, real);
    // The emulated GPU is too small for some measurements.
    assert!(hollow_bytes.abs_diff(real_bytes) < real_bytes / 2, "{hollow_bytes} {real_bytes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn hollow_node_is_disconnected_killed_restarted_and_made_sick() {
    let (_guard, directory) = directory();
    let controller = Controller::start();
    controller.state().prove = true;
    controller.state().lease_term = Millis(6_000);
    let hollow = HollowProcess::start(&controller, &directory);
    wait_for_gpu(&controller, GpuState::Healthy);
    assert!(!hollow.send("kill", "other").status.success());

    controller.order(LeaseId(7), script("sleep 100000"));
    controller.wait_for_phase(LeaseId(7), AttemptPhase::Running);
    hollow.status("disconnect");
    eventually("the end", || (hollow.status("status")["attempts_running"] == 0).then_some(()));
    hollow.status("connect");
    let fenced = controller.wait_for_phase(LeaseId(7), AttemptPhase::Ended);
    assert_eq!(fenced.outcome.unwrap().ending, Ending::Fenced);

    controller.order(LeaseId(8), script("sleep 100000"));
    controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
    assert_eq!(hollow.status("kill")["agents"], 0);
    assert_eq!(hollow.status("restart")["agents"], 1);
    let lost = controller.wait_for_phase(LeaseId(8), AttemptPhase::Ended);
    assert_eq!(lost.outcome.unwrap().ending, Ending::Lost);
    assert_eq!(wait_for_gpu(&controller, GpuState::Healthy).incarnation.0, 2);

    hollow.status("sicken");
    wait_for_gpu(&controller, GpuState::Quarantined);
}

#[tokio::test(flavor = "multi_thread")]
async fn hollow_node_is_made_sick_without_power_and_follows_no_rename() {
    let (_guard, directory) = directory();
    let controller = Controller::start();
    controller.state().prove = true;
    let hollow = HollowProcess::start(&controller, &directory);
    wait_for_gpu(&controller, GpuState::Healthy);
    for action in ["kill", "sicken", "restart"] {
        hollow.status(action);
    }
    assert!(!wait_for_gpu(&controller, GpuState::Quarantined).follows_renames);
}
