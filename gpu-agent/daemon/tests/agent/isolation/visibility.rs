//! What an isolated task can see and reach.

use std::fs;
use std::path::PathBuf;

use gpu_agent_emulator::control::{Control, Gpu, VARIABLE};
use specs::codec::Blob;
use specs::id::{GpuIndex, LeaseId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Timestamp};
use specs::wire::agent::Launch;

use super::machine::{FOUR_GPUS, Machine, POOL_UID, guest, own};
use crate::agent::support::{directory, eventually, script};

/// Each line is a command that has to fail.
const FORBIDDEN: &str = r#"
ls "$SPILLWAY_AGENT_DIR"/* | grep -v '^lease-'
cat "$SPILLWAY_AGENT_DIR"/agent.toml
cat "$SPILLWAY_AGENT_DIR"/attempts/lease-1/task-0.out
ls "$SPILLWAY_AGENT_DIR"/attempts/lease-1/supervisor
ls "$SPILLWAY_ATTEMPT_DIR"/../supervisor "$SPILLWAY_ATTEMPT_DIR"/../record
touch "$SPILLWAY_ATTEMPT_DIR"/../exit
ls /proc/1/root/ /proc/1/fd/
cat /proc/1/environ
grep -l 'NEIGHBOUR[S]=' /proc/[0-9]*/environ
kill -0 1
kill -0 $NEIGHBOUR_PID
ls /tmp/neighbour || ls /var/tmp/neighbour || ls /dev/shm/neighbour
ipcs -m | grep ^0x
ls /run/dbus/system_bus_socket || ls /run/docker.sock || ls /var/run/docker.sock
touch /var/spool/cron/crontabs/job
mount -t tmpfs tmpfs /tmp
for file in /sys/fs/cgroup/*/cgroup.procs /sys/fs/cgroup/cgroup.procs; do echo 0 >$file && break; done
"#;

#[tokio::test(flavor = "multi_thread")]
async fn own_jobs_and_guests_reach_neither_the_agent_nor_a_neighbour() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    machine.start_neighbour(
        "export NEIGHBOURS=1; touch /tmp/neighbour /var/tmp/neighbour /dev/shm/neighbour; ipcmk -M 1",
    );
    let neighbour = *machine.agent.processes().iter().max().unwrap();
    let mut spec = script(
        r#"echo "$FORBIDDEN" | while read -r line; do
            test -n "$line" && sh -c "$line" >/dev/null 2>&1 </dev/null && echo "$line"
        done; echo checked"#,
    );
    spec.env.insert("FORBIDDEN".into(), FORBIDDEN.into());
    spec.env.insert("NEIGHBOUR_PID".into(), neighbour.to_string());
    assert_eq!(machine.output(own(spec.clone())), "checked\n");
    assert_eq!(machine.output(guest(spec)), "checked\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_user_has_a_name_a_home_and_no_privileges() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let done = machine.run(own(script(
        r#"set -e; id -u; whoami; id -Gn; test "$HOME" = "$SPILLWAY_ATTEMPT_DIR" -a "$HOME" = "$PWD"
        touch ~/result "$SPILLWAY_CHECKPOINT_FILE" /tmp/a /var/tmp/a /dev/shm/a
        echo before >&2; echo x >/dev/stderr
        grep -E '^(Cap|NoNewPrivs)' /proc/self/status | cut -f2 | uniq"#,
    )));
    let name = format!("spillway-{POOL_UID}");
    assert_eq!(done.stderr, "before\nx\n");
    assert_eq!(done.stdout, format!("{POOL_UID}\n{name}\n{name}\n0000000000000000\n1\n"));
    assert!(done.outcome.saved_at > Timestamp(0));
    assert!(machine.attempt(LeaseId(1)).join("work/result").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn output_is_complete_behind_filters_and_background_writers() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let text = "exec > >(sleep 0.5; tee log); seq 300000";
    let spec =
        JobSpec { command: ["/bin/bash", "-c", text].map(String::from).into(), ..script("") };
    assert_eq!(machine.output(own(spec)).lines().count(), 300_000);
    assert_eq!(machine.output(own(script("(sleep 0.5; echo late) &"))), "late\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_supervisor_passes_nothing_to_the_next_tenant() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let mut first = script(
        "readlink /proc/self/ns/pid; touch /tmp/x /var/tmp/x /dev/shm/x /run/lock/x; ipcmk -Q >&2; \
         setsid sleep 1000 >/dev/null 2>&1 &",
    );
    first.env.insert("SECRET".into(), "first".into());
    let second = script(
        "readlink /proc/self/ns/pid; ls /tmp/x /var/tmp/x /dev/shm/x /run/lock/x; \
         ipcs -q | grep ^0x; printenv SECRET; grep -l '^slee[p]' /proc/[0-9]*/cmdline; \
         ls /proc/self/fd | tail -n +5",
    );
    // On a busy machine the idle supervisor may expire in between.
    eventually("a reused supervisor", || {
        let lease = machine.order(own(first.clone()));
        let namespace = machine.wait(lease).stdout;
        let seen = machine.output(Launch { pool_uid: POOL_UID + 1, ..own(second.clone()) });
        assert_eq!(seen.lines().count(), 1, "{seen}");
        let private = machine.attempt(lease).join("private");
        eventually("the removal of /tmp", || (!private.exists()).then_some(()));
        (seen == namespace).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn task_opens_only_the_device_files_of_its_gpus() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let spec = script(
        "echo /dev/nvidia* $CUDA_VISIBLE_DEVICES $SPILLWAY_GPUS; \
         for n in 0 1 2 3; do LANG=C dd if=/dev/nvidia$n count=0 2>&1 | grep -o 'No such file'; done",
    );
    let seen = machine.output(Launch { gpus: vec![GpuIndex(2)], ..own(spec) });
    assert_eq!(seen, format!("/dev/nvidia2 /dev/nvidiactl 0 2\n{}", "No such file\n".repeat(3)));

    if std::path::Path::new("/sys/fs/cgroup/devices/tasks").exists() {
        let elsewhere = script("LANG=C cat /mnt/dev/nvidia1 2>&1 | grep -o 'not permitted'");
        assert_eq!(machine.output(own(elsewhere)), "not permitted\n");
    }
    let without =
        JobSpec { gpus_per_node: GpuCount(0), ..script("echo /dev/nvidia* $CUDA_VISIBLE_DEVICES") };
    assert_eq!(machine.output(own(without_gpus(without))), "/dev/nvidia*\n");
}

fn without_gpus(mut spec: JobSpec) -> JobSpec {
    spec.needs.0.cpu_milli = 1_000;
    spec.needs.0.memory_mib = 256;
    spec.require_features();
    spec
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_without_gpus_enrols_and_runs_jobs() {
    let Some(machine) = Machine::start(&["--no-gpus"]) else { return };
    assert_eq!(machine.controller.wait("a report", |it| Some(it.inventory.gpus.len())), 0);
    let spec = JobSpec { gpus_per_node: GpuCount(0), ..script("echo $SPILLWAY_MEMORY_MIB") };
    assert_eq!(machine.output(own(without_gpus(spec))), "256\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn bound_tasks_count_their_share_among_the_gpus_of_the_job() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let spec = script("echo $CUDA_VISIBLE_DEVICES $SPILLWAY_GPUS");
    let spec = JobSpec { tasks_per_node: 2, gpus_per_node: GpuCount(2), ..spec };
    let lease = machine.order(Launch { gpus: vec![GpuIndex(3), GpuIndex(1)], ..own(spec) });
    assert_eq!(machine.wait(lease).stdout, "0 1\n");
    let second = fs::read_to_string(machine.attempt(lease).join("task-1.out")).unwrap();
    assert_eq!(second, "1 3\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn device_files_follow_the_minor_number_and_the_bus_and_not_the_index() {
    let (_guard, driver) = directory();
    let library = PathBuf::from(gpu_agent_cdylib::path!(gpu_agent_emulator));
    gpu_agent_emulator::stage(&library, &driver).unwrap();
    let gpus = [3, 0].map(|minor| Gpu { minor: Some(minor), memory_kib: 512, ..Gpu::default() });
    let control = toml::to_string(&Control { gpus: gpus.into() }).unwrap();
    fs::write(driver.join("control.toml"), control).unwrap();
    let driver = driver.display();
    let export = format!("export LD_LIBRARY_PATH={driver} {VARIABLE}={driver}/control.toml");
    let render_nodes = "mkdir /dev/dri; mount -t tmpfs tmpfs /sys/bus/pci/devices
        for bus in 1 2; do
            mknod /dev/dri/renderD13$bus c 226 13$bus
            mkdir -p /sys/bus/pci/devices/0000:0$bus:00.0/drm/card$bus
            mkdir /sys/bus/pci/devices/0000:0$bus:00.0/drm/renderD13$bus
        done";
    let commands = format!("{export}; {render_nodes}");
    let Some(machine) = Machine::start_after(&commands, &[]) else { return };
    let listing = "echo /dev/nvidia? /dev/dri/* $CUDA_VISIBLE_DEVICES $SPILLWAY_GPUS";
    assert_eq!(machine.output(own(script(listing))), "/dev/nvidia3 /dev/dri/renderD131 0 0\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_commands_run_in_the_sandbox() {
    let Some(machine) = Machine::start(&FOUR_GPUS) else { return };
    let [second, third, ..] = fabric_quic::env::Env::system().random_u64().to_le_bytes();
    let address = format!("127.{second}.{third}.9");
    let mut spec = script(&format!(
        "set -e; cat $SPILLWAY_HOSTFILE; echo local >/tmp/file; cat /proc/self/cgroup >/tmp/cgroup
        $SPILLWAY_RSH {address} 'id -u; cat /tmp/file; cmp /proc/self/cgroup /tmp/cgroup; echo x >/dev/stderr'"
    ));
    spec.launch.0.starts_on_first = true;
    spec.require_features();
    let done = machine.run(Launch {
        hosts: vec![address.clone()],
        master_address: address.clone(),
        master_port: 19_000,
        gang_key: Blob(vec![1; 32]),
        ..own(spec)
    });
    assert_eq!(done.stderr, "x\n");
    assert_eq!(done.stdout, format!("{address} slots=1\n{POOL_UID}\nlocal\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn work_folder_is_reachable_below_a_directory_that_only_root_can_enter() {
    let moved =
        "mkdir /mnt/closed/agent; set -- \"$1\" run --dir /mnt/closed/agent --declare b200:4";
    let Some(machine) = Machine::start_after(moved, &[]) else { return };
    let done = machine.run(own(script("touch $SPILLWAY_ATTEMPT_DIR/result")));
    assert!(done.outcome.is_success(), "{:?}", done.outcome);
    let attempt = machine.root.join("mnt/closed/agent/attempts/lease-1");
    assert!(attempt.join("work").join("result").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn work_folder_is_reachable_below_run_and_dev() {
    for directory in ["/run/agent", "/dev/shm/agent"] {
        let moved =
            format!("mkdir {directory}; set -- \"$1\" run --dir {directory} --declare b200:4");
        let Some(machine) = Machine::start_after(&moved, &[]) else { return };
        let text = format!("touch result && test \"$(ls {directory})\" = attempts");
        // The third attempt usually takes a spare sandbox.
        for _ in 0..3 {
            let done = machine.run(own(script(&text)));
            assert!(done.outcome.is_success(), "{directory}: {:?}", done.outcome);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn system_log_is_reachable_through_a_link_into_run() {
    let link = "echo log >/run/dev-log; chmod 644 /run/dev-log; ln -s /run/dev-log /dev/log";
    let Some(machine) = Machine::start_after(link, &FOUR_GPUS) else { return };
    assert_eq!(machine.output(own(script("cat /dev/log"))), "log\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_user_keeps_its_name_when_files_in_etc_are_replaced() {
    let own_etc = "mkdir -p etc/app; cp /etc/passwd /etc/group etc; echo old >etc/hosts
        ln -s ../../bin/sh etc/app/shell; ln -s ../usr/zone etc/localtime; mount --bind etc /etc";
    let Some(machine) = Machine::start_after(own_etc, &FOUR_GPUS) else { return };
    let lease = machine.order(own(script(
        "set -e; cat /etc/hosts; until grep -q new /etc/hosts; do sleep 0.1; done
        whoami; id -gn; $(find /etc/app -name shell) -c 'readlink /etc/localtime'",
    )));
    eventually("the job's start", || machine.stdout(lease).contains("old").then_some(()));
    // `useradd` replaces its files in this way.
    let etc = machine.root.join("etc");
    for name in ["passwd", "group", "hosts"] {
        let text = fs::read_to_string(etc.join(name)).unwrap();
        fs::write(etc.join("next"), text + "# new\n").unwrap();
        fs::rename(etc.join("next"), etc.join(name)).unwrap();
    }
    let name = format!("spillway-{POOL_UID}");
    assert_eq!(machine.wait(lease).stdout, format!("old\n{name}\n{name}\n../usr/zone\n"));
}
