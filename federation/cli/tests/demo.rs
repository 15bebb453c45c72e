//! The demo end to end: two sites of real processes, spilled jobs, and logs read through the home.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_federation");

/// The demo starts the agent from the command's directory, on the emulator. Testing the workspace
/// builds both executables; testing only this crate does not.
fn have_agent() {
    if Path::new(BINARY).with_file_name("gpu-agent").exists() {
        return;
    }
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--locked", "-p", "gpu-agent-daemon"]);
    let built = build.current_dir(env!("CARGO_MANIFEST_DIR")).status().unwrap();
    assert!(built.success());
}

#[test]
fn a_missing_agent_is_reported_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let alone = dir.path().join("federation");
    fs::copy(BINARY, &alone).unwrap();
    let place = dir.path().join("place");
    let output = Command::new(&alone).arg("demo").arg("--dir").arg(&place).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    assert!(stderr.contains("gpu-agent does not exist"), "{stderr}");
    assert!(stderr.contains("cargo install"), "{stderr}");
    assert!(!place.exists());
}

#[test]
fn jobs_spill_to_another_site_and_come_home() {
    have_agent();
    let output = Command::new(BINARY)
        .args(["demo", "-o", "json"])
        .env("SPILLWAY_ELECTION_TIMEOUT", crate::ELECTION_TIMEOUT)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stdout = String::from_utf8_lossy(&output.stdout);
    let document: Value =
        serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{error}: {stdout}\n{stderr}"));
    assert_eq!(
        (&document["ok"], output.status.code()),
        (&true.into(), Some(0)),
        "{stdout}\n{stderr}"
    );
    assert!(document["spilled"].as_u64().unwrap() >= 4, "{stdout}");
    let gpus = &document["gpus"];
    assert_eq!(gpus["proven"], 9, "{stdout}");
    let out = gpus["out_of_service"].as_array().unwrap();
    assert_eq!(out.len(), 1, "{stdout}");
    let sick = [&out[0]["node"], &out[0]["index"], &out[0]["state"]];
    assert_eq!(sick, [&Value::from("g03"), &1.into(), &"quarantined".into()], "{stdout}");
    let jobs = document["jobs"].as_array().unwrap();
    assert!(jobs.len() >= 12, "{stdout}");
    let away = jobs.iter().filter(|job| job["host"] != job["home"]);
    assert!(
        away.clone().all(|job| job["exit_code"] == 0 && job["state"] == "finished"),
        "{stdout}"
    );
    let training = jobs.iter().find(|job| job["id"] == document["training"]["id"]).unwrap();
    assert!(training["epoch"] == 2 && training["host"] == "berlin", "{stdout}");
    assert!(document["training"]["steps_during_cut"].as_u64().unwrap() > 0, "{stdout}");
    for command in ["gpu ls", "join", "job run", "site ls", "loan recall", "job cp"] {
        let is_shown = stderr.lines().any(|line| line.contains("$ ") && line.contains(command));
        assert!(is_shown, "{command}: {stderr}");
    }
    assert_eq!(Some(away.count()), document["spilled"].as_u64().map(|n| n.try_into().unwrap()));
}

#[test]
fn bench_of_hollow_nodes_names_the_open_files_that_it_needs() {
    let script = "ulimit -n 300 && exec \"$0\" bench --nodes 8";
    let output = Command::new("sh").args(["-c", script, BINARY]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("need 768 open files, and the limit is 300"), "{stderr}");
}
