//! An agent with emulated GPUs: it checks them when they are idle, yields them to jobs, resets
//! them, and exports their metrics.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use gpu_agent_emulator::control::{Control, Gpu, VARIABLE};
use gpu_agent_emulator::fault::{Counter, Fault};
use rustix::process::Signal;
use specs::gpu::{GpuHealth, GpuState};
use specs::id::{GpuIndex, Incarnation, LeaseId};
use specs::unit::Millis;
use specs::wire::agent::{AttemptPhase, Launch, LogStream};

use crate::agent::controller::Controller;
use crate::agent::running::Agent;
use crate::agent::support::{clock, directory, eventually, is_alive, launch, output, script};

/// A node with emulated GPUs, whose controller requires proofs.
struct Node {
    controller: Controller,
    agent: Agent,
    directory: PathBuf,
    _guard: tempfile::TempDir,
}

fn gpu(faults: Vec<Fault>) -> Gpu {
    Gpu { memory_kib: 512, sms: 4, faults, ..Gpu::default() }
}

fn plant(directory: &Path, gpus: Vec<Gpu>) {
    let text = toml::to_string(&Control { gpus }).unwrap();
    let path = directory.join("control.toml");
    // Replaced atomically: a reader sees the old content or the new.
    fs::write(directory.join("control.tmp"), text).unwrap();
    fs::rename(directory.join("control.tmp"), path).unwrap();
}

impl Node {
    fn start(gpus: Vec<Gpu>, more: &[&str]) -> Self {
        Self::start_among(gpus, more, |_| ())
    }

    /// The same, with faulty driver libraries.
    fn start_among(gpus: Vec<Gpu>, more: &[&str], change: impl FnOnce(&Path)) -> Self {
        let controller = Controller::start();
        let (guard, directory) = directory();
        controller.state().prove = true;
        let library = PathBuf::from(gpu_agent_cdylib::path!(gpu_agent_emulator));
        gpu_agent_emulator::stage(&library, &directory.join("lib")).unwrap();
        change(&directory.join("lib"));
        plant(&directory, gpus);
        fs::write(directory.join("kernel.log"), "").unwrap();
        let log = directory.join("kernel.log").display().to_string();
        let mut args = vec!["--kernel-log", &log, "--burn-in-seconds", "0"];
        args.extend(more);
        let environment = [
            ("LD_LIBRARY_PATH", directory.join("lib")),
            (VARIABLE, directory.join("control.toml")),
        ];
        let agent = Agent::start_in(&directory, Some(&controller.mint()), &args, &environment);
        Self { controller, agent, directory, _guard: guard }
    }

    fn await_state(&self, gpu: u16, state: GpuState) -> String {
        self.controller.wait(&format!("GPU {gpu} is {state}"), |report| {
            let health = report.health.iter().map(|it| &it.health);
            let found = health.into_iter().find(|it| it.index == GpuIndex(gpu))?;
            (found.state == state).then(|| found.why.clone())
        })
    }

    fn await_reason(&self, gpu: u16, state: GpuState, word: &str) {
        self.controller.wait(&format!("GPU {gpu} is {state}: {word}"), |report| {
            let mut health = report.health.iter().map(|it| &it.health);
            let is_it = |it: &&GpuHealth| it.index == GpuIndex(gpu) && it.state == state;
            health.find(is_it)?.why.contains(word).then_some(())
        });
    }

    /// Writes a driver event of the first GPU to the kernel log.
    fn event(&self, text: &str) {
        let mut log =
            fs::File::options().append(true).open(self.directory.join("kernel.log")).unwrap();
        writeln!(log, "6,1,2,-;NVRM: Xid (PCI:0000:01:00): {text}").unwrap();
    }

    /// How many events this source has reported.
    fn events_of(&self, source: &str) -> u64 {
        let name = format!("spillway_agent_gpu_events_total{{source=\"{source}\"}} ");
        let text = self.scrape();
        text.lines().find_map(|it| it.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
    }

    /// The process whose kernel hangs.
    fn await_hung(&self) -> i32 {
        let path = self.directory.join("control.toml.events");
        eventually("a kernel that hangs", || {
            let text = fs::read_to_string(&path).unwrap_or_default();
            text.lines().find_map(|line| line.strip_prefix("0 hung ")?.parse().ok())
        })
    }

    fn scrape(&self) -> String {
        let log = self.agent.wait_for_log("/metrics");
        let (_, rest) = log.split_once("metrics=http://").unwrap();
        let mut stream = TcpStream::connect(rest.split_once("/metrics").unwrap().0).unwrap();
        write!(stream, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    }

    /// An idle check that hangs. A job has just used the GPU, so no check precedes it.
    fn with_a_hung_check() -> (Self, i32) {
        let node = Self::start(vec![gpu(Vec::new())], &["--idle-after-seconds", "8"]);
        node.await_state(0, GpuState::Healthy);
        let go = node.directory.join("go");
        let wait = format!("until [ -e {} ]; do sleep 0.05; done", go.display());
        node.controller.order(LeaseId(7), script(&wait));
        node.controller.wait_for_phase(LeaseId(7), AttemptPhase::Running);
        plant(&node.directory, vec![gpu(vec![Fault::Hang { kernel: String::new() }])]);
        fs::write(go, "").unwrap();
        node.controller.wait_for_phase(LeaseId(7), AttemptPhase::Ended);
        node.controller.withdraw(LeaseId(7));
        let hung = node.await_hung();
        assert!(is_alive(hung));
        (node, hung)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_stops_an_idle_check() {
    let (node, hung) = Node::with_a_hung_check();
    let clock = clock();
    let ordered_at = clock.now();
    node.controller.order(LeaseId(8), script("sleep 100000"));
    node.controller.nudge().await;
    eventually("the end of the check", || (!is_alive(hung)).then_some(()));
    let took = clock.now().since(ordered_at);
    println!("the check had ended {} ms after the order", took.0);
    node.controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
    node.await_state(0, GpuState::Healthy);
    assert!(node.scrape().contains("burn_ins_total{outcome=\"stopped\",tier=\"t4\"} 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proven_gpu_is_reported_no_more_often_than_others() {
    let node = Node::start(vec![gpu(Vec::new())], &["--idle-after-seconds", "1000"]);
    node.await_state(0, GpuState::Healthy);
    let clock = clock();
    let before = node.controller.state().reports;
    let begun = clock.now();
    let reports = || node.controller.state().reports - before;
    eventually("three more reports", || (reports() >= 3).then_some(()));
    // One a second, and one or two more for what the burn-in ended.
    let took = clock.now().since(begun);
    assert!(took >= Millis(900), "{} reports in {took:?}", reports());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_dies_with_its_agent() {
    let (mut node, hung) = Node::with_a_hung_check();
    node.agent.signal(Signal::KILL);
    node.agent.wait();
    eventually("the end of the check", || (!is_alive(hung)).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_have_only_values_that_the_driver_reports() {
    let linked =
        Gpu { nvlinks: 2, ..gpu(vec![Fault::Counter { counter: Counter::NvlinkCrc, by: 3 }]) };
    let node = Node::start(vec![gpu(Vec::new()), linked], &[]);
    node.await_state(0, GpuState::Healthy);
    node.await_state(1, GpuState::Healthy);
    let text = eventually("numbers of both GPUs at work", || {
        let text = node.scrape();
        let crc = "DCGM_FI_DEV_NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL{gpu=\"1\"";
        let line = text.lines().find(|it| it.starts_with(crc))?;
        line.ends_with(" 3").then(|| text.clone())
    });
    for name in [
        "SM_CLOCK",
        "MEM_CLOCK",
        "GPU_TEMP",
        "MEMORY_TEMP",
        "POWER_USAGE",
        "TOTAL_ENERGY_CONSUMPTION",
        "PCIE_REPLAY_COUNTER",
        "GPU_UTIL",
        "FB_USED",
        "FB_FREE",
        "ECC_SBE_VOL_TOTAL",
        "ECC_DBE_VOL_TOTAL",
        "ECC_SBE_AGG_TOTAL",
        "ECC_DBE_AGG_TOTAL",
        "CORRECTABLE_REMAPPED_ROWS",
        "UNCORRECTABLE_REMAPPED_ROWS",
        "ROW_REMAP_FAILURE",
        "POWER_VIOLATION",
        "THERMAL_VIOLATION",
    ] {
        for gpu in 0..2 {
            let line = format!("DCGM_FI_DEV_{name}{{gpu=\"{gpu}\",UUID=\"GPU-");
            assert!(text.contains(&line), "{line} is not in\n{text}");
        }
    }
    let labels = "pci_bus_id=\"00000000:01:00.0\",device=\"nvidia0\",modelName=\"NVIDIA RTX PRO";
    assert!(text.contains(labels), "{text}");
    assert!(!text.contains("NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL{gpu=\"0\""), "it has no links");
    assert!(!text.contains("XID_ERRORS"), "none was told");
    let state = "spillway_agent_gpu_state{gpu=\"0\"";
    let is_healthy = |it: &str| it.starts_with(state) && it.ends_with("state=\"healthy\"} 1");
    assert!(text.lines().any(is_healthy), "{text}");
    node.event("31, pid=1");
    eventually("the event", || node.scrape().contains("XID_ERRORS{gpu=\"0\"").then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn gpu_is_reset_on_request_and_proven_again() {
    let (_other, tools) = directory();
    let program = tools.join("reset");
    let text = format!("#!/bin/sh\necho \"$1 $2\" >>{}/calls\n", tools.display());
    fs::write(&program, text).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let node =
        Node::start(vec![gpu(Vec::new())], &["--reset-command", &program.display().to_string()]);
    node.await_state(0, GpuState::Healthy);
    node.event("154, GPU recovery action changed from 0x0 (None) to 0x1 (GPU Reset Required)");
    // The shell makes the file before it writes.
    let calls = || fs::read_to_string(tools.join("calls")).ok();
    let calls = eventually("a call", || calls().filter(|calls| calls.ends_with('\n')));
    assert!(calls.starts_with("gpu GPU-"), "{calls}");
    node.await_state(0, GpuState::Healthy);
    assert_eq!(calls.lines().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_reset_command_the_operator_gets_instructions() {
    let node = Node::start(vec![gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    node.event("95, pid=1, Uncontained ECC error");
    let why = node.await_state(0, GpuState::Quarantined);
    assert!(why.contains("Xid 95; reset the GPU"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn event_from_nvml_alone_quarantines_its_gpu() {
    let node = Node::start(vec![gpu(Vec::new()), gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    node.await_state(1, GpuState::Healthy);
    plant(&node.directory, vec![gpu(Vec::new()), gpu(vec![Fault::Event { code: 79 }])]);
    let why = node.await_state(1, GpuState::Quarantined);
    assert!(why.contains("Xid 79"), "{why}");
    node.await_state(0, GpuState::Healthy);
    assert_eq!((node.events_of("library"), node.events_of("kernel-log")), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn event_from_both_sources_counts_once() {
    let node = Node::start(vec![gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    node.event("92, pid=1");
    plant(&node.directory, vec![gpu(vec![Fault::Event { code: 92 }])]);
    let both = || (node.events_of("library"), node.events_of("kernel-log"));
    eventually("both to tell", || (both() == (1, 1)).then_some(()));
    let why = node.await_state(0, GpuState::Suspect);
    assert!(why.contains("Xid 92"), "{why}");
    // Lines are written in order, and the check follows the event.
    let log = node.agent.wait_for_log("tier=t1");
    assert_eq!(log.matches("the driver reported an Xid event").count(), 1);
}

/// Prints the UUID of each device that CUDA shows to a task. The emulator puts a GPU's index into
/// the last byte.
const PRINT_DEVICES: &str = r#"python3 -c '
import ctypes
cuda = ctypes.CDLL("libcuda.so.1")
assert cuda.cuInit(0) == 0
uuid = ctypes.create_string_buffer(16)
print([uuid.raw[15] for number in range(4) if cuda.cuDeviceGetUuid_v2(uuid, number) == 0])'"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_job_gets_its_own_gpu_after_an_earlier_one_is_lost() {
    let node = Node::start(vec![gpu(Vec::new()); 4], &[]);
    // The burn-ins run one after another, and each gets its own time limit.
    for index in 0..4 {
        node.await_state(index, GpuState::Healthy);
    }
    let control = node.directory.join("control.toml");
    let events = fs::File::options().append(true).open(control.with_extension("toml.events"));
    events.unwrap().write_all(b"2 lost\n").unwrap();
    let text = format!(
        "echo $SPILLWAY_GPUS $CUDA_VISIBLE_DEVICES; {VARIABLE}={} {PRINT_DEVICES}",
        control.display()
    );
    let launch = Launch { gpus: vec![GpuIndex(3)], ..launch(script(&text)) };
    node.controller.order_launch(LeaseId(7), launch);
    node.controller.wait_for_phase(LeaseId(7), AttemptPhase::Ended);
    assert_eq!(output(&node.directory, "lease-7", 0, LogStream::Stdout), "3 2\n[3]\n");
}

/// A job of one user that exits by itself.
fn crash(node: &Node, lease: u64, submitter: &str) {
    let launch = Launch { submitter: submitter.into(), ..launch(script("true")) };
    node.controller.order_launch(LeaseId(lease), launch);
    node.controller.wait_for_phase(LeaseId(lease), AttemptPhase::Ended);
    node.controller.withdraw(LeaseId(lease));
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_loop_is_not_blamed_on_the_gpu_until_other_users_crash_too() {
    let node = Node::start(vec![gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    for (nth, xid) in [31, 13, 32, 69].into_iter().enumerate() {
        crash(&node, 7 + nth as u64, "ada");
        node.event(&format!("{xid}, pid=1"));
        eventually("the event", || (node.events_of("kernel-log") > nth as u64).then_some(()));
    }
    node.controller.nudge().await;
    node.await_state(0, GpuState::Healthy);
    crash(&node, 20, "bob");
    node.event("39, pid=1");
    let why = node.await_state(0, GpuState::Suspect);
    assert!(why.contains("2 users"), "{why}");
    // A short burn-in ends that.
    node.await_state(0, GpuState::Healthy);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_driver_stops_no_job_and_keeps_new_ones_away_until_it_fits_again() {
    let node = Node::start(vec![gpu(Vec::new()), gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    node.await_state(1, GpuState::Healthy);
    node.controller.order(LeaseId(7), script("sleep 100000"));
    node.controller.wait_for_phase(LeaseId(7), AttemptPhase::Running);
    plant(&node.directory, vec![gpu(vec![Fault::Refusal { code: 803 }]), gpu(Vec::new())]);
    for gpu in 0..2 {
        let why = node.await_state(gpu, GpuState::Suspect);
        assert!(why.contains("restart the machine"), "{why}");
    }
    plant(&node.directory, vec![gpu(Vec::new()), gpu(Vec::new())]);
    for gpu in 0..2 {
        node.await_state(gpu, GpuState::Healthy);
    }
    let phase = node.controller.wait("the attempt", |report| {
        report.attempts.iter().find(|it| it.lease == LeaseId(7)).map(|it| it.phase)
    });
    assert_eq!(phase, AttemptPhase::Running);
    assert!(!node.agent.log().contains("quarantined"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gpu_waits_for_a_fabric_manager_that_starts_late() {
    let late = || gpu(vec![Fault::Refusal { code: 802 }]);
    let node = Node::start(vec![late()], &[]);
    let failure_count = || node.agent.log().matches("cannot run a burn-in on the GPU").count();
    eventually("two tries", || (failure_count() >= 2).then_some(()));
    node.await_reason(0, GpuState::Discovered, "fabric manager");
    plant(&node.directory, vec![gpu(Vec::new())]);
    node.await_state(0, GpuState::Healthy);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_in_the_log_counts_although_the_library_hangs() {
    let node = Node::start(vec![gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    plant(&node.directory, vec![gpu(vec![Fault::HungManagement])]);
    node.event("119, Timeout waiting for RPC from GSP");
    let why = node.await_state(0, GpuState::Quarantined);
    assert!(why.contains("Xid 119"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_with_hung_nvml_continues_and_accepts_nothing_new() {
    let node = Node::start(vec![gpu(Vec::new())], &[]);
    node.await_state(0, GpuState::Healthy);
    node.controller.order(LeaseId(7), script("sleep 100000"));
    node.controller.wait_for_phase(LeaseId(7), AttemptPhase::Running);
    let clock = clock();
    let planted_at = clock.now();
    plant(&node.directory, vec![gpu(vec![Fault::HungManagement])]);
    let why = node.await_state(0, GpuState::Suspect);
    assert!(why.contains("does not answer"), "{why}");
    println!("held back {} ms after the library hung", clock.now().since(planted_at).0);
    // It sends reports and follows orders as before.
    node.controller.withdraw(LeaseId(7));
    node.controller.wait("no attempts", |report| report.attempts.is_empty().then_some(()));
    assert!(node.scrape().contains("spillway_agent_orders_age_seconds"));
}

/// The exit status and message of an agent that finds no GPU.
fn ends(gpus: Vec<Gpu>, change: impl FnOnce(&Path)) -> (Option<i32>, String) {
    let mut node = Node::start_among(gpus, &[], change);
    let code = node.agent.wait().code();
    (code, node.agent.log())
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_without_a_usable_driver_exits_with_a_message_and_a_code() {
    let one = |faults: &[Fault]| vec![gpu(faults.to_vec())];
    let is_kept = |_: &Path| ();
    for (gpus, word) in [
        (one(&[Fault::HungManagement]), "did not answer within 10 s"),
        (one(&[Fault::Refusal { code: 100 }]), "is not loaded"),
        (one(&[Fault::Refusal { code: 803 }]), "mismatch"),
        (Vec::new(), "no usable GPU"),
    ] {
        let (code, logged) = ends(gpus, is_kept);
        assert_eq!(code, Some(3), "{logged}");
        assert!(
            logged.contains(word) && logged.contains("--declare") && !logged.contains("panicked")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_without_a_driver_and_without_gpus_enrols_with_none() {
    if Path::new("/proc/driver/nvidia").exists() {
        federation_harness::skip("needs a machine without an NVIDIA driver");
        return;
    }
    let node = Node::start_among(Vec::new(), &[], |libraries| {
        fs::remove_file(libraries.join("libnvidia-ml.so.1")).unwrap();
    });
    assert_eq!(node.controller.wait("a report", |report| Some(report.inventory.gpus.len())), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_driver_prevents_proofs_and_the_agent_continues() {
    for (fault, word) in
        [(Fault::Release { version: 12_040 }, "too old"), (Fault::Refusal { code: 34 }, "stub")]
    {
        let node = Node::start(vec![gpu(vec![fault])], &[]);
        node.await_reason(0, GpuState::Discovered, word);
        let incarnation = node.controller.wait("a report", |report| Some(report.incarnation));
        assert_eq!(incarnation, Incarnation(1), "it is the first life");
        assert!(!node.agent.log().contains("panicked"));
    }
}
