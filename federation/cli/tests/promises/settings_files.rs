//! Mistakes in `controller.toml`, `agent.toml`, the file of `init` and a user's `config.toml`.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use crate::promises::harness::cluster::{
    CommandResult, FEDERATION, PATIENCE, SitePlan, World, free_address,
};
use crate::promises::harness::process::{Daemon, await_that};

/// Terms of the libraries that read the files, and advice that is out of proportion to a typing
/// error.
const UNWANTED: [&str; 9] = [
    "unknown field",
    "u64",
    "usize",
    "sequence",
    "invalid digit",
    "socket address",
    "..=",
    "replace this controller",
    "enrol again",
];

/// Replaces the line that has the key of `change`, or appends `change`.
fn edited(text: &str, change: &str) -> String {
    let key = change.split_once(" = ").map_or(change, |(key, _)| key);
    let kept = text.lines().filter(|line| !line.starts_with(&format!("{key} = ")));
    format!("{}\n{change}\n", kept.collect::<Vec<_>>().join("\n"))
}

/// Asserts a refusal that points at the last line of the file.
#[track_caller]
fn assert_explained(result: &CommandResult, file: &str, message: &str) {
    let line = fs::read_to_string(file).unwrap().lines().count();
    assert_eq!(result.code, 2, "{message}: {result:?}");
    assert!(result.err.contains(message), "{message}: {result:?}");
    assert!(result.err.contains(&format!("{file}:{line}:")), "{result:?}");
    assert!(!UNWANTED.iter().any(|word| result.err.contains(word)), "{result:?}");
}

fn found(world: &World) -> String {
    let dir = world.text("c1");
    world.run(&["init", "--site", "berlin", "--listen", &free_address(), "--dir", &dir]).success();
    dir
}

#[test]
fn controller_toml_errors_name_the_line_and_the_key() {
    let world = World::new();
    let dir = found(&world);
    let file = format!("{dir}/controller.toml");
    let good = fs::read_to_string(&file).unwrap();
    let cases = [
        ("[ended-jobs]", "did you mean `ended_jobs`?"),
        ("[ended_jobs]\narchive_max_mib = \"20 GiB\"", "expected a whole number"),
        ("[ended_jobs]\narchive_max_mib = 2", "`ended_jobs.archive_max_mib`: 2 is less than 16"),
        ("[ended_jobs]\nkeep = -1", "`ended_jobs.keep`: expected a whole number"),
        ("[ended_jobs]\nkeep = \"500\"", "remove the quotes"),
        ("[ended_jobs]\nkeep\u{a0}= 5", "U+00A0"),
        ("[raft]\nelection_timeout_millis = 2", "must be from 250 to 5000 ms, not 2 ms"),
        ("[certificates]\nrenew_late_day = 5", "did you mean `renew_late_days`?"),
        ("advertise = [\"10.0.0.1:7101\"]", "`advertise`: expected a text, found a list"),
        ("advertise = \"c1.example.org\"", "`c1.example.org` names no port"),
        ("advertise = “c1:7101”", "write straight quotes"),
        ("listen = \"localhost:7101\"", "is not an IP address with a port"),
        ("metrics = \":7180\"", "`metrics`: `:7180` is not an IP address with a port"),
    ];
    for (change, message) in cases {
        fs::write(&file, edited(&good, change)).unwrap();
        assert_explained(&world.run(&["serve", "--dir", &dir, "--check"]), &file, message);
        assert_explained(&world.run(&["serve", "--dir", &dir]), &file, message);
    }
}

#[test]
fn the_election_timeout_comes_from_the_flag_or_else_from_the_file() {
    let world = World::new();
    let dir = found(&world);
    let file = format!("{dir}/controller.toml");
    let good = fs::read_to_string(&file).unwrap();
    fs::write(&file, edited(&good, "[raft]\nelection_timeout_millis = 1500")).unwrap();
    let serve = ["-u", "SPILLWAY_ELECTION_TIMEOUT", FEDERATION, "serve", "--dir", &dir];
    let mut controller = Daemon::new("controller", "env".as_ref(), &serve, &world.config());
    for (flags, millis) in [(&[][..], 1500), (&["--election-timeout=2s"], 2000)] {
        controller.start_with(flags);
        let logged = format!("election_timeout_millis={millis}");
        await_that(&logged, PATIENCE, || controller.log_text().contains(&logged));
        controller.stop();
    }
    let refusal = world.run(&["serve", "--dir", &dir, "--election-timeout=1m"]);
    assert!(refusal.code == 2 && refusal.err.contains("from 250 to 5000 ms"), "{refusal:?}");
}

#[test]
fn init_file_errors_name_the_line_and_the_key() {
    let world = World::new();
    let file = world.text("site.toml");
    let good = format!("site = 'berlin'\nlisten = '127.0.0.1:9'\ndir = '{}'", world.text("c1"));
    let cases = [
        ("dir = '~/site'", "`dir`: `~` is not expanded"),
        ("dir = '$HOME/site'", "`$HOME` is not expanded"),
        ("dir = '/srv/${SITE}/controller'", "`${SITE}` is not expanded"),
        ("dir = '%h/site'", "`%h` is not expanded"),
        ("advertise = '$(hostname):7101'", "`$(hostname)` is not expanded"),
        ("advertise = '10.1.0.2'", "names no port"),
        ("advertise = ['a:1', 'b:1']", "expected a text, found a list"),
        ("listen = 7101", "is not an IP address with a port"),
        ("metrics = false", "`metrics`: expected a text, found `false`"),
        ("no_context = 'yes'", "expected true or false"),
        ("node_leese = '5m'", "did you mean `node_lease`?"),
        ("heard_percent_min = 150", "150 is not between 0 and 100"),
        ("lend = ['all=8', 'b200']", "`lend[1]`: write it as"),
        ("[terms]", "this file has no tables"),
    ];
    for (change, message) in cases {
        fs::write(&file, edited(&good, change)).unwrap();
        let mut init = world.command(Path::new(FEDERATION), &["init", "--file", &file]);
        let result = init.current_dir(world.path("")).output().unwrap().into();
        assert_explained(&result, &file, message);
    }
    let mut init = world.command(Path::new(FEDERATION), &["init", "--file", &file, "--dir=~/site"]);
    fs::write(&file, &good).unwrap();
    let result: CommandResult = init.current_dir(world.path("")).output().unwrap().into();
    assert!(result.code == 2 && result.err.contains("--dir: the `~` in `~/site`"), "{result:?}");
    world.run(&["init", "--file", &file, "--check"]).success();
    assert_eq!(fs::read_dir(world.path("")).unwrap().count(), 1, "only the file exists");
}

#[test]
fn agent_toml_errors_name_the_line_and_the_key() {
    let world = World::new();
    let file = world.text("agent.toml");
    let good = format!("dir = '{}'", world.text("agent"));
    let check = ["run", "--config", &file, "--check"];
    let cases = [
        ("dir = '~/agent'", "`~` is not expanded"),
        ("token_file = '~ada/token'", "`~ada` is not expanded"),
        ("address = '$HOSTNAME'", "`$HOSTNAME` is not expanded"),
        ("address = 'n1:29500'", "without a port"),
        ("address = '0.0.0.0'", "is not the address of a single machine"),
        ("attributes = ['os=debian']", "did you mean `attribute`?"),
        ("data_dir = '/srv/agent'", "did you mean `dir`?"),
        ("burn_in_seconds = '2m'", "expected a whole number, zero or more, found `2m`"),
        ("burn_in_seconds = 7200", "7200 is not between 0 and 3600"),
        ("idle_after_seconds = -1", "expected a whole number"),
        ("topology = {rack = 'r07'}", "expected a text, found a table"),
        ("soak-minutes = 1\nsoak_minutes = 2", "is set twice"),
        ("token = 'hunter2'", "did you mean `token_file`?"),
    ];
    for (change, message) in cases {
        fs::write(&file, edited(&good, change)).unwrap();
        let result = world.run_agent(&check);
        assert_explained(&result, &file, message);
        assert!(!result.err.contains("hunter2"), "{result:?}");
    }
    let log = world.text("agent.log");
    fs::write(&file, format!("{good}\nreset_command = false\nlog_file = '{log}'")).unwrap();
    world.run_agent(&check).success();
    assert!(!Path::new(&log).exists());

    let stored = world.text("agent/agent.toml");
    fs::create_dir(world.path("agent")).unwrap();
    let enrolled = "site = 'berlin'\nnode = 'n1'\ncontrollers = ['c1:7101']\naddress = 'n1'";
    for (change, message) in [
        ("controllers = ['c1']", "`c1` names no port"),
        ("declare = ['b200']", "`declare[0]`: `b200` is not CLASS:COUNT"),
        ("topologie = 'rack=r1'", "did you mean `topology`?"),
    ] {
        fs::write(&stored, edited(enrolled, change)).unwrap();
        assert_explained(&world.run_agent(&check), &stored, message);
    }
}

#[test]
fn config_toml_errors_name_the_line_and_the_key() {
    let world = World::new();
    found(&world);
    let file = world.text("config.toml");
    let good = fs::read_to_string(&file).unwrap();
    for (change, message) in [
        ("credentials = '~/keys'", "`contexts.berlin.credentials`: `~` is not expanded"),
        ("servers = ['c1.example.org']", "names no port"),
        ("servers = 'c1:7101'", "expected a list"),
        ("server = ['c1:7101']", "did you mean `servers`?"),
    ] {
        fs::write(&file, edited(&good, change)).unwrap();
        assert_explained(&world.run(&["job", "ls"]), &file, message);
    }
}

#[test]
fn unusable_addresses_are_refused_by_every_command() {
    let world = World::new();
    found(&world);
    let dir = world.text("new");
    let cases = [
        ("10.1.0.2", "names no port"),
        ("c1:7101,c1.outside", "`c1.outside` names no port"),
        ("fd00::1", "names no port"),
        ("[fd00::1]", "names no port"),
        ("c1:0", "is not a number from 1 to 65535"),
        ("c1:71010", "is not a number from 1 to 65535"),
        ("0.0.0.0:7101", "is not the address of a single machine"),
        ("[::]:7101", "is not the address of a single machine"),
        ("https://c1:7101", "is a URL"),
        ("10.1.0.256:7101", "is not a host name"),
        (":7101", "is not a host name"),
    ];
    let commands: [&[&str]; 4] = [
        &["init", "--site", "giga"],
        &["controller", "add"],
        &["controller", "replace", "c1"],
        &["restore", "absent.backup", "--authority", "absent"],
    ];
    for (address, message) in cases {
        let place = ["--listen", "127.0.0.1:9", "--advertise", address, "--dir", &dir];
        let mut lines: Vec<Vec<&str>> = commands.iter().map(|it| [*it, &place].concat()).collect();
        lines.push(vec!["context", "set", "--server", address]);
        for line in lines {
            let result = world.run(&line);
            result.refused(2, "invalid-argument");
            assert!(result.err.contains(message), "{line:?}: {result:?}");
        }
    }
    assert!(!Path::new(&dir).exists());
    let usable = "10.0.0.1:7101, c1.example.org:7101,[fd00::1]:7101,fd00::1:7101";
    let place = ["--listen", "0.0.0.0:7101", "--advertise", usable, "--dir", &dir];
    world.run(&[&["init", "--site", "giga", "--check"], &place[..]].concat()).success();
}

#[test]
fn serve_check_validates_a_running_controller() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let controller = &site.controllers[0];
    let log = world.text("check.log");
    let check = ["serve", "--dir", &controller.dir, "--check", "--log-file", &log];
    let summary = format!("controller c1 of berlin at {}\n", controller.address);
    assert_eq!(world.run(&check).success(), summary);

    let file = format!("{}/controller.toml", controller.dir);
    let good = fs::read_to_string(&file).unwrap();
    let reached_at = format!("{}/reached-at", controller.dir);
    let before = fs::read(&reached_at).unwrap();
    let other = UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    for (change, message) in [
        (format!("listen = '{taken}'"), "another process uses the port"),
        ("id = 2".to_owned(), "undo any change to `site` and `id`"),
        (format!("advertise = '{},outside'", controller.address), "`outside` names no port"),
    ] {
        fs::write(&file, edited(&good, &change)).unwrap();
        let result = world.run(&check);
        assert!(result.code != 0 && result.err.contains(message), "{change}: {result:?}");
    }
    let moved = free_address();
    fs::write(&file, edited(&good, &format!("listen = '{moved}'"))).unwrap();
    assert_eq!(world.run(&check).success(), format!("controller c1 of berlin at {moved}\n"));
    assert_eq!(fs::read(&reached_at).unwrap(), before);
    assert!(!Path::new(&log).exists());
    assert_eq!(site.leader(), Some(0));
}

#[test]
fn check_refuses_a_taken_metrics_port_of_the_store() {
    let world = World::new();
    let dir = world.text("c1");
    let metrics = free_address();
    let store = format!("--store-listen={}", free_address());
    let listen = format!("--listen={}", free_address());
    let init = ["init", "--site=berlin", &listen, &store, "--metrics", &metrics, "--dir", &dir];
    world.run(&init).success();
    let file = format!("{dir}/controller.toml");
    let good = fs::read_to_string(&file).unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    for taken in [metrics, other.local_addr().unwrap().to_string()] {
        fs::write(&file, edited(&good, &format!("store_metrics = '{taken}'"))).unwrap();
        let result = world.run(&["serve", "--dir", &dir, "--check"]);
        assert!(result.code != 0 && result.err.contains("`store_metrics`"), "{result:?}");
    }
}

#[test]
fn an_empty_list_removes_the_attributes_of_an_earlier_start() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let stored = world.path("b1/agent.toml");
    let agent: &mut Daemon = &mut site.agents[0];
    for (list, expected) in [("['os=debian']", true), ("[\n# 'os=debian',\n]", false)] {
        agent.stop();
        agent.start_with(&["--config", &world.file(&format!("attribute = {list}\n"))]);
        await_that("the agent stores its attributes", PATIENCE, || {
            fs::read_to_string(&stored).unwrap().contains("os=debian") == expected
        });
    }
}
