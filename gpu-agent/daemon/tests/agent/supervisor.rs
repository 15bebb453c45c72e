//! Tests of the supervisor alone; the test acts as its agent.

use std::fs;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use gpu_agent_daemon::protocol::{
    Assignment, End, ExitRecord, Inbox, Notice, SupervisorOrders, SupervisorRequest, frame,
};
use rustix::process::{Pid, Signal, kill_process};
use specs::codec::Message;
use specs::id::{Epoch, Incarnation, LeaseId};
use specs::job::{JobSpec, LimitSignal};
use specs::jobfile::ENV_RESERVED;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::wire::agent::{Cause, Ending, LogStream, Outcome};
use specs::wire::image::{ImageOrder, ResolvedImage};

use crate::agent::containers::plain_tests;
use crate::agent::support::{
    AGENT, alive_with, clock, directory, eventually, job_id, launch, node, outlast, output,
    runs_until, script, site, unmistakable,
};

const LEASE: LeaseId = LeaseId(7);
/// How long before the time limit a signal is sent. With a limit of this length, it is due at once.
const NOTICE: Millis = Millis(600_000);

/// A supervisor, seen from its agent.
pub(crate) struct SupervisorProcess {
    pub(crate) directory: PathBuf,
    pub(crate) child: Child,
    socket: UnixStream,
    inbox: Inbox,
    is_gang: bool,
    _guard: tempfile::TempDir,
}

pub(crate) fn assignment(spec: JobSpec, deadline: Option<Instant>) -> Assignment {
    Assignment {
        lease: LEASE,
        allocation: None,
        home: site(),
        job: job_id(),
        epoch: Epoch(2),
        node: node(),
        incarnation: Incarnation(1),
        launch: launch(spec),
        orders: orders(deadline, None),
        outlives_agent: false,
        awaits_next: false,
        supervisor_pid: 0,
        cuda_devices: Vec::new(),
        isolation: None,
        container: None,
        is_probe: false,
        has_account_cache: false,
        step_containers: None,
        pod: None,
    }
}

fn orders(deadline: Option<Instant>, end: Option<End>) -> SupervisorOrders {
    SupervisorOrders {
        deadline,
        end,
        time_limit: None,
        signals: Vec::new(),
        is_set_up: false,
        limit: None,
        warn_at: None,
        image: None,
        network: None,
    }
}

pub(crate) fn begin(spec: JobSpec) -> SupervisorProcess {
    begin_with(&assignment(spec, None))
}

pub(crate) fn begin_with(assignment: &Assignment) -> SupervisorProcess {
    let (guard, directory) = directory();
    fs::create_dir(directory.join("attempts")).unwrap();
    let (mut socket, theirs) = UnixStream::pair().unwrap();
    let child = Command::new(AGENT)
        .arg("supervise")
        .env("SPILLWAY_AGENT_DIR", &directory)
        .env("SPILLWAY_SUPERVISOR", "1")
        .env_remove("HOME")
        .env_remove("USER")
        .env_remove("LOGNAME")
        .env_remove("SHELL")
        .env("SECRET_OF_THE_AGENT", "do not pass on")
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .spawn()
        .unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    socket.write_all(&frame(&SupervisorRequest::Run(plain_tests::adapt(assignment)))).unwrap();
    let is_gang = assignment.launch.spec.nodes > 1;
    SupervisorProcess { directory, child, socket, inbox: Inbox::default(), is_gang, _guard: guard }
}

impl Drop for SupervisorProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl SupervisorProcess {
    fn notice(&mut self) -> Notice {
        let mut bytes = [0; 4_096];
        loop {
            match self.inbox.pop().unwrap() {
                Some(Notice::Image(status)) => {
                    self.allow_start(status.image);
                    continue;
                }
                Some(notice) => return notice,
                None => {}
            }
            let len = self.socket.read(&mut bytes).unwrap();
            assert!(len > 0, "the supervisor died");
            self.inbox.push(&bytes[..len]);
        }
    }

    /// Acts as a site at which all other nodes of a gang have the image.
    fn allow_start(&mut self, image: Option<ResolvedImage>) {
        if self.is_gang {
            let image = image.map(|image| ImageOrder { image, may_start: true });
            let orders = SupervisorOrders { image, ..orders(None, None) };
            self.socket.write_all(&frame(&SupervisorRequest::Change(orders))).unwrap();
        }
    }

    pub(crate) fn started(&mut self) -> &mut Self {
        assert!(matches!(self.notice(), Notice::Started(_)));
        self
    }

    /// Waits for the exit record, and checks that it is on disk and that no process is left.
    pub(crate) fn ended(&mut self) -> Outcome {
        let exit = loop {
            if let Notice::Ended(exit) = self.notice() {
                break exit;
            }
        };
        self.check_ended(&exit);
        exit.outcome
    }

    fn check_ended(&mut self, exit: &ExitRecord) {
        self.wait_for_exit();
        assert_eq!(self.alive(), Vec::<i32>::new());
        let bytes = fs::read(self.directory.join("attempts/lease-7/exit")).unwrap();
        assert_eq!(ExitRecord::decode(&bytes).unwrap(), *exit);
        assert!(exit.ended_at >= exit.started_at && exit.ended_at > Timestamp(0));
    }

    fn wait_for_exit(&mut self) {
        let status = eventually("the supervisor's exit", || self.child.try_wait().unwrap());
        assert!(status.success());
    }

    /// The processes with the marks of the attempt.
    fn alive(&self) -> Vec<i32> {
        alive_with(&format!("SPILLWAY_AGENT_DIR={}", self.directory.display()))
    }

    pub(crate) fn orders(&mut self, deadline: Option<Instant>, end: Option<End>) {
        let change = SupervisorRequest::Change(orders(deadline, end));
        self.socket.write_all(&frame(&change)).unwrap();
    }

    pub(crate) fn stop(&mut self, grace: Millis) {
        let outcome = Outcome::of(Ending::Stopped, "its orders said so");
        self.orders(None, Some(End { outcome, grace }));
    }

    /// Changes the time limit, so that a test need not guess when its tasks are ready.
    fn set_time_limit(&mut self, limit: Millis) {
        let orders = SupervisorOrders { time_limit: Some(limit), ..orders(None, None) };
        self.socket.write_all(&frame(&SupervisorRequest::Change(orders))).unwrap();
    }

    pub(crate) fn stdout(&self, task: u32) -> String {
        output(&self.directory, "lease-7", task, LogStream::Stdout)
    }

    pub(crate) fn stderr(&self, task: u32) -> String {
        output(&self.directory, "lease-7", task, LogStream::Stderr)
    }

    pub(crate) fn wait_for_output(&self, text: &str) {
        eventually(text, || self.stdout(0).contains(text).then_some(()));
    }
}

pub(crate) fn spec_of(tasks: u32, gpus: u32, text: &str) -> JobSpec {
    JobSpec { tasks_per_node: tasks, gpus_per_node: GpuCount(gpus), ..script(text) }
}

#[test]
pub(crate) fn the_exit_code_is_the_tasks_own() {
    for code in [0, 3, 255] {
        let mut supervisor = begin(script(&format!("exit {code}")));
        assert_eq!(supervisor.started().ended(), Outcome::exited(code, 0));
    }
}

#[test]
pub(crate) fn death_by_signal_is_reported_as_in_a_shell() {
    let mut supervisor = begin(script("kill -SEGV $$"));
    assert_eq!(supervisor.ended(), Outcome::exited(139, 11));
}

#[test]
pub(crate) fn output_is_captured_and_input_is_empty() {
    let mut supervisor = begin(script("echo out; echo err >&2; cat; pwd"));
    assert!(supervisor.ended().is_success());
    let own = plain_tests::work_folder(supervisor.directory.join("attempts/lease-7/work"));
    assert_eq!(supervisor.stdout(0), format!("out\n{}\n", own.display()));
    assert_eq!(supervisor.stderr(0), "err\n");
}

#[test]
pub(crate) fn task_gets_its_rank_but_not_the_agents_environment() {
    let mut it = assignment(spec_of(2, 4, "env | sort"), None);
    it.launch.node_rank = 1;
    let mut spec = (*it.launch.spec).clone();
    spec.nodes = 2;
    spec.env = [("MINE", "1"), ("RANK", "99"), ("HOME", "/nowhere")]
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    it.launch.spec = spec.into();
    let mut supervisor = begin_with(&it);
    assert!(supervisor.ended().is_success());
    let own = plain_tests::work_folder(supervisor.directory.join("attempts/lease-7/work"));
    let expected = [
        "CUDA_DEVICE_ORDER=PCI_BUS_ID".to_owned(),
        "CUDA_VISIBLE_DEVICES=2,3".into(),
        "HOME=/nowhere".into(),
        "LOCAL_RANK=1".into(),
        "LOCAL_WORLD_SIZE=2".into(),
        "MASTER_ADDR=127.0.0.1".into(),
        "MASTER_PORT=29500".into(),
        "MINE=1".into(),
        "NODE_RANK=1".into(),
        "RANK=3".into(),
        format!("SPILLWAY_AGENT_DIR={}", supervisor.directory.display()),
        "SPILLWAY_ARRAY_INDEX=3".into(),
        format!("SPILLWAY_ATTEMPT_DIR={}", own.display()),
        "SPILLWAY_EPOCH=2".into(),
        "SPILLWAY_HOME=berlin".into(),
        format!("SPILLWAY_JOB_ID={}", job_id()),
        "SPILLWAY_JOB_NAME=probe".into(),
        "SPILLWAY_LEASE=lease-7".into(),
        "SPILLWAY_NNODES=2".into(),
        "SPILLWAY_NODE=n01".into(),
        "SPILLWAY_SITE=giga".into(),
        "WORLD_SIZE=4".into(),
    ];
    let seen = supervisor.stdout(1);
    for line in &expected {
        assert!(seen.lines().any(|it| it == line), "{line} is not in\n{seen}");
    }
    assert!(seen.contains("\nPATH="));
    // A job file that sets one of the agent's variables is refused, so the two lists must agree.
    let names = expected.iter().filter_map(|line| line.split('=').next());
    for name in
        names.filter(|name| !name.starts_with("SPILLWAY_") && !["HOME", "MINE"].contains(name))
    {
        assert!(ENV_RESERVED.contains(&name), "{name}");
    }
    assert!(!seen.contains("SECRET") && !seen.contains("SPILLWAY_SUPERVISOR"), "{seen}");
}

#[test]
pub(crate) fn failed_task_ends_the_others() {
    let text = "if test $LOCAL_RANK = 1; then \
                  until test -e ready-0 && test -e ready-2; do sleep 0.02; done; exit 4; \
                fi; \
                trap 'echo asked; exit 0' TERM; touch ready-$LOCAL_RANK; \
                while :; do sleep 0.05; done";
    let mut supervisor = begin(spec_of(3, 1, text));
    let outcome = supervisor.ended();
    assert_eq!((outcome.ending, outcome.exit_code), (Ending::Exited, 4));
    assert_eq!((supervisor.stdout(0), supervisor.stdout(2)), ("asked\n".into(), "asked\n".into()));
}

#[test]
pub(crate) fn missing_command_exits_with_127() {
    let mut spec = script("");
    spec.command = vec!["no-such-program".into(), "-x".into()];
    let mut supervisor = begin(spec);
    let outcome = supervisor.ended();
    assert_eq!((outcome.ending, outcome.exit_code), (Ending::Exited, 127));
    assert_eq!(outcome.detail, "spillway: no-such-program: command not found");
    assert_eq!(supervisor.stderr(0), "spillway: no-such-program: command not found\n");
}

#[test]
pub(crate) fn a_command_that_cannot_be_executed_exits_with_126() {
    for program in ["/etc/passwd", "/"] {
        let mut spec = script("");
        spec.command = vec![program.into()];
        let mut supervisor = begin(spec);
        let outcome = supervisor.ended();
        assert_eq!((outcome.ending, outcome.exit_code), (Ending::Exited, 126), "{program}");
        assert!(supervisor.stderr(0).starts_with(&format!("spillway: {program}: ")));
    }
}

#[test]
fn missing_workdir_refuses_the_attempt() {
    let mut spec = script("exit 0");
    spec.workdir = "/no/such/directory".into();
    let outcome = begin(spec).ended();
    assert_eq!((outcome.ending, outcome.cause()), (Ending::Refused, Some(Cause::Directory)));
    assert!(outcome.detail.contains("/no/such/directory"), "{outcome:?}");
}

#[test]
fn invalid_job_is_refused() {
    let mut spec = script("exit 0");
    spec.command = Vec::new();
    let mut supervisor = begin(spec);
    let Notice::Ended(exit) = supervisor.notice() else { panic!("it started") };
    assert_eq!(exit.outcome.ending, Ending::Refused);
}

#[test]
fn a_lease_is_never_started_twice() {
    let mut first = begin(script("echo first"));
    assert!(first.ended().is_success());
    let (mut socket, theirs) = UnixStream::pair().unwrap();
    first.child = Command::new(AGENT)
        .arg("supervise")
        .env("SPILLWAY_AGENT_DIR", &first.directory)
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .spawn()
        .unwrap();
    let again = SupervisorRequest::Run(assignment(script("echo second"), None));
    socket.write_all(&frame(&again)).unwrap();
    first.socket = socket;
    let Notice::Ended(exit) = first.notice() else { panic!("it started") };
    assert_eq!(exit.outcome.ending, Ending::Refused);
    assert_eq!(first.stdout(0), "first\n");
}

#[test]
fn one_supervisor_runs_one_attempt_after_another() {
    let next = |lease, text: &str| {
        let it = assignment(script(text), None);
        frame(&SupervisorRequest::Run(Assignment { lease, awaits_next: true, ..it }))
    };
    let mark = unmistakable();
    let first = assignment(script(&format!("{} exit 3", escape(&mark))), None);
    let mut supervisor = begin_with(&Assignment { awaits_next: true, ..first });
    let exit_of = |supervisor: &mut SupervisorProcess| {
        loop {
            if let Notice::Ended(exit) = supervisor.notice() {
                return exit.outcome.exit_code;
            }
        }
    };
    assert_eq!(exit_of(&mut supervisor), 3);
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
    // Orders for an attempt that has ended meanwhile.
    supervisor.stop(Millis::ZERO);
    supervisor.socket.write_all(&next(LeaseId(8), "echo second; exit 4")).unwrap();
    assert_eq!(exit_of(&mut supervisor), 4);
    assert_eq!(output(&supervisor.directory, "lease-8", 0, LogStream::Stdout), "second\n");
    let (other, _) = UnixStream::pair().unwrap();
    supervisor.socket = other;
    supervisor.wait_for_exit();
}

/// Leaves the task's group, its session, its parent and its environment.
fn escape(mark: &str) -> String {
    format!(
        "sleep {mark} & \
         setsid sleep {mark} & \
         (setsid sh -c 'sleep {mark} & sleep {mark} &' &) ; \
         (env -i PATH=\"$PATH\" setsid setsid sh -c '(sleep {mark} &) ; sleep {mark}' &) ; \
         sleep 0.2; echo ready; "
    )
}

#[test]
pub(crate) fn no_descendant_outlives_a_stop() {
    let mark = unmistakable();
    let mut supervisor = begin(script(&format!("{} sleep {mark}", escape(&mark))));
    supervisor.started().wait_for_output("ready\n");
    eventually("the whole tree", || (alive_with(&mark).len() >= 7).then_some(()));
    supervisor.stop(Millis(50));
    assert_eq!(supervisor.ended().ending, Ending::Stopped);
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[test]
pub(crate) fn no_descendant_outlives_its_task() {
    let mark = unmistakable();
    let mut supervisor = begin(script(&format!("{} exit 5", escape(&mark))));
    assert_eq!(supervisor.ended(), Outcome::exited(5, 0));
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[test]
fn growing_process_tree_is_killed() {
    let mark = unmistakable();
    let text = format!("grow() {{ sleep {mark} & sleep 0.002; grow & }}; grow; echo ready; wait");
    let mut supervisor = begin(script(&text));
    supervisor.wait_for_output("ready\n");
    supervisor.stop(Millis::ZERO);
    supervisor.ended();
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[test]
fn the_deadline_kills_while_the_agent_is_silent() {
    let mut supervisor = begin(script("trap '' TERM; echo ready; sleep 100000"));
    supervisor.started().wait_for_output("ready\n");
    let deadline = clock().now().after(Millis(500));
    supervisor.orders(Some(deadline), None);
    assert_eq!(supervisor.ended().ending, Ending::Fenced);
    assert!(clock().now() >= deadline);
}

#[test]
fn extended_deadline_lets_the_task_finish() {
    const TERM: Millis = Millis(3_000);
    let (_guard, directory) = directory();
    let gate = directory.join("gate");
    let mut supervisor = begin(runs_until(&gate));
    supervisor.started().orders(Some(clock().now().after(TERM)), None);
    supervisor.orders(Some(clock().now().after(Millis(600_000))), None);
    outlast(TERM);
    fs::write(&gate, "").unwrap();
    assert_eq!(supervisor.ended(), Outcome::exited(9, 0));
}

#[test]
fn a_deadline_in_the_past_starts_nothing() {
    let past = Instant(clock().now().0 - 1);
    let mut supervisor = begin_with(&assignment(script("echo ran"), Some(past)));
    let Notice::Ended(exit) = supervisor.notice() else { panic!("it started") };
    assert_eq!((exit.outcome.ending, exit.started_at), (Ending::Fenced, Timestamp(0)));
    assert_eq!(supervisor.stdout(0), "");
}

#[test]
fn attempt_that_cannot_be_adopted_ends_with_its_agent() {
    let mark = unmistakable();
    let mut supervisor = begin(script(&format!("trap '' TERM; {} sleep {mark}", escape(&mark))));
    supervisor.started().wait_for_output("ready\n");
    let (other, _) = UnixStream::pair().unwrap();
    // The last copy of the agent's end is closed, as when it is killed.
    supervisor.socket = other;
    supervisor.wait_for_exit();
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
    let bytes = fs::read(supervisor.directory.join("attempts/lease-7/exit")).unwrap();
    assert_eq!(ExitRecord::decode(&bytes).unwrap().outcome.ending, Ending::Lost);
}

#[test]
pub(crate) fn stop_sends_sigterm_first() {
    let text = "trap 'echo asked; sleep 0.1; echo saved; exit 0' TERM; echo ready; \
                while :; do sleep 0.05; done";
    let mut supervisor = begin(script(text));
    supervisor.started().wait_for_output("ready\n");
    supervisor.stop(Millis(60_000));
    assert_eq!(supervisor.ended().ending, Ending::Stopped);
    assert_eq!(supervisor.stdout(0), "ready\nasked\nsaved\n");
}

/// A trainer that catches SIGTERM and takes a second to save, behind a shell and before a `tee`.
const SAVES: &str = "sh -c 'trap \"save\" TERM; save() { n=0; while [ $n -lt 20 ]; do echo saving $n; \
                     n=$((n+1)); sleep 0.05; done; echo saved; exit 0; }; echo ready; \
                     while :; do sleep 0.02; done' 2>&1 | tee log; echo behind";

#[test]
pub(crate) fn trainer_saves_behind_shells_and_filters() {
    let mut supervisor = begin(script(SAVES));
    eventually("the trainer", || supervisor.stdout(0).contains("ready").then_some(()));
    let outcome = Outcome::of(Ending::Stopped, "");
    supervisor.started().orders(None, Some(End { outcome, grace: Millis(30_000) }));
    assert_eq!(supervisor.ended().ending, Ending::Stopped);
    let printed = supervisor.stdout(0);
    assert!(printed.contains("saving 19\nsaved"), "{printed}");
    let log =
        fs::read_to_string(supervisor.directory.join("attempts/lease-7/work").join("log")).unwrap();
    assert!(log.ends_with("saved\n"), "{log}");
}

/// A trainer with a process that loads its data, as PyTorch's loaders are: a copy of the trainer
/// that catches signals, and whose end is an error.
const LOADS: &str = r#"
import os, signal, time
told = []
signal.signal(signal.SIGTERM, lambda *_: told.append(1))
signal.signal(signal.SIGUSR1, lambda *_: print("told", flush=True))
loader = os.fork()
if loader == 0:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    while True: time.sleep(0.01)
print("ready", flush=True)
while not told: time.sleep(0.01)
time.sleep(0.5)
print("failed" if os.waitpid(loader, os.WNOHANG)[0] else "saved", flush=True)
"#;

#[test]
pub(crate) fn data_loader_is_signalled_only_after_its_trainer_has_saved() {
    let mut spec = script("");
    spec.command = ["python3", "-c", LOADS].map(Into::into).to_vec();
    spec.signal = Some(LimitSignal { number: 10, before: NOTICE });
    spec.time_limit = NOTICE.times(2);
    let mut supervisor = begin(spec);
    supervisor.started().wait_for_output("ready\n");
    supervisor.set_time_limit(NOTICE);
    supervisor.wait_for_output("told");
    supervisor.set_time_limit(Millis(1));
    assert_eq!(supervisor.ended().cause(), Some(Cause::TimeLimit));
    assert_eq!(supervisor.stdout(0), "ready\ntold\nsaved\n");
}

/// A trainer that quits at once on a second signal.
pub(crate) const QUITS_ON_SECOND_SIGNAL: &str = r#"
import signal, sys, time
def save(number, _):
    signal.signal(number, signal.SIG_DFL)
    print("saving", flush=True)
    time.sleep(0.7)
    print("saved", flush=True)
    sys.exit(0)
signal.signal(getattr(signal, sys.argv[1]), save)
print("ready", flush=True)
while True: time.sleep(0.01)
"#;

#[test]
pub(crate) fn script_is_paused_while_its_trainer_saves_and_does_not_continue() {
    let trainer = format!("python3 -c '{QUITS_ON_SECOND_SIGNAL}' SIGTERM");
    let cases = [
        ("sh", format!("{trainer}; echo behind"), ""),
        ("sh", format!("{trainer} && echo behind | tee log"), ""),
        ("bash", format!("trap 'echo tidied' EXIT; {trainer}; echo behind"), "tidied\n"),
        ("bash", format!("trap 'sleep 0.5; echo copied' TERM; {trainer}; exit"), "copied\n"),
        ("sh", format!("timeout 1h {trainer}; echo behind"), ""),
        (
            "sh",
            format!(
                "step=$(cat <<'END'\n{trainer}; echo behind\nEND\n); timeout 1h sh -c \"$step\""
            ),
            "",
        ),
        (
            "bash",
            format!(
                "trap 'kill $PID; wait $PID; echo passed on; exit 0' TERM; \
                 {trainer} & PID=$!; wait; echo behind"
            ),
            "passed on\n",
        ),
    ];
    for (shell, text, afterwards) in cases {
        let mut spec = script("");
        spec.command = [shell, "-c", &text].map(Into::into).to_vec();
        let mut supervisor = begin(spec);
        supervisor.started().wait_for_output("ready\n");
        supervisor.stop(Millis(30_000));
        assert_eq!(supervisor.ended().ending, Ending::Stopped);
        assert_eq!(supervisor.stdout(0), format!("ready\nsaving\nsaved\n{afterwards}"), "{text}");
    }
}

#[test]
fn a_launcher_exits_by_itself_before_the_trap_of_its_shell_runs() {
    let launcher = "import subprocess, sys, time; subprocess.run(sys.argv[1:]); time.sleep(1); \
                    print(\"launcher exits\")";
    let mut supervisor = begin(script(&format!(
        "echo '{launcher}' >torchrun; trap 'echo trap; exit' TERM; \
         python3 torchrun python3 -c '{QUITS_ON_SECOND_SIGNAL}' SIGTERM; echo next step"
    )));
    supervisor.started().wait_for_output("ready\n");
    supervisor.stop(Millis(60_000));
    supervisor.ended();
    assert_eq!(supervisor.stdout(0), "ready\nsaving\nsaved\nlauncher exits\ntrap\n");
}

#[test]
pub(crate) fn a_signal_before_the_limit_ends_neither_the_shell_nor_the_launcher_of_a_trainer() {
    for (name, number) in [("SIGUSR1", 10), ("SIGINT", 2)] {
        let mut spec = script(&format!(
            "timeout 1h python3 -c '{QUITS_ON_SECOND_SIGNAL}' {name}; echo ended with $?"
        ));
        spec.time_limit = NOTICE.times(2);
        spec.signal = Some(LimitSignal { number, before: NOTICE });
        let mut supervisor = begin(spec);
        supervisor.started().wait_for_output("ready\n");
        supervisor.set_time_limit(NOTICE);
        assert_eq!(supervisor.ended(), Outcome::exited(0, 0));
        assert_eq!(supervisor.stdout(0), "ready\nsaving\nsaved\nended with 0\n");
    }
}

#[test]
pub(crate) fn process_orphaned_by_its_shell_gets_the_rest_of_the_grace_period() {
    let text = "setsid sh -c 'trap \"sleep 0.7; echo saved; exit 0\" TERM; echo ready; \
                while :; do sleep 0.02; done' & wait";
    let mut supervisor = begin(script(text));
    eventually("the trainer", || supervisor.stdout(0).contains("ready").then_some(()));
    let outcome = Outcome::of(Ending::Stopped, "");
    supervisor.started().orders(None, Some(End { outcome, grace: Millis(30_000) }));
    assert_eq!(supervisor.ended().ending, Ending::Stopped);
    assert!(supervisor.stdout(0).contains("saved"), "{}", supervisor.stdout(0));
}

#[test]
pub(crate) fn ignored_stop_kills_after_the_grace_period() {
    let mut supervisor =
        begin(script("trap 'echo asked' TERM; echo ready; while :; do sleep 0.05; done"));
    supervisor.started().wait_for_output("ready\n");
    supervisor.stop(Millis(600_000));
    supervisor.wait_for_output("asked");
    let begun = clock().now();
    supervisor.stop(Millis(300));
    assert_eq!(supervisor.ended().ending, Ending::Stopped);
    assert!(clock().now().since(begun) >= Millis(300));
    assert_eq!(supervisor.stdout(0), "ready\nasked\n");
}

#[test]
pub(crate) fn the_time_limit_stops() {
    let outcome = begin(JobSpec { time_limit: Millis(300), ..script("sleep 100000") }).ended();
    assert_eq!((outcome.ending, outcome.cause()), (Ending::Stopped, Some(Cause::TimeLimit)));
    assert!(outcome.detail.contains("time limit"), "{outcome:?}");

    let mut supervisor =
        begin(script("trap 'echo asked; exit 0' TERM; echo ready; while :; do sleep 0.05; done"));
    supervisor.started().wait_for_output("ready\n");
    supervisor.set_time_limit(Millis(1));
    assert_eq!(supervisor.ended().cause(), Some(Cause::TimeLimit));
    assert_eq!(supervisor.stdout(0), "ready\nasked\n");
}

#[test]
pub(crate) fn limit_signal_reaches_processes_with_a_handler() {
    let mut spec = script(
        "(trap 'echo told; exit 0' USR1; echo ready; while :; do sleep 0; done) & wait; sleep 1000",
    );
    spec.time_limit = NOTICE.times(2);
    spec.signal = Some(LimitSignal { number: 10, before: NOTICE });
    let mut supervisor = begin(spec);
    supervisor.started().wait_for_output("ready\n");
    supervisor.set_time_limit(NOTICE);
    supervisor.wait_for_output("told");
    supervisor.set_time_limit(Millis(1));
    assert_eq!(supervisor.ended().cause(), Some(Cause::TimeLimit));
}

#[test]
fn signals_that_are_meant_for_the_agent_do_not_end_a_supervisor() {
    let mut supervisor = begin(script("echo ready; sleep 0.5; exit 8"));
    supervisor.started().wait_for_output("ready\n");
    let pid = Pid::from_child(&supervisor.child);
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        kill_process(pid, signal).unwrap();
    }
    assert_eq!(supervisor.ended(), Outcome::exited(8, 0));
}
