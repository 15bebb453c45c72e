//! Containers while agents and supervisors fail, and at their limits.

use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use specs::id::{GpuIndex, LeaseId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::agent::{AttemptPhase, Cause, Ending, Launch};

use super::{container, in_busybox, launch_in, machine};
use crate::agent::isolation::machine::Machine;
use crate::agent::support::{alive_with, eventually, script, unmistakable};

fn wait_for_output(machine: &Machine, lease: LeaseId) {
    eventually("output", || (!machine.stdout(lease).is_empty()).then_some(()));
}

fn has_mount_of(directory: &Path) -> bool {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let mut tables =
        processes.filter_map(|it| fs::read_to_string(it.path().join("mountinfo")).ok());
    tables.any(|table| table.contains(directory.to_str().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_agent_and_supervisor_leave_nothing_of_a_container() {
    let Some(mut machine) = machine(&[]) else { return };
    let mark = unmistakable();
    let text = format!("touch /written; setsid sleep {mark} & echo started; sleep {mark}");
    let lease = machine.order(in_busybox(&["/mnt/scratch"], &text));
    wait_for_output(&machine, lease);
    let cgroups = machine.cgroups(lease);
    let attempt = machine.attempt(lease);
    assert!(has_mount_of(&attempt) && attempt.join("private/upper/written").exists());

    machine.agent.signal(Signal::KILL);
    let supervisors = alive_with("SPILLWAY_SUPERVISOR=1");
    for pid in machine.agent.processes().into_iter().filter(|pid| supervisors.contains(pid)) {
        kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    }
    eventually("the end of the container", || alive_with(&mark).is_empty().then_some(()));
    machine.restart_agent();
    assert_eq!(machine.wait(lease).outcome.ending, Ending::Lost);
    assert!(!has_mount_of(&attempt) && !cgroups.iter().any(|cgroup| cgroup.exists()));
    eventually("no layer and no record", || (!attempt.join("private").exists()).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_of_the_agent_disturb_no_container() {
    let Some(mut machine) = machine(&[]) else { return };
    let text = "i=0; until test -e /s/end; do echo $i; i=$((i + 1)); sleep 0.05; done";
    let leases = [0, 1, 2, 3, 4].map(|index| {
        let mut spec = script(text);
        // The machine has four GPUs.
        if index == 4 {
            spec.gpus_per_node = GpuCount::ZERO;
            spec.needs.0.cpu_milli = 1_000;
            spec.needs.0.memory_mib = 64;
        }
        let gpus = (index < 4).then_some(GpuIndex(index)).into_iter().collect();
        machine
            .order(Launch { gpus, ..launch_in(container("busybox", &["/mnt/scratch:/s"]), spec) })
    });
    for lease in leases {
        wait_for_output(&machine, lease);
    }
    for _ in 0..20 {
        machine.agent.signal(Signal::KILL);
        machine.restart_agent();
    }
    fs::write(machine.root.join("mnt/scratch/end"), "").unwrap();
    for lease in leases {
        let finished = machine.wait(lease);
        assert!(finished.outcome.is_success(), "{:?}", finished.outcome);
        let numbers = finished.stdout.lines().map(|line| line.parse::<usize>().unwrap());
        assert!(numbers.clone().eq(0..numbers.count()), "{}", finished.stdout);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_limits_and_leaving_work_in_a_container() {
    let Some(mut machine) = machine(&[]) else { return };
    let saved = machine.run(in_busybox(&[], "touch \"$SPILLWAY_CHECKPOINT_FILE\"")).outcome;
    assert!(saved.is_success() && saved.saved_at > Timestamp(0), "{saved:?}");

    let writer = JobSpec { disk_mib: 8, ..script("head -c 20000000 /dev/zero >/bin/large") };
    let outcome = machine.run(launch_in(container("busybox", &[]), writer)).outcome;
    assert_eq!(outcome.cause(), Some(Cause::DiskLimit), "{outcome:?}");
    if machine.isolation().limits.contains(&"memory".to_owned()) {
        let mut greedy = script("yes | sort");
        greedy.needs.0.memory_mib = 32;
        let outcome = machine.run(launch_in(container("busybox", &[]), greedy)).outcome;
        assert_eq!(outcome.cause(), Some(Cause::MemoryLimit), "{outcome:?}");
    }

    let text = "trap 'echo saved; exit' TERM; echo started; while :; do sleep 0.05; done";
    let lease = machine.order(in_busybox(&[], text));
    wait_for_output(&machine, lease);
    machine.agent.signal(Signal::INT);
    let ended = machine.controller.wait_for_phase(lease, AttemptPhase::Ended);
    assert_eq!(ended.outcome.unwrap().cause(), Some(Cause::Evicted));
    assert_eq!(machine.stdout(lease), "started\nsaved\n");
    machine.controller.withdraw(lease);
    machine.restart_agent();
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_storage_is_rebuilt() {
    let Some(machine) = machine(&[]) else { return };
    assert_eq!(machine.output(in_busybox(&[], "echo first")), "first\n");
    let stores = fs::read_dir(machine.agent.directory.join("images/stores")).unwrap().flatten();
    let layers = stores.flat_map(|it| fs::read_dir(it.path().join("storage/overlay")).unwrap());
    let layer = layers.flatten().find(|it| it.path().join("diff/bin").exists()).unwrap();
    fs::remove_dir_all(layer.path()).unwrap();
    assert_eq!(machine.output(in_busybox(&[], "echo second")), "second\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn common_storage_of_an_earlier_release_is_deleted() {
    let Some(mut machine) = machine(&[]) else { return };
    let images = machine.agent.directory.join("images");
    for name in ["pulls", "scratch", "storage"] {
        fs::create_dir(images.join(name)).unwrap();
    }
    machine.agent.signal(Signal::KILL);
    machine.restart_agent();
    eventually("no common storage", || (!images.join("storage").exists()).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_pull_leaves_no_store() {
    let Some(machine) = machine(&[]) else { return };
    fs::write(machine.root.join("mnt/broken.tar"), "no archive").unwrap();
    let outcome = machine.run(launch_in(container("broken", &[]), script("true"))).outcome;
    assert_eq!(outcome.cause(), Some(Cause::Image), "{outcome:?}");
    let stores = machine.agent.directory.join("images/stores");
    eventually("no store", || fs::read_dir(&stores).unwrap().next().is_none().then_some(()));
    assert_eq!(machine.output(in_busybox(&[], "echo pulled")), "pulled\n");
}
