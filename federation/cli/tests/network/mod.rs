//! The link between sites on realistic networks: gateways, firewalls, name servers and changing
//! addresses. Each case is a script that creates its own network namespaces and runs real processes
//! in them.
//!
//! The cases mostly wait, so several run concurrently, also across tests. They need root, iproute2,
//! nft and python3. Without them, the tests are skipped.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![allow(clippy::print_stderr, reason = "a failed test shows its script's errors")]

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use parking_lot::{Condvar, Mutex};

const FEDERATION: &str = env!("CARGO_BIN_EXE_federation");
const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/network");
/// Maximum number of concurrent scripts: their processes share the machine's cores at start-up.
const AT_A_TIME: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();
/// Probed once, because all tests of a process would give their namespace the same name.
static MISSING: LazyLock<Option<&str>> = LazyLock::new(missing);

/// The prerequisite that this machine lacks, if any.
fn missing() -> Option<&'static str> {
    let works = |program: &str, args: &[&str]| {
        Command::new(program).args(args).output().is_ok_and(|it| it.status.success())
    };
    let namespace = format!("swt-try-{}", std::process::id());
    if !works("ip", &["netns", "add", &namespace]) {
        return Some("needs root and iproute2");
    }
    let has_nft = works("ip", &["netns", "exec", &namespace, "nft", "list", "ruleset"]);
    works("ip", &["netns", "del", &namespace]);
    if !has_nft {
        return Some("needs nft");
    }
    (!works("python3", &["--version"])).then_some("needs python3")
}

fn run(case: &str, arguments: &[&str]) -> String {
    let mut running = RUNNING.lock();
    ENDED.wait_while(&mut running, |count| *count >= AT_A_TIME);
    *running += 1;
    drop(running);
    let programs = Path::new(FEDERATION).parent().unwrap();
    let script = Command::new("bash")
        .arg(format!("{CASES}/{case}.sh"))
        .args(arguments)
        .env("CASES", CASES)
        .env("SPILLWAY_BIN", programs)
        .env_remove("SPILLWAY_CONTEXT")
        .output();
    *RUNNING.lock() -= 1;
    ENDED.notify_one();
    let output = script.unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs cases concurrently, each with its arguments, and compares their output.
#[track_caller]
fn check(cases: &[(&str, &[&str], &str)]) {
    if let Some(missing) = *MISSING {
        federation_harness::skip(missing);
        return;
    }
    let printed: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = cases
            .iter()
            .map(|(case, arguments, _)| scope.spawn(move || run(case, arguments)))
            .collect();
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    });
    for ((case, arguments, expected), printed) in cases.iter().zip(printed) {
        assert_eq!(printed.trim_end(), expected.trim(), "{case} {arguments:?}");
    }
}

const LINKED: &str = "giga: connected, berlin: connected\none: rc=0 ran at giga";

#[test]
fn a_link_needs_names_only_for_new_connections() {
    let away = "giga: connected, berlin: connected
b1 is started again: ready
giga: connected; the job: running, attempt 1";
    let slow = "giga: connected, berlin: connected
giga, of 8 looks: 8 connected
one: rc=0 ran at giga";
    let dead = format!("join by the name: rc=0\n{LINKED}");
    check(&[
        ("names_away", &[], away),
        ("slow_names", &[], slow),
        ("dead_address", &[], &dead),
        ("ipv6_alone", &[], "b1 ready"),
    ]);
}

#[test]
fn one_reachable_side_is_enough() {
    let three = format!("leads: c1\n{LINKED}");
    check(&[
        ("behind_a_gateway", &["berlin"], LINKED),
        ("behind_a_gateway", &["giga"], LINKED),
        ("behind_a_gateway_of_three", &[], &three),
        ("gateway_forgets", &[], "14 lines, no idle timeout"),
    ]);
}

#[test]
fn address_changes_are_followed() {
    let new = "giga: connected, berlin: connected
as giga knows it: 10.2.0.9:7201
as berlin knows it: 10.2.0.9:7201
g1 ready
transfer: rc=0
site ls at 7201: rc=0
site ls at 7202: rc=0";
    let moved = "giga: connected, berlin: connected
as berlin knows it: 10.2.0.2:7202,10.2.0.2:7203
giga: connected, berlin: connected
one: rc=0 ran at giga
its agent knows the new ones
g1 ready";
    let changed = "giga: connected, berlin: connected
as berlin knows it: 10.2.0.2:7211,10.2.0.2:7212,10.2.0.2:7213
as giga knows it: 10.1.0.2:7111,10.1.0.2:7112,10.1.0.2:7113
giga: connected, berlin: connected
long running, attempt 1
home running, attempt 1
g1 ready";
    check(&[
        ("new_address", &[], new),
        ("all_moved", &[], moved),
        ("all_addresses_change", &[], changed),
    ]);
}

#[test]
fn network_errors_name_their_cause() {
    let gone =
        "error[conflict]: cannot listen on 10.1.0.2:7101: no network interface of this machine has the \
         address
  hint: change `listen` in controller.toml";
    let join =
        "error[unreachable]: cannot reach berlin: cannot connect to 10.1.0.2:7101 over UDP: no answ
  hint: let UDP through in both directions; packets of 1,200 bytes must pass; if only one 
rc=7";
    let same =
        "error[unreachable]: cannot reach berlin: its advertised address, 10.0.0.2:7101, is \
                this controller's own
  hint: berlin has to advertise another address: `--advertise HOST:PORT`";
    let one_way = "giga: connected, berlin: connected
site ls: suspected; site show tells why: rc=0
doctor names giga
so does the log
UDP from berlin to giga is closed
run `federation site probe giga` there";
    check(&[
        ("address_gone", &[], gone),
        ("join_without_udp", &[], join),
        ("same_address", &[], same),
        ("one_way", &[], one_way),
    ]);
}

#[test]
fn output_uses_the_bandwidth_of_a_long_path() {
    check(&[("far_output", &[], "giga: connected, berlin: connected\n20000000")]);
}
