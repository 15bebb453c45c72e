//! The seccomp profile of containers.

use std::fs;

use nix::libc;
use specs::job::container::ContainerSpec;
use specs::wire::agent::Ending;

use super::{NODE_PROGRAMS, build_image, container, in_busybox, launch_in, machine, machine_after};
use crate::agent::isolation::machine::own;
use crate::agent::support::script;

/// A command that prints the error number of a system call, or 0.
fn call(number: libc::c_long, arguments: &str) -> String {
    format!("perl -le 'print syscall({number}, {arguments}) < 0 ? $! + 0 : 0'\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn distributions_profile_applies_and_the_calls_of_nccl_and_mpi_pass() {
    let Some(machine) = machine(&[]) else { return };
    build_image(&machine.root.join("mnt/debian.tar"), "{}", &[NODE_PROGRAMS]);
    let passing = [
        call(libc::SYS_get_mempolicy, "0, 0, 0, 0, 0"),
        call(libc::SYS_set_mempolicy, "0, 0, 0"),
        call(libc::SYS_mbind, "0, 0, 0, 0, 0, 0"),
        call(libc::SYS_move_pages, "0, 0, 0, 0, 0, 0"),
        call(libc::SYS_process_vm_readv, "$$ + 0, 0, 0, 0, 0, 0"),
        call(libc::SYS_process_vm_writev, "$$ + 0, 0, 0, 0, 0, 0"),
        call(libc::SYS_pidfd_getfd, &format!("syscall({}, $$ + 0, 0), 1, 0", libc::SYS_pidfd_open)),
        call(libc::SYS_personality, "0"),
    ];
    let unfiltered = machine.output(own(script(&passing.concat())));
    // Without the filter, the first call succeeds and the others fail with `EFAULT`.
    let limited = [
        call(libc::SYS_personality, "1"),
        call(libc::SYS_add_key, "0, 0, 0, 0, 0"),
        call(libc::SYS_chroot, "0"),
    ];
    for (keeps_user, chroot) in [(false, libc::EFAULT), (true, libc::EPERM)] {
        let image = ContainerSpec { keeps_user, ..container("debian", &["/usr:ro"]) };
        assert_eq!(machine.output(launch_in(image.clone(), script(&passing.concat()))), unfiltered);
        let errors = machine.output(launch_in(image, script(&limited.concat())));
        assert_eq!(errors, format!("{0}\n{0}\n{chroot}\n", libc::ENOSYS));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_profile_runs_containers() {
    let Some(machine) = machine_after("mount -t tmpfs none /usr/share/containers", &[]) else {
        return;
    };
    let text = "grep Seccomp /proc/self/status";
    assert_eq!(machine.output(in_busybox(&[], text)), machine.output(own(script(text))));
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_profile_applies_and_a_mistake_in_it_stops_new_containers() {
    let setup = r#"echo '{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["mkdir", "mkdirat", "of_a_later_kernel"], "action": "SCMP_ACT_ERRNO"},
        {"names": ["write"], "action": "SCMP_ACT_KILL", "includes": {"arches": ["s390"]}},
        {"names": ["write"], "action": "SCMP_ACT_KILL", "excludes": {"arches": ["amd64", "arm64"]}}
    ]}' >mnt/profile"#;
    let Some(machine) = machine_after(setup, &["--seccomp-profile=/mnt/profile"]) else { return };
    assert_eq!(machine.output(in_busybox(&[], "mkdir /new || echo denied")), "denied\n");

    fs::write(machine.root.join("mnt/profile"), r#"{"defaultAction": "PERMIT"}"#).unwrap();
    let obstacle = machine.controller.wait("an obstacle", |report| {
        Some(report.containers.clone()?.obstacle).filter(|it| it.contains("`PERMIT`"))
    });
    assert!(obstacle.contains("seccomp profile `/mnt/profile`"), "{obstacle}");
    assert_eq!(machine.run(in_busybox(&[], "true")).outcome.ending, Ending::Refused);
}
