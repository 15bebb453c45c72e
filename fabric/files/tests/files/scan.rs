//! The entries that a scan lists, and those that it reports.

use std::fs;
use std::os::unix::net::UnixListener;

use fabric_files::scan::{Scan, SkipReason};
use rustix::fs::{CWD, Mode};

use crate::support::{Sandbox, line};

fn listed(scan: &Scan) -> Vec<String> {
    scan.entries.iter().map(|scanned| line(&scanned.entry)).collect()
}

fn reported(scan: &Scan) -> Vec<String> {
    let mut reports: Vec<String> = scan.skipped.iter().map(ToString::to_string).collect();
    reports.sort();
    reports
}

#[test]
fn links_inside_stay_links() {
    let sandbox = Sandbox::new();
    sandbox.write("a/file", "");
    sandbox.link("a/up", "..");
    sandbox.link("dangling", "a/missing");
    sandbox.link("loop", "loop");
    sandbox.link("short", "./a/file");
    let scan = sandbox.scan();
    let links = ["a/up -> ..", "dangling -> a/missing", "loop -> loop", "short -> ./a/file"];
    assert_eq!(listed(&scan), [&["a/", "a/file"][..], &links].concat());
    assert_eq!(scan.skipped, []);
}

#[test]
fn absolute_and_indirect_links_inside_become_relative() {
    let sandbox = Sandbox::new();
    sandbox.link("a/absolute", sandbox.path("b/file"));
    sandbox.link("a/root", sandbox.path(""));
    sandbox.link("detour", "a/../b");
    sandbox.link("return", "../folder/b");
    let expected = ["a/", "a/absolute -> ../b/file", "a/root -> ..", "detour -> b", "return -> b"];
    assert_eq!(listed(&sandbox.scan()), expected);
}

#[test]
fn link_through_another_link_keeps_its_destination() {
    let sandbox = Sandbox::new();
    sandbox.write("runs/3/model", "");
    sandbox.write("runs/config", "right");
    sandbox.link("latest", "runs/3");
    sandbox.link("settings", "latest/../config");
    assert_eq!(sandbox.read("settings"), b"right");
    assert_eq!(listed(&sandbox.scan()).last().unwrap(), "settings -> runs/config");
}

#[test]
fn links_that_lead_outside_are_reported() {
    let sandbox = Sandbox::new();
    sandbox.link("absolute", sandbox.secret());
    sandbox.link("here", ".");
    sandbox.link("indirect", "here/../outside");
    sandbox.link("relative", "../outside");
    sandbox.link("sibling", "../folder2");
    let scan = sandbox.scan();
    assert_eq!(listed(&scan), ["here -> ."]);
    let reports = reported(&scan);
    assert_eq!(reports.len(), 4);
    assert_eq!(reports[2], "`relative` is a symbolic link that leads outside, to `../outside`");
    assert!(scan.skipped.iter().all(|it| matches!(it.reason, SkipReason::LeadsOutside(_))));
}

#[test]
fn link_through_a_cycle_is_reported() {
    let sandbox = Sandbox::new();
    sandbox.link("a", "a/../b");
    assert_eq!(sandbox.scan().skipped.len(), 1);
}

#[test]
fn special_files_are_reported() {
    let sandbox = Sandbox::new();
    rustix::fs::mkfifoat(CWD, sandbox.path("pipe"), Mode::RWXU).unwrap();
    let _socket = UnixListener::bind(sandbox.path("socket")).unwrap();
    let scan = sandbox.scan();
    assert!(scan.entries.is_empty());
    let expected = ["pipe", "socket"].map(|it| format!("`{it}` is a socket, a pipe or a device"));
    assert_eq!(reported(&scan), expected);
}

#[test]
fn roots_are_listed_with_their_parents_and_nothing_else() {
    let sandbox = Sandbox::new();
    for path in ["a/b/file", "a/b.txt", "a/other", "other"] {
        sandbox.write(path, "");
    }
    fs::create_dir(sandbox.path("a/b/empty")).unwrap();
    sandbox.link("a/b/near", "../b.txt");
    sandbox.link("a/b/far", "../other");
    let scan = Scan::of_roots(&sandbox.directory(), &["a/b".into(), "a/b.txt".into()]).unwrap();
    let expected = ["a/", "a/b/", "a/b.txt", "a/b/empty/", "a/b/file", "a/b/near -> ../b.txt"];
    assert_eq!(listed(&scan), expected);
    assert_eq!(reported(&scan), ["`a/b/far` is a symbolic link that leads outside, to `../other`"]);
}

#[test]
fn root_that_is_missing_or_behind_a_link_is_reported() {
    let sandbox = Sandbox::new();
    sandbox.link("out", sandbox.outside());
    let roots = ["missing", "out", "out/secret"].map(String::from);
    let scan = Scan::of_roots(&sandbox.directory(), &roots).unwrap();
    assert!(scan.entries.is_empty());
    let expected = [
        "`missing` does not exist",
        "cannot read `out/secret`: `out` is a symbolic link",
        "cannot read `out`: `out` is a symbolic link",
    ];
    assert_eq!(reported(&scan), expected);
}
