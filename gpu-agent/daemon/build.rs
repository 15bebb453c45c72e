//! Sets the search path that `kubernetes/install.rs` of the engines needs.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Unlike the newer kind of entry, this one precedes the `LD_LIBRARY_PATH` of a job's image.
    println!("cargo::rustc-link-arg-bins=-Wl,--disable-new-dtags,-rpath,/.spillway/lib");
    // See the build script of `federation`.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
