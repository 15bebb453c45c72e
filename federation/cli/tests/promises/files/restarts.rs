//! `job restart`, and the goodput that follows from it.

use serde_json::Value;

use super::{await_log, start_store, submit};
use crate::promises::harness::cluster::{SitePlan, World};

#[test]
fn a_restarted_guest_continues_once_from_the_checkpoint_that_it_saved_then() {
    let world = World::new();
    let home = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let host = world.site(SitePlan { extra: &["--lend=all=64"], ..SitePlan::small("giga") });
    home.joins(&host);
    let _stores = [start_store(&home, "s1", "1Gi"), start_store(&host, "s2", "1Gi")];
    let script = "trap 'echo saved >ckpt; touch $SPILLWAY_CHECKPOINT_FILE; exit 0' TERM\n\
                  echo attempt $SPILLWAY_EPOCH $(cat ckpt); sleep 1000 & wait";
    let id = submit(&home, "train", script, "checkpoint: {path: ckpt}, retry: {max: 0}");
    await_log(&home, &id, "attempt 1");
    assert_eq!(home.run(&["job", "restart", "train", "--epoch=7"]).code, 5);
    home.run(&["job", "restart", "train"]).success();
    await_log(&home, &id, "attempt 2 saved");
    home.run(&["job", "restart", "train", "--epoch=1"]).success();
    let job = home.job(&id);
    assert!(job["epoch"] == 2 && job["state"] != "stopping", "{job}");

    let usage = home.run_with_retries(&["job", "usage", "train", "-o", "json"]);
    let usage: Value = serde_json::from_str(&usage).unwrap();
    assert_eq!(usage["goodput"]["losses"][0]["cause"], "restarted", "{usage}");
    assert!(usage["goodput"]["kept_ms"].as_u64().unwrap() > 0, "{usage}");
    let audit = home.run_with_retries(&["audit", "ls", "-o", "json"]);
    assert_eq!(audit.matches(r#""restarted_attempt": null"#).count(), 1, "{audit}");
}
