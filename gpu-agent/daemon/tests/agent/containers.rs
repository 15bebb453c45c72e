//! Jobs with an image, from archives. `promises` has the tests with a registry.

mod cdi_hooks;
mod lifecycle;
pub(crate) mod plain_tests;
mod system_calls;
mod tenants;
mod visibility;

use std::path::Path;
use std::process::Command;

use specs::job::JobSpec;
use specs::job::container::ContainerSpec;
use specs::wire::agent::Launch;

use crate::agent::isolation::machine::{FOUR_GPUS, Machine, own};
use crate::agent::support::script;

const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/images/build.sh");
/// Links into the node's `/usr`, for jobs that mount it.
const NODE_PROGRAMS: &str =
    "mkdir usr etc; for name in bin sbin lib lib64; do ln -s usr/$name; done
    echo root:x:0:0::/root:/bin/sh >etc/passwd; echo root:x:0: >etc/group";
/// A CDI file for the four GPUs of a [`Machine`], with a library and a hook.
const CDI_SETUP: &str = r#"mkdir cdi; echo driver >libcuda.so
cat >mnt/hook <<'END'
bundle=$(sed -n 's/.*"bundle": *"\([^"]*\)".*/\1/p')
id -u >"$bundle/rootfs/hooked"
END
{
    echo "kind: nvidia.com/gpu
containerEdits:
  env: [FROM_CDI=1]
  deviceNodes: [{path: /dev/nvidiactl}]
  mounts: [{hostPath: $PWD/libcuda.so, containerPath: /driver/libcuda.so, options: [ro, bind]}]
  hooks: [{hookName: createContainer, path: /bin/sh, args: [sh, /mnt/hook]}]
devices:"
    for index in 0 1 2 3; do
        echo "- {name: '$index', containerEdits: {deviceNodes: [{path: /dev/nvidia$index}]}}"
    done
} >cdi/nvidia.yaml
mkdir -m 777 mnt/scratch mnt/data mnt/data/corpus
ln -s $PWD/cdi mnt/cdi
"#;

/// False, with a note, if this machine cannot run containers.
fn has_tools() -> bool {
    let check = "test $(id -u) = 0 && command -v podman && command -v runc && ! ldd /bin/busybox \
                 && test -x /bin/busybox && unshare --mount true";
    let has_all =
        Command::new("sh").args(["-c", check]).output().is_ok_and(|it| it.status.success());
    if !has_all {
        federation_harness::skip("needs root, podman, runc and busybox-static");
    }
    has_all
}

fn build_image(archive: &Path, config: &str, layers: &[&str]) {
    assert!(Command::new(BUILD).arg(archive).arg(config).args(layers).status().unwrap().success());
}

/// A machine with the image `/mnt/busybox.tar`.
fn machine(more_args: &[&str]) -> Option<Machine> {
    machine_after("", more_args)
}

/// Runs further shell commands before the agent.
fn machine_after(commands: &str, more_args: &[&str]) -> Option<Machine> {
    if !has_tools() {
        return None;
    }
    let mounts = ["--mounts=/mnt/scratch", "--mounts=/mnt/data:ro", "--mounts=/usr:ro"];
    let args = [&FOUR_GPUS[..], &mounts, &["--cdi-dirs=/mnt/cdi"], more_args].concat();
    let machine = Machine::start_after(&format!("{CDI_SETUP}{commands}"), &args)?;
    let support = machine.controller.wait("a report", |report| report.containers.clone());
    assert_eq!([&support.obstacle, &support.gpu_obstacle], ["", ""]);
    build_image(&machine.root.join("mnt/busybox.tar"), "{}", &["add_busybox"]);
    Some(machine)
}

fn container(archive: &str, mounts: &[&str]) -> ContainerSpec {
    let mounts = mounts.iter().map(ToString::to_string).collect();
    ContainerSpec { mounts, ..ContainerSpec::of(format!("oci-archive:/mnt/{archive}.tar")) }
}

fn launch_in(container: ContainerSpec, mut spec: JobSpec) -> Launch {
    spec.container = Some(Box::new(container));
    spec.require_features();
    own(spec)
}

/// A script in the image `busybox`.
fn in_busybox(mounts: &[&str], text: &str) -> Launch {
    launch_in(container("busybox", mounts), script(text))
}
