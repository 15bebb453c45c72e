//! Spare sandboxes: which attempts take them, and their removal.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use rustix::process::{Pid, Signal, kill_process};
use specs::id::{GpuIndex, LeaseId};
use specs::job::JobSpec;
use specs::wire::agent::{Cause, DesiredState, Launch};

use super::machine::{FOUR_GPUS, Finished, Machine, POOL_UID, own};
use crate::agent::support::{eventually, script};

/// Prints what a task can observe of its sandbox, without the names of its attempt and the
/// mounts of other tests.
const DESCRIBE: &str = r#"{
    id; umask; nice; pwd; cat ../hosts; head -qn1 /etc/passwd /etc/group
    find /dev /run /tmp /var/tmp /var/spool -printf '%p %u %m\n' | sort
    cut -d' ' -f5,6 /proc/self/mountinfo | awk '!/^.tmp.[.]tmp/ || /attempts/' | sort
    df --output=size /dev/shm; ipcs; ls /proc/self/fd
    for gpu in /mnt/dev/nvidia?; do cat $gpu; done
    touch file "$SPILLWAY_CHECKPOINT_FILE"
} 2>&1 | sed 's/lease-[0-9]*/lease/g'"#;

struct Spare {
    supervisor: Pid,
    /// Its directory and its cgroups.
    paths: Vec<PathBuf>,
}

impl Spare {
    /// Repeats a job until a supervisor has prepared for another one.
    fn after(machine: &Machine, launch: &Launch) -> Self {
        eventually("a spare sandbox", || {
            machine.run(launch.clone());
            // A pause, in which the supervisor prepares.
            machine.controller.state().last = None;
            machine.isolation();
            Self::find(machine)
        })
    }

    fn find(machine: &Machine) -> Option<Self> {
        let mut entries = fs::read_dir(machine.agent.directory.join("attempts")).ok()?.flatten();
        entries.find_map(|entry| {
            let pid = entry.file_name().to_str()?.strip_prefix("spare-")?.parse().ok()?;
            let record = fs::read_to_string(entry.path().join("cgroups")).ok()?;
            let paths = record.lines().map(PathBuf::from).chain([entry.path()]).collect();
            Some(Self { supervisor: Pid::from_raw(pid)?, paths })
        })
    }

    fn is_removed(&self) -> bool {
        !self.paths.iter().any(|path| path.exists())
    }
}

/// The time by the clock of files, which is coarser than the system's.
fn file_time(machine: &Machine) -> SystemTime {
    tempfile::tempfile_in(&machine.root).unwrap().metadata().unwrap().created().unwrap()
}

/// A spare's directory is older than the order of its attempt.
fn has_taken_spare(machine: &Machine, lease: LeaseId, ordered_at: SystemTime) -> bool {
    fs::metadata(machine.attempt(lease)).unwrap().created().unwrap() < ordered_at
}

/// Runs a job. None unless it has taken a spare exactly if `in_spare` is true.
fn run_if(machine: &Machine, launch: Launch, in_spare: bool) -> Option<Finished> {
    let ordered_at = file_time(machine);
    let lease = machine.order(launch);
    let done = machine.wait(lease);
    (has_taken_spare(machine, lease, ordered_at) == in_spare).then_some(done)
}

/// On a busy machine a spare may expire before the job arrives.
fn run_in_spare(machine: &Machine, before: &Launch, launch: &Launch) -> Finished {
    eventually("a job in a spare sandbox", || {
        Spare::after(machine, before);
        run_if(machine, launch.clone(), true)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn spare_after_another_tenant_equals_a_new_sandbox() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let gpus = vec![GpuIndex(2)];
    let describe = Launch { pool_uid: POOL_UID + 1, gpus, ..own(script(DESCRIBE)) };
    let new = run_if(&machine, describe.clone(), false).unwrap();
    assert!(new.stdout.contains("\n/dev/nvidia2 "), "{}", new.stdout);
    let other = own(script("touch x /tmp/x /var/tmp/x /dev/shm/x /run/lock/x; ipcmk -Q"));
    assert_eq!(run_in_spare(&machine, &other, &describe).stdout, new.stdout);
}

#[tokio::test(flavor = "multi_thread")]
async fn spare_of_a_named_user_equals_a_new_sandbox() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let describe = Launch { run_as: "submitter".into(), ..own(script(DESCRIBE)) };
    let new = machine.output(describe.clone());
    assert_eq!(run_in_spare(&machine, &describe, &describe).stdout, new);
}

#[tokio::test(flavor = "multi_thread")]
async fn spare_enforces_its_limits_and_serves_only_jobs_with_the_same() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let [short, greedy] = ["true", "tail /dev/zero"].map(|text| {
        let mut spec = script(text);
        spec.needs.0.memory_mib = 64;
        own(spec)
    });
    assert_eq!(run_in_spare(&machine, &short, &greedy).outcome.cause(), Some(Cause::MemoryLimit));
    for other in [own(script("true")), Launch { run_as: "submitter".into(), ..short.clone() }] {
        Spare::after(&machine, &short);
        let done = run_if(&machine, other, false).unwrap();
        assert!(done.outcome.is_success(), "{}", done.stderr);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_sees_changes_of_the_node_that_are_newer_than_the_spare() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let list = own(script("echo /run/resolvconf/* /var/spool/at/*"));
    for directory in ["run/resolvconf/x", "spool/at/x"] {
        Spare::after(&machine, &list);
        fs::create_dir_all(machine.root.join(directory)).unwrap();
        assert_eq!(machine.output(list.clone()), "/run/resolvconf/x /var/spool/at/*\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn later_spares_follow_the_nodes_etc_and_name_only_their_own_user() {
    let own_etc = "mkdir etc; cp /etc/passwd /etc/group etc; mount --bind etc /etc";
    let Some(machine) = Machine::start_after(own_etc, &FOUR_GPUS) else { return };
    let list = own(script("ls /etc; grep -o '^spillway-[0-9]*' /etc/passwd; ! touch /etc/x"));
    let other = Launch { pool_uid: POOL_UID + 1, ..list.clone() };
    let own_name = format!("spillway-{POOL_UID}");
    assert_eq!(
        run_in_spare(&machine, &other, &list).stdout,
        format!("group\npasswd\n{own_name}\n")
    );
    fs::create_dir(machine.root.join("etc/app")).unwrap();
    let done = run_in_spare(&machine, &other, &list);
    assert_eq!(done.stdout, format!("app\ngroup\npasswd\n{own_name}\n"));
    assert!(done.outcome.is_success(), "{}", done.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_spares_lack_a_folder_that_was_unmounted_from_etc() {
    let own_etc = "mkdir -p etc/app; cp /etc/passwd /etc/group etc; mount --bind etc /etc
        mount --make-shared /etc; mount -t tmpfs tmpfs /etc/app; touch /etc/app/key";
    let Some(machine) = Machine::start_after(own_etc, &FOUR_GPUS) else { return };
    let list = own(script("ls /etc/app"));
    assert_eq!(run_in_spare(&machine, &list, &list).stdout, "key\n");
    let namespace = format!("--mount=/proc/{}/ns/mnt", machine.agent.pid().as_raw_pid());
    let unmounted = Command::new("nsenter").args([&namespace, "umount", "/etc/app"]).status();
    assert!(unmounted.unwrap().success());
    // One spare may be older than the change.
    machine.run(list.clone());
    assert_eq!(run_in_spare(&machine, &list, &list).stdout, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn attempt_in_a_spare_is_adopted() {
    let Some(mut machine) = Machine::start(&FOUR_GPUS) else { return };
    let text = "echo spare; until test -e /mnt/go; do sleep 0.05; done; echo adopted";
    let lease = eventually("a job in a spare sandbox", || {
        Spare::after(&machine, &own(script("true")));
        let ordered_at = file_time(&machine);
        let lease = machine.order(own(script(text)));
        eventually("its start", || machine.stdout(lease).contains('\n').then_some(()));
        if has_taken_spare(&machine, lease, ordered_at) {
            return Some(lease);
        }
        machine.controller.change(lease, |order| order.want = DesiredState::Stop);
        machine.wait(lease);
        None
    });
    machine.agent.signal(Signal::KILL);
    machine.restart_agent();
    fs::write(machine.root.join("mnt/go"), "").unwrap();
    let done = machine.wait(lease);
    assert!(done.outcome.is_success(), "{:?}", done.outcome);
    assert_eq!(done.stdout, "spare\nadopted\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn workdir_below_tmp_is_visible_although_the_spare_covers_it() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    fs::write(folder.path().join("input"), "").unwrap();
    let workdir = folder.path().to_str().unwrap().to_owned();
    let list = own(JobSpec { workdir, ..script("ls") });
    assert_eq!(run_in_spare(&machine, &own(script("true")), &list).stdout, "input\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn supervisor_has_its_own_view_and_priority_after_isolated_attempts() {
    let Some(machine) = Machine::start_after("umask 027", &FOUR_GPUS) else { return };
    let text = "umask; nice; ls /dev /run; readlink /proc/self/ns/ipc";
    let plain = Launch { run_as: "agent".into(), ..own(script(text)) };
    let before = machine.output(plain.clone());
    machine.output(own(script("true")));
    assert_eq!(machine.output(plain.clone()), before);
    // The next attempt needs a new supervisor, which must not inherit the agent's priority.
    machine.start_neighbour("true");
    assert_eq!(machine.output(plain), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn spare_is_removed_however_its_supervisor_and_the_agent_end() {
    let Some(mut machine) = Machine::start(&FOUR_GPUS) else { return };
    let short = own(script("true"));
    let unused = Spare::after(&machine, &short);
    eventually("its expiry", || unused.is_removed().then_some(()));

    let orphaned = Spare::after(&machine, &short);
    kill_process(orphaned.supervisor, Signal::KILL).unwrap();
    eventually("its removal by the agent", || orphaned.is_removed().then_some(()));

    let abandoned = Spare::after(&machine, &short);
    kill_process(abandoned.supervisor, Signal::KILL).unwrap();
    machine.agent.signal(Signal::KILL);
    machine.restart_agent();
    assert!(abandoned.is_removed());
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_temporary_directories_are_removed_when_the_node_is_quiet() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let lease = machine.order(own(script("true")));
    machine.wait(lease);
    let private = machine.attempt(lease).join("private");
    eventually("the removal of an empty /tmp", || (!private.exists()).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_removes_spares_before_it_exits() {
    let Some(mut machine) = Machine::start(&FOUR_GPUS) else { return };
    let spare = Spare::after(&machine, &own(script("true")));
    // A stopped supervisor cannot remove it.
    kill_process(spare.supervisor, Signal::STOP).unwrap();
    machine.agent.signal(Signal::TERM);
    machine.agent.wait();
    assert!(spare.is_removed());
    machine.restart_agent();
}
