//! Attempts outlive their agent, and its next process adopts them.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use specs::id::{GpuIndex, Incarnation, LeaseId};
use specs::job::JobSpec;
use specs::wire::agent::{AttemptPhase, DesiredState, Ending, Launch, LogStream};

use crate::agent::controller::Controller;
use crate::agent::running::Agent;
use crate::agent::support::{
    AGENT, SHORT_TERM, alive_with, directory, eventually, launch, output, script, site,
    unmistakable,
};

const LEASE: LeaseId = LeaseId(7);

/// Writes numbers until a file is there, then ends with 3.
fn counts_until(file: &Path) -> JobSpec {
    script(&format!(
        "n=0; while [ ! -e {} ]; do echo $n; n=$((n+1)); sleep 0.02; done; echo end; exit 3",
        file.display()
    ))
}

fn outlives_its_agent(signal: Signal) {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let file = directory.join("enough");
    controller.order(LEASE, counts_until(&file));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    for _ in 0..3 {
        agent.signal(signal);
        agent.wait();
        controller.state().last = None;
        agent = Agent::start(&directory, None);
        controller.wait("the same life", |report| {
            let runs = report.attempts.iter().any(|it| it.phase == AttemptPhase::Running);
            assert!(runs && report.incarnation == Incarnation(1), "{report:?}");
            Some(())
        });
    }
    fs::write(&file, "").unwrap();
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!((ended.ending, ended.exit_code), (Ending::Exited, 3));
    let written = output(&directory, "lease-7", 0, LogStream::Stdout);
    let lines: Vec<&str> = written.lines().collect();
    let counted = lines.iter().enumerate().take(lines.len() - 1);
    assert!(counted.clone().all(|(nth, line)| nth.to_string() == **line), "{written}");
    assert_eq!(lines.last(), Some(&"end"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attempt_outlives_an_agent_that_is_killed_again_and_again() {
    outlives_its_agent(Signal::KILL);
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_outlives_a_clean_restart_of_its_agent() {
    outlives_its_agent(Signal::TERM);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_during_agent_downtime_is_reported() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let first = directory.join("first");
    let second = directory.join("second");
    controller.order(LEASE, counts_until(&first));
    controller.order(LeaseId(8), counts_until(&second));
    controller.change(LeaseId(8), |order| {
        order.launch.as_mut().unwrap().gpus = vec![GpuIndex(1)];
    });
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    for lease in [LEASE, LeaseId(8)] {
        controller.wait_for_phase(lease, AttemptPhase::Running);
    }
    agent.signal(Signal::KILL);
    agent.wait();
    controller.state().last = None;
    fs::write(&first, "").unwrap();
    let exit = directory.join("attempts/lease-7/exit");
    eventually("the end of one", || exit.exists().then_some(()));
    let _agent = Agent::start(&directory, None);
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!((ended.ending, ended.exit_code), (Ending::Exited, 3));
    controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
    controller.change(LeaseId(8), |order| order.want = DesiredState::Stop);
    let ended = controller.wait_for_phase(LeaseId(8), AttemptPhase::Ended).outcome.unwrap();
    assert_eq!(ended.ending, Ending::Stopped);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_agent_an_attempt_ends_with_its_lease() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mark = unmistakable();
    controller.state().lease_term = SHORT_TERM;
    controller
        .order(LEASE, script(&format!("trap '' TERM; env -i setsid sleep {mark} & sleep {mark}")));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    eventually("both tasks", || (alive_with(&mark).len() >= 2).then_some(()));
    agent.signal(Signal::KILL);
    agent.wait();
    eventually("the end of the tasks", || alive_with(&mark).is_empty().then_some(()));
    let _agent = Agent::start(&directory, None);
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!(ended.ending, Ending::Fenced);
}

fn parent(pid: i32) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, rest) = stat.rsplit_once(") ").unwrap();
    rest.split(' ').nth(1).unwrap().parse().unwrap()
}

/// True if this user may make PID namespaces.
fn has_namespaces() -> bool {
    let tried = Command::new("unshare").args(["--pid", "--fork", "--mount-proc", "true"]).output();
    tried.is_ok_and(|it| it.status.success())
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_outlives_an_agent_and_a_supervisor_that_are_killed_at_once() {
    if !has_namespaces() {
        return federation_harness::skip("needs root");
    }
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mark = unmistakable();
    let hides = format!("echo $(ls -d /proc/[0-9]*); env -i setsid sleep {mark} & sleep {mark}");
    controller.order(LEASE, script(&hides));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    eventually("both tasks", || (alive_with(&mark).len() >= 2).then_some(()));
    agent.wait_for_output("\n");
    let seen = output(&directory, "lease-7", 0, LogStream::Stdout);
    assert_eq!(seen.matches("/proc/").count(), 3, "its supervisor, its shell and `ls`: {seen}");
    let supervisors = alive_with("SPILLWAY_SUPERVISOR=1");
    let processes = agent.processes();
    for pid in supervisors.into_iter().filter(|pid| processes.contains(pid)) {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }
    agent.signal(Signal::KILL);
    agent.wait();
    eventually("the end of the tasks", || alive_with(&mark).is_empty().then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_was_moved_leaves_no_task_behind() {
    let controller = Controller::start();
    let (_guard, folder) = directory();
    let before = folder.join("before");
    let after = folder.join("after");
    fs::create_dir(&before).unwrap();
    let mark = unmistakable();
    controller.order(LEASE, script(&format!("sleep {mark}")));
    let mut agent = Agent::start(&before, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.signal(Signal::TERM);
    agent.wait();
    controller.state().last = None;
    assert!(!alive_with(&mark).is_empty());
    fs::rename(&before, &after).unwrap();
    let _next = Agent::start(&after, None);
    controller.wait("a second life", |report| (report.incarnation == Incarnation(2)).then_some(()));
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_continue_after_the_data_dir_is_moved_and_linked() {
    let controller = Controller::start();
    let (_guard, folder) = directory();
    let before = folder.join("before");
    let after = folder.join("after");
    let file = folder.join("enough");
    fs::create_dir(&before).unwrap();
    controller.order(LEASE, counts_until(&file));
    let mut agent = Agent::start(&before, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    for directory in [&before, &after] {
        agent.signal(Signal::TERM);
        agent.wait();
        controller.state().last = None;
        if !after.exists() {
            fs::rename(&before, &after).unwrap();
            std::os::unix::fs::symlink(&after, &before).unwrap();
        }
        agent = Agent::start(directory, None);
        controller
            .wait("the same life", |report| (report.incarnation == Incarnation(1)).then_some(()));
        controller.wait_for_phase(LEASE, AttemptPhase::Running);
    }
    fs::write(&file, "").unwrap();
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!((ended.ending, ended.exit_code), (Ending::Exited, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_may_empty_the_directory_that_it_starts_in() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let file = directory.join("enough");
    let text = format!(
        "touch a .b; rm -rf ./* ./.b \"$SPILLWAY_ATTEMPT_DIR\"; echo emptied; \
         until test -e {}; do sleep 0.05; done; exit 3",
        file.display()
    );
    controller.order(LEASE, script(&text));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    agent.wait_for_output("emptied");
    agent.signal(Signal::KILL);
    agent.wait();
    controller.state().last = None;
    let _next = Agent::start(&directory, None);
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    fs::write(&file, "").unwrap();
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!((ended.ending, ended.exit_code), (Ending::Exited, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn re_enrolled_node_kills_jobs_of_a_deleted_data_dir() {
    let controller = Controller::start();
    let (_guard, folder) = directory();
    let before = folder.join("before");
    let after = folder.join("after");
    let mark = unmistakable();
    for directory in [&before, &after] {
        fs::create_dir(directory).unwrap();
    }
    let launch = Launch { host: site(), ..launch(script(&format!("sleep {mark}"))) };
    controller.order_launch(LEASE, launch);
    let mut agent = Agent::start(&before, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.signal(Signal::TERM);
    agent.wait();
    assert!(!alive_with(&mark).is_empty());
    fs::rename(&before, folder.join("aside")).unwrap();
    // Otherwise the next agent would start the job again.
    controller.withdraw(LEASE);
    controller.state().used_by = None;
    let _next = Agent::start(&after, Some(&controller.mint()));
    eventually("the enrolment", || controller.state().used_by);
    controller.state().last = None;
    controller.wait("a report", |_| Some(()));
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_inventory_is_registered_after_jobs_have_ended() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let file = directory.join("enough");
    controller.order(LEASE, counts_until(&file));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.signal(Signal::TERM);
    agent.wait();
    controller.state().last = None;
    let _next = Agent::start_with(&directory, None, &["--declare", "b200:2"]);
    let why = controller.wait("its trouble", |report| Some(report.trouble.clone()?.why));
    assert!(why.starts_with("GPU 2 (b200), 3 (b200) is missing"), "{why}");
    fs::write(&file, "").unwrap();
    controller.wait_for_phase(LEASE, AttemptPhase::Ended);
    controller.withdraw(LEASE);
    let report = controller.wait("a new life", |report| {
        (report.incarnation == Incarnation(2)).then(|| report.clone())
    });
    assert_eq!((report.inventory.gpus.len(), report.trouble), (2, None));
}

/// Changes the owner of a directory tree to another user.
fn give(path: &Path, user: u32) {
    std::os::unix::fs::lchown(path, Some(user), Some(user)).unwrap();
    if fs::symlink_metadata(path).unwrap().is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| give(&entry.unwrap().path(), user));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_does_not_start_beside_jobs_of_another_user() {
    const NOBODY: u32 = 65_534;
    if !rustix::process::geteuid().is_root() {
        federation_harness::skip("needs root");
        return;
    }
    let controller = Controller::start();
    let (guard, directory) = directory();
    controller.order(LEASE, script("sleep 1000"));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.signal(Signal::TERM);
    agent.wait();
    // Other users may lack access to the program's directory.
    let program = directory.join("program");
    fs::copy(AGENT, &program).unwrap();
    give(guard.path(), NOBODY);
    let mut command = Command::new(program);
    command.args(["run", "--declare", "b200:4", "--dir"]).arg(&directory);
    let finished = std::os::unix::process::CommandExt::uid(&mut command, NOBODY).output().unwrap();
    let text = String::from_utf8(finished.stderr).unwrap();
    assert!(finished.status.code() == Some(5) && text.contains("run as another user"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_an_agent_can_still_leave() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let text =
        "trap 'sleep 0.3; echo saved; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    controller.order(LEASE, script(text));
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    controller.wait_for_phase(LEASE, AttemptPhase::Running);
    agent.wait_for_output("ready");
    agent.signal(Signal::KILL);
    agent.wait();
    let finished = Command::new(AGENT).args(["leave", "--dir"]).arg(&directory).output().unwrap();
    let text = String::from_utf8(finished.stderr).unwrap();
    assert!(
        finished.status.code() == Some(3) && text.contains("1 of its jobs were still running"),
        "{text}"
    );
    assert_eq!(agent.processes(), Vec::<i32>::new());
    agent.wait_for_output("saved");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_without_their_supervisor_are_not_adopted() {
    let controller = Controller::start();
    let (_guard, directory) = directory();
    let mark = unmistakable();
    let file = directory.join("enough");
    controller.order(LEASE, script(&format!("sleep {mark}")));
    controller.order(LeaseId(8), counts_until(&file));
    controller.change(LeaseId(8), |order| {
        order.launch.as_mut().unwrap().gpus = vec![GpuIndex(1)];
    });
    let mut agent = Agent::start(&directory, Some(&controller.mint()));
    for lease in [LEASE, LeaseId(8)] {
        controller.wait_for_phase(lease, AttemptPhase::Running);
    }
    let tasks = alive_with("SPILLWAY_LEASE=lease-7");
    let processes = agent.processes();
    let mut parents = tasks.iter().filter(|pid| processes.contains(pid)).map(|pid| parent(*pid));
    let supervisors = alive_with("SPILLWAY_SUPERVISOR=1");
    let supervisor = parents.find(|it| supervisors.contains(it)).unwrap();
    agent.signal(Signal::KILL);
    agent.wait();
    controller.state().last = None;
    kill_process(Pid::from_raw(supervisor).unwrap(), Signal::KILL).unwrap();
    let _agent = Agent::start(&directory, None);
    let ended = controller.wait_for_phase(LEASE, AttemptPhase::Ended).outcome.unwrap();
    assert_eq!(ended.ending, Ending::Lost);
    assert_eq!(alive_with(&mark), Vec::<i32>::new());
    controller.wait_for_phase(LeaseId(8), AttemptPhase::Running);
}
