//! An agent under the orders of a controller.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use fabric_quic::token::Token;
use rustix::process::{Pid, Signal, kill_process};
use specs::fault::{Fault, FaultCode};
use specs::gpu::InventorySource;
use specs::id::{Incarnation, LeaseId, SiteId};
use specs::unit::{GpuCount, Millis};
use specs::wire::agent::{AttemptPhase, DesiredState, Ending, LogStream, NodeLogs};

use crate::agent::controller::{Behaviour, Controller, logs_of};
use crate::agent::support::{
    AGENT, SHORT_TERM, alive_with, directory, eventually, outlast, output, runs_until, script,
    unmistakable,
};

const LEASE: LeaseId = LeaseId(7);

/// A running agent.
pub(crate) struct Agent {
    pub(crate) directory: PathBuf,
    child: Child,
    /// Its log file.
    log: PathBuf,
}

impl Agent {
    pub(crate) fn start(directory: &Path, token: Option<&Token>) -> Self {
        Self::start_with(directory, token, &["--declare", "b200:4"])
    }

    pub(crate) fn start_with(directory: &Path, token: Option<&Token>, args: &[&str]) -> Self {
        Self::start_in(directory, token, args, &[])
    }

    pub(crate) fn start_in(
        directory: &Path,
        token: Option<&Token>,
        args: &[&str],
        environment: &[(&str, PathBuf)],
    ) -> Self {
        Self::start_by(Command::new(AGENT), directory, token, args, environment)
    }

    /// `command` is the agent's program, or a wrapper that executes it.
    pub(crate) fn start_by(
        mut command: Command,
        directory: &Path,
        token: Option<&Token>,
        args: &[&str],
        environment: &[(&str, PathBuf)],
    ) -> Self {
        let log = directory.join("agent.log");
        let options = fs::File::options().append(true).create(true).open(&log).unwrap();
        command.arg("run").arg("--dir").arg(directory).args(args);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(options);
        command.env_remove("RUST_LOG").env("NO_COLOR", "1");
        command.envs(environment.iter().cloned());
        if let Some(token) = token {
            command.env("SPILLWAY_ENROL_TOKEN", token.to_text());
        }
        Self { directory: directory.to_owned(), child: command.spawn().unwrap(), log }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    pub(crate) fn wait(&mut self) -> ExitStatus {
        eventually("the agent's end", || self.child.try_wait().unwrap())
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Returns the log as soon as it contains `text`. A thread of its own writes the log, so a line
    /// can appear after the effects of its event.
    pub(crate) fn wait_for_log(&self, text: &str) -> String {
        eventually(text, || Some(self.log()).filter(|log| log.contains(text)))
    }

    /// The live processes that it started.
    pub(crate) fn processes(&self) -> Vec<i32> {
        alive_with(&format!("SPILLWAY_AGENT_DIR={}", self.directory.display()))
    }

    fn stdout(&self) -> String {
        output(&self.directory, "lease-7", 0, LogStream::Stdout)
    }

    pub(crate) fn wait_for_output(&self, text: &str) {
        eventually(text, || self.stdout().contains(text).then_some(()));
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let _ = std::io::stderr().write_all(&fs::read(&self.log).unwrap_or_default());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_runs_to_its_end_and_is_forgotten() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("echo hello; exit 3"));
    let agent = Agent::start(&directory, Some(&controller.mint()));
    let report = controller.wait("a report", |report| Some(report.clone()));
    assert_eq!(report.incarnation, Incarnation(1));
    assert_eq!(report.inventory.source, InventorySource::Declared);
    assert_eq!(report.inventory.gpus.len(), 4);
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    let outcome = ended.outcome.unwrap();
    assert_eq!((outcome.ending, outcome.exit_code), (Ending::Exited, 3));
    assert!(ended.ended_at >= ended.started_at);
    controller.withdraw(LEASE);
    controller.wait("no attempts", |report| report.attempts.is_empty().then_some(()));
    // Its output can still be read.
    let chunk = controller.logs(&logs_of(LEASE)).await.unwrap();
    assert_eq!((chunk.data.0.as_slice(), chunk.end), (&b"hello\n"[..], true));
    drop(agent);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_order_stops_the_attempt() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let text = "trap 'echo asked; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    controller.order(LEASE, script(text));
    let agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.wait_for_output("ready");
    controller.change(LEASE, |order| order.want = DesiredState::Stop);
    controller.nudge().await;
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().ending, Ending::Stopped);
    agent.wait_for_output("asked");
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_missing_from_the_orders_is_stopped() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("sleep 100000"));
    let agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    controller.withdraw(LEASE);
    controller.wait("no attempts", |report| report.attempts.is_empty().then_some(()));
    // Its supervisor waits for another attempt, and ends when none comes.
    let tasks = alive_with("SPILLWAY_LEASE=lease-7");
    let processes = agent.processes();
    assert!(tasks.iter().all(|pid| !processes.contains(pid)), "{tasks:?} {processes:?}");
    eventually("the end of its supervisor", || agent.processes().is_empty().then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nudge_is_answered_by_a_report() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    // Without a nudge, no further report is due during this test.
    controller.state().report_after = Millis(3_600_000);
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait("a report", |_| Some(()));
    for _ in 0..5 {
        let before = controller.state().reports;
        controller.nudge().await;
        eventually("another report", || (controller.state().reports > before).then_some(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_on_a_missing_gpu_is_refused() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mut spec = script("exit 0");
    spec.gpus_per_node = GpuCount(5);
    controller.order(LEASE, spec);
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    let outcome = ended.outcome.unwrap();
    assert_eq!(outcome.ending, Ending::Refused);
    assert_eq!(outcome.detail, "this node has no GPU 4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gpu_has_one_user() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("sleep 100000"));
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    controller.order(LeaseId(8), script("exit 0"));
    let ended = controller.wait_for_phase(LeaseId(8), AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().ending, Ending::Refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn gpu_is_shared_up_to_its_capacity() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let part = |milli: u32, text: &str| {
        let mut spec = script(text);
        spec.gpus_per_node = GpuCount(1);
        spec.needs.0.gpu_milli = milli;
        spec
    };
    controller.order(LEASE, part(600, "sleep 100000"));
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    controller.order(LeaseId(8), part(400, "sleep 100000"));
    controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
    controller.order(LeaseId(9), part(1, "exit 0"));
    let ended = controller.wait_for_phase(LeaseId(9), AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().ending, Ending::Refused);
    // A whole GPU also exceeds what is left.
    let mut whole = script("exit 0");
    whole.gpus_per_node = GpuCount(1);
    controller.order(LeaseId(10), whole);
    let ended = controller.wait_for_phase(LeaseId(10), AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().ending, Ending::Refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_are_followed_while_the_task_writes() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let gate = directory.join("gate");
    let text = format!("echo one; until test -e {}; do sleep 0.05; done; echo two", gate.display());
    controller.order(LEASE, script(&text));
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    let follow = |offset| NodeLogs { offset, wait: Millis(30_000), ..logs_of(LEASE) };
    let first = controller.logs(&follow(0)).await.unwrap();
    assert_eq!((first.data.0.as_slice(), first.end), (&b"one\n"[..], false));
    // There is no more output, and the read does not wait.
    let none = controller.logs(&NodeLogs { offset: 4, ..logs_of(LEASE) }).await.unwrap();
    assert_eq!((none.data.0.len(), none.end), (0, false));
    let open_the_gate = async { fs::write(&gate, "").unwrap() };
    let asked = follow(4);
    let (second, ()) = tokio::join!(controller.logs(&asked), open_the_gate);
    let second = second.unwrap();
    assert_eq!(second.data.0, b"two\n");
    controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    let last = controller.logs(&follow(8)).await.unwrap();
    assert_eq!((last.data.0.len(), last.end), (0, true));
    let piece = controller.logs(&NodeLogs { offset: 2, max_bytes: 3, ..logs_of(LEASE) }).await;
    let piece = piece.unwrap();
    assert_eq!((piece.data.0.as_slice(), piece.end), (&b"e\nt"[..], false));
}

#[tokio::test(flavor = "multi_thread")]
async fn output_that_is_not_here_is_not_found() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("echo one; echo two >&2"));
    let _agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    let other_home = NodeLogs { home: SiteId::new("giga").unwrap(), ..logs_of(LEASE) };
    for asked in [logs_of(LeaseId(9)), other_home, NodeLogs { task: 1, ..logs_of(LEASE) }] {
        let fault = controller.logs(&asked).await.unwrap_err();
        assert_eq!(fault.code, FaultCode::NotFound, "{fault}");
    }
    let stderr = NodeLogs { stream: LogStream::Stderr, ..logs_of(LEASE) };
    assert_eq!(controller.logs(&stderr).await.unwrap().data.0, b"two\n");
    let beyond = NodeLogs { offset: u64::MAX, ..logs_of(LEASE) };
    // The agent survives, whatever the response is.
    let _ = controller.logs(&beyond).await;
    assert!(controller.logs(&logs_of(LEASE)).await.unwrap().end);
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_agent_ends_its_attempts_and_reports_them() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller
        .order(LEASE, script("trap 'echo asked; exit 0' TERM; echo ready; sleep 100000 & wait"));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.wait_for_output("ready");
    agent.signal(Signal::INT);
    assert_eq!(agent.wait().code(), Some(0));
    assert_eq!(agent.processes(), Vec::<i32>::new());
    let report = controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    assert_eq!(report.outcome.unwrap().ending, Ending::Lost);
    agent.wait_for_output("asked");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_supervisor_ends_its_attempt() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mark = unmistakable();
    let text = format!(
        "(env -i PATH=\"$PATH\" setsid sh -c '(sleep {mark} &) ; sleep {mark}' &) ; sleep 0.2; \
         echo ready; sleep {mark}"
    );
    controller.order(LEASE, script(&text));
    let agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.wait_for_output("ready");
    let supervisors = alive_with("SPILLWAY_SUPERVISOR=1");
    let processes = agent.processes();
    let supervisor = supervisors.into_iter().find(|pid| processes.contains(pid)).unwrap();
    kill_process(Pid::from_raw(supervisor).unwrap(), Signal::KILL).unwrap();
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().ending, Ending::Lost);
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_log_does_not_block_the_agent() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mut child = Command::new(AGENT)
        .args(["run", "--declare", "b200:4", "--dir"])
        .arg(&directory)
        .env("SPILLWAY_ENROL_TOKEN", controller.mint().to_text())
        .env("RUST_LOG", "trace")
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    controller.wait("a report", |_| Some(()));
    // More than a pipe holds.
    for _ in 0..200 {
        controller.nudge().await;
    }
    let before = controller.state().reports;
    eventually("reports that go on", || (controller.state().reports > before + 3).then_some(()));
    child.kill().unwrap();
    child.wait().unwrap();
    let mut log = Vec::new();
    child.stderr.take().unwrap().read_to_end(&mut log).unwrap();
    assert!(log.len() >= 60_000, "the pipe was not full: {} bytes", log.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_found_among_others() {
    let first = Controller::start();
    let (_guard, directory) = directory();
    let second = first.other_member(2);
    let third = first.other_member(3);
    first.advertise_addresses([&first, &second, &third].map(Controller::address).into());
    let fault = Fault::new(FaultCode::NotLeader, "this controller is not the leader");
    first.state().behaviour = Behaviour::Refuses(fault.clone());
    second.state().behaviour = Behaviour::Silent;
    let _agent = Agent::start(&directory, Some(&first.mint()));
    third.wait("a report to the leader", |_| Some(()));
    // The leader changes, and the former leader returns a hint.
    first.state().behaviour = Behaviour::Leads;
    third.state().behaviour =
        Behaviour::Refuses(fault.with_hint(format!("leader={}", first.address())));
    first.wait("a report to the next leader", |_| Some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_leader_is_reached_through_another_controller() {
    let leader = Controller::start();
    let (_guard, directory) = directory();
    let follower = leader.other_member(2);
    leader.advertise_addresses([&leader, &follower].map(Controller::address).into());
    let fault = Fault::new(FaultCode::NotLeader, "this controller is not the leader");
    let hint = format!("leader={}", leader.address());
    follower.state().behaviour = Behaviour::Refuses(fault.with_hint(hint));
    follower.state().relays_to = Some(leader.clone());
    leader.state().lease_term = SHORT_TERM;
    let gate = directory.join("gate");
    leader.order(LEASE, runs_until(&gate));
    let _agent = Agent::start(&directory, Some(&leader.mint()));
    leader.wait_for_phase(LEASE, AttemptPhase::Running);
    leader.state().behaviour = Behaviour::Silent;
    // The lease is renewed all the while.
    outlast(SHORT_TERM);
    fs::write(&gate, "").unwrap();
    let ended = leader.wait_for_phase(LEASE, AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().exit_code, 9);
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_exits_for_a_later_incarnation() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("sleep 100000"));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    let fault =
        Fault::new(FaultCode::Conflict, "a newer instance of the agent of n01 has registered");
    controller.state().behaviour = Behaviour::Refuses(fault);
    assert_eq!(agent.wait().code(), Some(5));
    assert!(agent.log().contains("error[conflict]: a newer instance"), "{}", agent.log());
    assert_eq!(agent.processes(), Vec::<i32>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_running_attempts() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    controller.order(LEASE, script("sleep 100000"));
    let agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    let address = eventually("the address of the metrics", || {
        let log = agent.log();
        let (_, rest) = log.split_once("metrics=http://")?;
        Some(rest.split_once("/metrics")?.0.to_owned())
    });
    let get = |path: &str| {
        let mut stream = TcpStream::connect(&address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    };
    let text = get("/metrics");
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
    for line in [
        "spillway_agent_boot 1",
        "spillway_agent_attempts_running 1",
        "spillway_agent_gpus{class=\"b200\",source=\"declared\"} 4",
        "spillway_agent_reports_total{outcome=\"answered\"}",
        "spillway_agent_build_info{version=",
    ] {
        assert!(text.lines().any(|it| it.starts_with(line)), "{line} is not in\n{text}");
    }
    let age = text.lines().find_map(|it| it.strip_prefix("spillway_agent_orders_age_seconds "));
    let age: f64 = age.unwrap().parse().unwrap();
    assert!((0.0..30.0).contains(&age), "{age}");
    assert!(get("/else").starts_with("HTTP/1.1 404"));
}
