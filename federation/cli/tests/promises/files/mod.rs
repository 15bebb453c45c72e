//! A job's files travel with it: uploads, results, checkpoints and stores.

mod access;
mod built_in_store;
mod checkpoints;
mod copies;
mod guest_inputs;
pub(crate) mod logs;
mod moves;
mod outputs;
mod pipelines;
mod restarts;
mod restores;
mod results;
mod shards;
mod stores;
mod transfer_memory;
mod work_folder;

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::promises::harness::cluster::{FEDERATION, PATIENCE, Site, World, free_address};
use crate::promises::harness::process::{Daemon, await_that, send_all};

/// If not, records that the test's isolated jobs are skipped.
fn can_isolate() -> bool {
    let probe = Command::new("unshare").args(["--mount", "true"]).output();
    let can = probe.is_ok_and(|it| it.status.success());
    if !can {
        federation_harness::skip("ran without isolation, which needs root");
    }
    can
}

/// Starts a store, and waits until its site lists it as up.
pub(crate) fn start_store(site: &Site<'_>, name: &str, max: &str) -> Daemon {
    let world = site.world;
    let dir = world.text(name);
    let listen = free_address();
    let args = ["--context", site.name(), "store", "serve", "--dir", &dir, "--max", max];
    let args = [&args[..], &["--name", name, "--listen", &listen]].concat();
    let mut store = Daemon::new(name, Path::new(FEDERATION), &args, &world.config());
    store.start();
    await_store(site, name);
    store
}

fn await_store(site: &Site<'_>, name: &str) {
    await_that(&format!("{name} is up"), PATIENCE, || {
        site.list(&["store", "ls"]).iter().any(|it| it["name"] == name && it["state"] == "up")
    });
}

/// Writes a job file. `fields` are further entries of `spec`, in YAML's flow style.
pub(crate) fn job_file(world: &World, name: &str, script: &str, fields: &str) -> String {
    let command = serde_json::to_string(script).unwrap();
    world.file(&format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: {name}}}\n\
         spec: {{run: {{command: {command}}}, {fields}}}\n"
    ))
}

#[track_caller]
fn submit(site: &Site<'_>, name: &str, script: &str, fields: &str) -> String {
    let file = job_file(site.world, name, script, fields);
    site.run_with_retries(&["job", "run", "-o", "name", &file]).trim().to_owned()
}

/// Creates a folder in the world, with files and their content.
pub(crate) fn folder_with(world: &World, name: &str, files: &[[&str; 2]]) -> PathBuf {
    let root = world.path(name);
    for [path, content] in files {
        fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
        fs::write(root.join(path), content).unwrap();
    }
    root
}

/// Writes `mib` MiB that neither compress nor share a block with another file.
pub(crate) fn write_random(path: &Path, mib: u64) {
    let mut random = fs::File::open("/dev/urandom").unwrap().take(mib << 20);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    io::copy(&mut random, &mut fs::File::create(path).unwrap()).unwrap();
}

/// Copies one file of a job, and returns its content.
#[track_caller]
fn fetch(site: &Site<'_>, source: &str) -> String {
    let destination = site.world.file("");
    site.run_with_retries(&["job", "cp", source, &destination]);
    fs::read_to_string(destination).unwrap()
}

#[track_caller]
fn await_log(site: &Site<'_>, job: &str, text: &str) {
    await_that(&format!("{job} prints {text:?}"), PATIENCE, || {
        site.run(&["job", "logs", job]).out.contains(text)
    });
}

#[track_caller]
fn await_output(site: &Site<'_>, args: &[&str], text: &str) {
    await_that(&format!("{args:?} prints {text:?}"), PATIENCE, || {
        site.run(args).out.contains(text)
    });
}

/// Stops or continues the controllers of a site and a store, which cuts their links.
fn signal_site(site: &Site<'_>, store: &Daemon, signal: Signal) {
    let controllers = site.controllers.iter().map(|it| it.daemon.pid());
    send_all(&controllers.chain([store.pid()]).collect::<Vec<_>>(), signal);
}

/// True if a file below the directory contains the text.
fn contains(directory: &Path, text: &str) -> bool {
    fs::read_dir(directory).into_iter().flatten().flatten().any(|entry| {
        let bytes = fs::read(entry.path()).unwrap_or_default();
        bytes.windows(text.len()).any(|it| it == text.as_bytes()) || contains(&entry.path(), text)
    })
}
