//! No operation of a directory follows a link, or leaves it by a path.

use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;

use rustix::fs::{CWD, Mode};

use crate::support::{Sandbox, link};

#[test]
fn link_in_place_of_a_parent_is_not_followed() {
    let sandbox = Sandbox::new();
    sandbox.link("absolute", sandbox.outside());
    sandbox.link("deep/relative", "../../outside");
    sandbox.write("real/secret", "inside");
    sandbox.link("inside", "real");
    let directory = sandbox.directory();
    for parent in ["absolute", "deep/relative", "inside"] {
        assert!(directory.create_directory(parent.as_bytes(), 0o755).is_err(), "{parent}");
        for path in [format!("{parent}/secret"), format!("{parent}/new")] {
            assert!(directory.open_file(path.as_bytes()).is_err(), "{path}");
            assert!(directory.create_file(path.as_bytes(), 0o644).is_err(), "{path}");
            assert!(directory.create_directory(path.as_bytes(), 0o755).is_err(), "{path}");
            assert!(directory.create_link(&link(&path, "a")).is_err(), "{path}");
        }
    }
    sandbox.assert_outside_is_untouched();
}

#[test]
fn link_in_place_of_a_file_is_replaced_and_not_followed() {
    let sandbox = Sandbox::new();
    sandbox.link("symbolic", sandbox.secret());
    sandbox.link("dangling", sandbox.outside().join("new"));
    fs::hard_link(sandbox.secret(), sandbox.path("hard")).unwrap();
    let directory = sandbox.directory();
    assert!(directory.open_file(b"symbolic").is_err());
    for name in ["symbolic", "dangling", "hard"] {
        directory.create_file(name.as_bytes(), 0o644).unwrap().write_all(b"new").unwrap();
        assert!(!sandbox.path(name).is_symlink(), "{name}");
        assert_eq!(sandbox.read(name), b"new");
    }
    sandbox.assert_outside_is_untouched();
}

#[test]
fn link_to_a_directory_is_replaced_by_another_link() {
    let sandbox = Sandbox::new();
    sandbox.link("a", sandbox.outside());
    sandbox.directory().create_link(&link("a", "b")).unwrap();
    assert_eq!(fs::read_link(sandbox.path("a")).unwrap().as_os_str(), "b");
    sandbox.assert_outside_is_untouched();
}

#[test]
fn path_that_leaves_the_directory_is_refused() {
    let sandbox = Sandbox::new();
    let directory = sandbox.directory();
    let absolute = sandbox.secret();
    for path in [absolute.as_os_str().as_bytes(), b"../outside/secret", b"../new", b".."] {
        let text = str::from_utf8(path).unwrap();
        assert!(directory.open_file(path).is_err(), "{text}");
        assert!(directory.create_file(path, 0o644).is_err(), "{text}");
        assert!(directory.create_directory(path, 0o755).is_err(), "{text}");
        assert!(directory.create_link(&link(text, "a")).is_err(), "{text}");
    }
    sandbox.assert_outside_is_untouched();
}

#[test]
fn named_pipe_is_refused_without_blocking() {
    let sandbox = Sandbox::new();
    rustix::fs::mkfifoat(CWD, sandbox.path("pipe"), Mode::RWXU).unwrap();
    let error = sandbox.directory().open_file(b"pipe").unwrap_err();
    assert_eq!(error.to_string(), "not a regular file");
}

#[test]
fn only_permission_bits_are_set() {
    let sandbox = Sandbox::new();
    sandbox.directory().create_file(b"file", 0o6777).unwrap();
    sandbox.directory().create_directory(b"directory", 0o3055).unwrap();
    for (name, mode) in [("file", 0o777), ("directory", 0o755)] {
        let permissions = fs::metadata(sandbox.path(name)).unwrap().permissions();
        assert_eq!(permissions.mode() & 0o7777, mode, "{name}");
    }
}
