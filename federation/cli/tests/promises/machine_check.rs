//! `gpu-agent check` on machines with planted faults, and the same findings in `federation doctor`.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::promises::harness::cluster::{CommandResult, PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::harness::registry::can_run_containers;
use crate::promises::node_faults::{EmulatedNode, await_state, set_cuda_error};

const CDI_FILE: &str = r#"{"kind": "nvidia.com/gpu", "devices": [{"name": "0"}, {"name": "1"}]}"#;
/// Runs in a mount namespace, before the commands that plant a fault.
const GOOD_MACHINE: &str = "
    address=127.0.0.1
    mount -t tmpfs tmpfs disk
    mount -t tmpfs tmpfs cdi
    cp nvidia.json cdi/
    test ! -d /etc/needrestart || mount -t tmpfs tmpfs /etc/needrestart
    test ! -d /run/systemd || mount -t tmpfs tmpfs /run/systemd
    ulimit -S -s 8192";
const CHECK: &str = r#"$wrapper "$0" check -o json --dir disk/agent --cdi-dirs "$PWD/cdi" --token-file token \
    --address $address; code=$?; ls -A disk >left; exit $code"#;

/// A fault, and what the check has to say about it.
struct Planted {
    commands: &'static str,
    check: &'static str,
    level: &'static str,
    detail: &'static str,
    advice: &'static str,
}

const FAULTS: [Planted; 14] = [
    Planted {
        commands: "printf '[[gpu.fault]]\nkind = \"refusal\"\ncode = 802\n' >>b1.toml",
        check: "fabric-manager",
        level: "bad",
        detail: "802",
        advice: "nvidia-fabricmanager",
    },
    Planted {
        commands: "printf '[[gpu.fault]]\nkind = \"refusal\"\ncode = 803\n' >>b1.toml",
        check: "driver",
        level: "bad",
        detail: "different versions",
        advice: "--reboot",
    },
    Planted {
        commands: "printf '[[gpu.fault]]\nkind = \"release\"\nversion = 12040\n' >>b1.toml",
        check: "driver",
        level: "bad",
        detail: "too old",
        advice: "upgrade",
    },
    Planted {
        commands: "mount -t tmpfs tmpfs /sys/fs/cgroup",
        check: "cgroups",
        level: "warn",
        detail: "no cgroups",
        advice: "/sys/fs/cgroup",
    },
    Planted {
        commands: "wrapper='setpriv --bounding-set=-sys_admin'",
        check: "cgroups",
        level: "warn",
        detail: "not isolated",
        advice: "CAP_SYS_ADMIN",
    },
    Planted {
        commands: "rm cdi/nvidia.json",
        check: "containers",
        level: "bad",
        detail: "no CDI file",
        advice: "nvidia-ctk cdi generate",
    },
    Planted {
        commands: r#"sed -i 's|}$|, "containerEdits": {"hooks": [{"hookName": "createContainer", "path": "/bin/false"}]}}|' cdi/*"#,
        check: "containers",
        level: "bad",
        detail: "hook",
        advice: "nvidia-ctk cdi generate",
    },
    Planted {
        commands: "mount -t tmpfs tmpfs /usr/share/containers",
        check: "containers",
        level: "warn",
        detail: "without a seccomp profile",
        advice: "containers-common",
    },
    Planted {
        commands: "mount --bind nvidia.json /usr/share/containers/seccomp.json",
        check: "containers",
        level: "warn",
        detail: "runs no images: cannot use the seccomp profile",
        advice: "correct the profile",
    },
    Planted {
        commands: "echo 127.0.1.1 dgx01 >hosts; mount --bind hosts /etc/hosts; address=dgx01",
        check: "address",
        level: "warn",
        detail: "127.0.1.1",
        advice: "/etc/hosts",
    },
    Planted {
        commands: "ulimit -l 64",
        check: "limits",
        level: "warn",
        detail: "64 KiB",
        advice: "LimitMEMLOCK",
    },
    Planted {
        commands: "mount -o remount,ro disk",
        check: "disk",
        level: "bad",
        detail: "Read-only",
        advice: "writable",
    },
    Planted {
        commands: "mount -o remount,size=64k disk",
        check: "disk",
        level: "bad",
        detail: "No space",
        advice: "free space",
    },
    Planted {
        commands: "wrapper='unshare --net'",
        check: "controllers",
        level: "bad",
        detail: "127.0.0.1",
        advice: "UDP",
    },
];

/// A site with a store, and the files of a machine that is not enrolled.
fn prepare(world: &World) -> Site<'_> {
    let site = world.site(SitePlan { nodes: 0, has_store: true, ..SitePlan::small("berlin") });
    await_that("the store is up", PATIENCE, || {
        site.list(&["store", "ls"]).iter().any(|it| it["state"] == "up")
    });
    world.run_agent(&["emulator", &world.text("lib")]).success();
    fs::write(world.path("token"), site.run_with_retries(&["node", "enroll", "b1"])).unwrap();
    fs::write(world.path("nvidia.json"), CDI_FILE).unwrap();
    for directory in ["disk", "cdi"] {
        fs::create_dir(world.path(directory)).unwrap();
    }
    site
}

/// The results of all checks.
fn check(world: &World, commands: &str) -> Vec<Value> {
    set_cuda_error(world, "b1", None);
    let script = format!("set -e{GOOD_MACHINE}\n{commands}\nset +e\n{CHECK}");
    let args = ["--mount", "sh", "-c", &script, world.agent.to_str().unwrap()];
    let mut command = world.command(Path::new("unshare"), &args);
    command
        .env("LD_LIBRARY_PATH", world.path("lib"))
        .env("SPILLWAY_EMULATOR", world.path("b1.toml"));
    let result = CommandResult::from(command.current_dir(world.path("")).output().unwrap());
    let document: Value =
        serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{result:?}"));
    let items = document["items"].as_array().unwrap().clone();
    assert_eq!(result.code, i32::from(items.iter().any(|it| it["level"] == "bad")), "{result:?}");
    assert_eq!(fs::read_to_string(world.path("left")).unwrap(), "", "{commands}");
    items
}

#[track_caller]
fn assert_only_problem(items: &[Value], planted: &Planted) {
    let mut problems: Vec<&Value> = items.iter().filter(|it| it["advice"] != "").collect();
    // runc needs cgroups too.
    problems.retain(|it| planted.check != "cgroups" || it["check"] != "containers");
    // The networks of jobs need cgroups and a loopback interface.
    let breaks_networks = planted.check == "cgroups" || planted.commands.contains("unshare --net");
    problems.retain(|it| !breaks_networks || it["check"] != "job-networks");
    let [problem] = problems[..] else { panic!("{}: {problems:?}", planted.commands) };
    let is_named = problem["check"] == planted.check
        && problem["level"] == planted.level
        && problem["detail"].as_str().unwrap().contains(planted.detail)
        && problem["advice"].as_str().unwrap().contains(planted.advice);
    assert!(is_named, "{}: {problem}", planted.commands);
}

#[test]
fn each_planted_fault_is_named_with_its_remedy_and_the_token_stays_valid() {
    if !can_run_containers() {
        return;
    }
    let world = World::new();
    let site = prepare(&world);
    let good = check(&world, "");
    let not_passed = good.iter().filter(|it| it["level"] != "ok");
    let not_passed: Vec<String> =
        not_passed.map(|it| format!("{} {}", it["check"], it["level"])).collect();
    assert_eq!(not_passed, [r#""nvlink" "skipped""#, r#""imex" "skipped""#], "{good:?}");
    assert_eq!(good.len(), 16, "{good:?}");
    for planted in &FAULTS {
        assert_only_problem(&check(&world, planted.commands), planted);
    }
    assert_eq!(site.list(&["node", "token", "ls"]).len(), 1);
    let token = site.list(&["node", "token", "ls"])[0]["token"].as_str().unwrap().to_owned();
    site.run(&["node", "token", "rm", &token]).success();
    let removed = Planted {
        commands: "",
        check: "controllers",
        level: "bad",
        detail: "token",
        advice: "node add",
    };
    assert_only_problem(&check(&world, ""), &removed);
}

#[test]
fn wrong_clock_is_named() {
    if !can_run_containers() {
        return;
    }
    let Some(world) = World::days_ago(1) else { return };
    let _site = prepare(&world);
    for (commands, level) in [("export FAKETIME=-1439m", "warn"), ("export FAKETIME=-2d", "bad")] {
        let planted = Planted { commands, check: "clock", level, detail: "", advice: "ntp" };
        assert_only_problem(&check(&world, commands), &planted);
    }
}

#[test]
fn doctor_shows_the_findings_of_enrolled_nodes() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let mut node = EmulatedNode::enrol(&site, "b1");
    let dir = world.text("b1");
    let mut beside = world.command(&world.agent, &["check", "--dir", &dir, "--no-gpus"]);
    let beside = CommandResult::from(beside.output().unwrap()).success();
    assert!(beside.contains("ok       controllers      1 of 1 answer"), "{beside}");

    set_cuda_error(&world, "b1", Some(802));
    node.agent.stop();
    node.agent.start();
    await_that("the finding", PATIENCE, || {
        site.list(&["doctor"]).iter().any(|it| {
            it["place"] == "b1"
                && it["check"] == "fabric-manager"
                && it["advice"].as_str().unwrap().contains("nvidia-fabricmanager")
        })
    });
    assert!(site.run(&["node", "show", "b1"]).success().contains("CUDA error 802"));
    await_state(&site, "b1", "unsound");
}
