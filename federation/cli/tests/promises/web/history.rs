//! The history outlives its controller, and never stops it.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::browser::Browser;
use super::{ApiCaller, WebDaemon, wall_seconds};
use crate::promises::harness::cluster::{PATIENCE, SitePlan, World};
use crate::promises::harness::process::{await_some, await_that};

const SAMPLE_SECONDS: u64 = 10;

#[derive(Debug)]
struct FreeGpus {
    start_ms: u64,
    values: Vec<Value>,
}

/// Waits for a series whose newest sample has both GPUs of the site.
fn await_free_gpus(caller: &ApiCaller<'_>) -> FreeGpus {
    await_some("a sample with two free GPUs", PATIENCE, || {
        let answer = caller.send("/history?series=gpus/free", &[]);
        let history: Value = serde_json::from_slice(&answer.body).ok()?;
        let values = history["series"][0]["values"].as_array()?.clone();
        assert_eq!(history["step_ms"], SAMPLE_SECONDS * 1_000);
        let start_ms = history["start_ms"].as_u64()?;
        (values.last()?.as_f64() == Some(2.0)).then_some(FreeGpus { start_ms, values })
    })
}

#[test]
fn samples_survive_a_kill_an_outage_is_a_gap_and_a_damaged_file_is_replaced() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let file = Path::new(&site.controllers[0].dir).join("history");
    let web = WebDaemon::start(&world, "berlin", &["--timeout=5s"]);
    let owner = web.owner();
    let mut browser = Browser::with_token(&web, web.token.as_ref().unwrap());
    let before = await_free_gpus(&owner);
    owner.send("/history?span=soon", &[]).refused(400, "invalid-argument", "`span`");
    owner.send("/history?points=-1", &[]).refused(400, "invalid-argument", "`points`");
    await_that("the file is written", PATIENCE, || file.exists());

    site.kill_controllers();
    let missed = wall_seconds() / SAMPLE_SECONDS + 1;
    browser.get("/").assert_shows(503, "Not connected");
    await_that("a whole interval has passed", PATIENCE, || {
        wall_seconds() / SAMPLE_SECONDS > missed
    });
    site.start_controllers();
    let after = await_free_gpus(&owner);
    assert_eq!(after.start_ms, before.start_ms);
    assert!(after.values.starts_with(&before.values), "{before:?} {after:?}");
    let gap = usize::try_from(missed - after.start_ms / 1_000 / SAMPLE_SECONDS).unwrap();
    assert!(after.values[gap].is_null(), "{gap}: {after:?}");
    browser.get("/").assert_shows(200, "data-points=");

    site.kill_controllers();
    fs::write(&file, "no history").unwrap();
    site.start_controllers();
    assert!(await_free_gpus(&owner).start_ms > before.start_ms);
    assert!(site.controllers[0].daemon.log_text().contains("the history file is damaged"));
    await_that("the file is replaced", PATIENCE, || {
        !fs::read(&file).unwrap().starts_with(b"no history")
    });
}
