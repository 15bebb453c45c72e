//! Runs the manual's commands as written, and checks its links.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const BINARY: &str = env!("CARGO_BIN_EXE_federation");

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The blocks of a page that are marked `sh`, one after the other.
fn commands(page: &str) -> String {
    let mut blocks = page.split("```sh\n").skip(1);
    blocks.by_ref().filter_map(|rest| rest.split("```").next()).collect()
}

fn read_page(page: &str) -> String {
    fs::read_to_string(root().join("specs/manual").join(page)).unwrap()
}

fn run(page: &str) {
    run_script(page, &commands(&read_page(page)));
}

/// Runs a page's commands in one shell, with addresses and a directory that are private to this
/// test. Returns their stdout and stderr.
fn run_script(page: &str, script: &str) -> String {
    let agent = Path::new(BINARY).with_file_name("gpu-agent");
    if !agent.exists() {
        let mut build = Command::new(env!("CARGO"));
        let built = build.args(["build", "--locked", "-p", "gpu-agent-daemon"]).current_dir(root());
        assert!(built.status().unwrap().success());
    }
    let place = tempfile::tempdir().unwrap();
    let own = std::process::id();
    let address = format!("127.{}.{}.{}:", 20 + own % 200, own / 200 % 250, 1 + page.len() % 250);
    let script = script
        .replace("$PWD/target/debug", Path::new(BINARY).parent().unwrap().to_str().unwrap())
        .replace("/tmp/spillway", place.path().join("s").to_str().unwrap())
        .replace("127.0.0.1:", &address);
    assert!(script.len() > 200, "{page} has no commands");
    fs::create_dir(place.path().join("s")).unwrap();
    let strict =
        format!("set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n{script}");
    let output = Command::new("bash")
        .arg("-c")
        .arg(&strict)
        .env("SPILLWAY_ELECTION_TIMEOUT", crate::ELECTION_TIMEOUT)
        .current_dir(root())
        .output()
        .unwrap();
    let streams =
        [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(output.status.success(), "{page}: {}\n{}\n{}", output.status, streams[0], streams[1]);
    streams.concat()
}

#[test]
fn readme_job_prints_the_output_in_the_readme() {
    let readme = fs::read_to_string(root().join("README.md")).unwrap();
    let block = readme.split("```console\n").nth(1).unwrap().split("```").next().unwrap();
    let typed: Vec<&str> = block.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    let (dev, job) = typed.split_first().unwrap();
    let script = format!(
        "export SPILLWAY_CONFIG=/tmp/spillway/config.toml\n\
         {dev} --dir /tmp/spillway/dev 2>/tmp/spillway/dev.log &\n\
         trap 'kill $!; wait' EXIT\n\
         until grep -q 'ready;' /tmp/spillway/dev.log; do kill -0 $!; sleep 0.1; done\n\
         mkdir /tmp/spillway/first; cd /tmp/spillway/first\n{}",
        job.join("\n")
    );
    let output = run_script("README.md", &format!("PATH=$PWD/target/debug:$PATH\n{script}"));
    for shown in block.lines().filter(|line| !line.starts_with("$ ")) {
        assert!(output.lines().any(|line| line == shown), "`{shown}` is not in:\n{output}");
    }
}

#[test]
fn the_tutorial_spills_and_recalls_a_job() {
    run("start.md");
}

#[test]
fn users_are_added_by_hand() {
    run("operate/users.md");
}

#[test]
fn emulated_gpus_are_burnt_in_by_hand() {
    run("operate/gpus.md");
}

#[test]
fn sites_are_planned_by_hand() {
    run("operate/planning.md");
}

fn pages(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            pages(&path, found);
        } else if path.extension().is_some_and(|end| end == "md") {
            found.push(path);
        }
    }
}

#[test]
fn the_curl_examples_of_the_api_work() {
    run("use/api.md");
}

#[test]
fn links_resolve() {
    let mut found = vec![root().join("README.md")];
    pages(&root().join("specs"), &mut found);
    assert!(found.len() > 40);
    let mut broken = Vec::new();
    for page in found {
        let text = fs::read_to_string(&page).unwrap();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|it| !it.contains("://")) {
            let (file, place) = target.split_once('#').unwrap_or((target, ""));
            let path = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_place = || {
                let text = fs::read_to_string(&path).unwrap_or_default();
                place.is_empty() || text.lines().any(|line| is_heading(line, place))
            };
            if !path.exists() || !has_place() {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

/// True if the line is a heading with that anchor.
fn is_heading(line: &str, place: &str) -> bool {
    let Some(text) = line.strip_prefix('#') else { return false };
    let slug = text.trim_start_matches('#').trim().to_lowercase();
    let slug = slug.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    slug.collect::<String>().replace(' ', "-") == place
}
