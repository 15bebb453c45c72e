//! Faults on a site that `chaos` did not start. The test runs in namespaces, which need root or a
//! user namespace, and skips itself otherwise.

use std::path::Path;
use std::process::Command;

/// One controller and one node on a private loopback. `$1` is the folder of the programs.
const SITE: &str = r#"
set -e
export PATH="$1:$PATH" SPILLWAY_CONFIG="$2/config.toml" XDG_STATE_HOME="$2"
cd "$2"
ip link set lo up
# Without root, some files are unreadable.
cp -RP /etc etc 2>/dev/null || true
mkdir -p etc/spillway
mount --bind etc /etc
mount -t tmpfs none /run
federation init --site berlin --trust declared --run-as agent --node-lease 20s --suspect-node-after 2s --listen 127.0.0.1:7101 \
    --metrics 127.0.0.1:7180 --dir controller
federation serve --dir controller >controller.log 2>&1 &
until federation --timeout 5s node add n1 >token; do sleep 0.2; done
gpu-agent run --dir agent --token-file token --declare b200:2 --address 127.0.0.1 >agent.log 2>&1 &
until federation node ls | grep -q ' ready '; do sleep 0.2; done
chaos run day.yaml --on live --via env --yes && exit 90
echo 'allow = true' >/etc/spillway/chaos.toml
chaos run day.yaml --on live --via env --dry-run
[ ! -e /run/spillway-chaos ] || exit 91
code=0
chaos run day.yaml --on live --via env --yes || code=$?
[ -z "$(ls /run/spillway-chaos/*.json 2>/dev/null)" ] || exit 92
exit $code
"#;

const DAY: &str = "
about: The agent hangs for a moment.
sites: {berlin: {controllers: 1, nodes: 1, gpus: 2}}
terms: {nodeLease: 20s}
load: [{site: berlin, jobs: 2, gpus: 1, runs: 5s}]
faults: [{at: 2s, for: 2s, pause: berlin/node}]
within: {undisturbed: true}
heals: 120s
";

/// Makes the caller root in its new namespaces.
fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command
}

#[test]
fn a_live_site_is_hit_only_if_it_allows_that_and_is_free_afterwards() {
    let programs = Path::new(env!("CARGO_BIN_EXE_chaos")).parent().unwrap();
    let probe = unshare().args(["--mount", "--net", "ip", "-V"]).output();
    if !probe.is_ok_and(|it| it.status.success()) || !programs.join("federation").exists() {
        federation_harness::skip("needs root or user namespaces, iproute2, and all programs");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("day.yaml"), DAY).unwrap();
    let mut run = unshare();
    run.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child=KILL"]);
    run.args(["--propagation", "private", "/bin/sh", "-c", SITE, "sh"]).arg(programs);
    let output = run.arg(dir.path()).output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{out}\n{err}");
    assert!(err.contains("write `allow = true` into /etc/spillway/chaos.toml"), "{err}");
    assert!(out.contains("pause berlin/node") && out.contains("day: HELD"), "{out}");
}
