//! Runs the examples of the help in one shell, against the sites of `federation dev`.

use std::fs;
use std::path::Path;

use crate::promises::harness::cluster::{CommandResult, FEDERATION, World, free_address};

const EXAMPLES: &str = include_str!("../../src/help/examples.txt");

const FILES: [(&str, &str); 5] = [
    (
        "train.py",
        "import os\nos.makedirs('results', exist_ok=True)\nopen('results/model', 'w').write('1')\n",
    ),
    ("train.sh", "#!/bin/sh\necho \"$@\"\n"),
    (
        "job.yaml",
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: server}\nspec: {run: {command: [sleep, '600']}}\n",
    ),
    ("corpus/text", "words"),
    ("hf.token", "hf-example"),
];

/// The commands that keep running, each with a text that it prints once it is ready.
const SERVERS: [(&str, &str); 3] = [("dev", "ready;"), ("web", "http://"), ("serve", "")];

const PRELUDE: &str = r#"set -euxo pipefail
trap 'kill $(jobs -p); wait' EXIT
await_text() { for _ in $(seq 600); do grep -q "$1" "$2" && return; sleep 0.1; done; cat "$2"; false; }
"#;

#[test]
fn every_example_of_the_help_works() {
    let world = World::new();
    let folder = world.path("project");
    fs::create_dir_all(folder.join("corpus")).unwrap();
    for (name, text) in FILES {
        fs::write(folder.join(name), text).unwrap();
    }
    let programs = Path::new(FEDERATION).parent().unwrap().display();
    let mut script = format!("PATH={programs}:$PATH\n{PRELUDE}");
    for (command, text) in EXAMPLES.split("== ").filter_map(|it| it.trim_end().split_once('\n')) {
        let words = Vec::from_iter(command.split(' ').chain(["--help"]));
        let help = world.run(&words).success();
        assert!(text.lines().all(|line| help.contains(line)), "{help}");
        script += &match SERVERS.iter().find(|(name, _)| *name == command) {
            Some((name, "")) => format!("{text} >../{name}.log 2>&1 &\n"),
            Some((name, ready)) => {
                format!("{text} >../{name}.log 2>&1 &\nawait_text '{ready}' ../{name}.log\n")
            }
            None => format!("{text}\n"),
        };
    }
    let script = script
        .replace("dev --peer", &format!("dev --peer --dir {}", world.text("dev")))
        .replace("/var/lib/spillway", &world.text("berlin"))
        .replace("10.0.0.1:7101", &free_address())
        .replace("127.0.0.1:8080", "127.0.0.1:0")
        .replace("dgx01", "dev-node")
        .replace("paris", "dev-peer");
    let mut shell = world.command(Path::new("bash"), &["-c", &script]);
    let output = CommandResult::from(shell.current_dir(&folder).output().unwrap()).success();
    assert!(output.contains("--lr 0.1"), "{output}");
    assert!(folder.join("results/model").exists() && folder.join("out/model").exists());
}
