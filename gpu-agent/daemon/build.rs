//! Sets `OUT_DIR` for the programs of this package, from which `src/emulator.rs` finds the
//! emulator's library, and the search path that `kubernetes/install.rs` of the engines needs.
//!
//! `cargo check`, clippy and rustdoc link nothing, so that in a new clone there is no library for
//! them to read. They get an empty file in its place, which the linker replaces before a program is
//! built.

use std::env;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

/// From `OUT_DIR`; `src/emulator.rs` reads the same.
const LIBRARY: &str = "../../../deps/libgpu_agent_emulator.so";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Unlike the newer kind of entry, this one precedes the `LD_LIBRARY_PATH` of a job's image.
    println!("cargo::rustc-link-arg-bins=-Wl,--disable-new-dtags,-rpath,/.spillway/lib");
    // See the build script of `federation`.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    let out: PathBuf = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR").into();
    let library = out.join(LIBRARY);
    if let Some(dir) = library.parent() {
        fs::create_dir_all(dir).expect("the build directory takes a folder");
    }
    match File::create_new(&library) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            panic!("cannot write {}: {error}", library.display())
        }
        _ => {}
    }
}
