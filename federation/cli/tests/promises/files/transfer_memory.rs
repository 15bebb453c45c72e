//! Files travel through a store that has memory for one block.

use std::fs;

use super::{await_store, start_store, submit, write_random};
use crate::promises::harness::cluster::{SitePlan, World};

#[test]
fn concurrent_transfers_complete_with_the_lowest_memory_limit() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let mut store = start_store(&site, "s1", "1Gi");
    store.kill();
    let mut store = store.with("SPILLWAY_TRANSFER_MEMORY", "4Mi".into());
    store.start();
    await_store(&site, "s1");
    write_random(&world.path("src/data"), 13);
    let fields = "inputs: [{from: src}], outputs: [out]";
    for job in ["a", "b"].map(|name| submit(&site, name, "cp src/data out", fields)) {
        site.run_with_retries(&["job", "wait", &job]);
        let copy = world.file("");
        site.run_with_retries(&["job", "cp", &format!("{job}:out"), &copy]);
        assert!(fs::read(copy).unwrap() == fs::read(world.path("src/data")).unwrap());
    }
}
