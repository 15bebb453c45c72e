//! Links development builds at a fixed address. Otherwise each start of the unoptimised program
//! applies over 100,000 relocations, and the tests start it thousands of times. Releases stay
//! position-independent.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
