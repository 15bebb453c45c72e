//! Users see what peers offer, and limit the price that they pay there.

use crate::promises::harness::cluster::{PATIENCE, Pair, World};
use crate::promises::harness::process::await_that;

fn first_line(pair: &Pair<'_>, args: &[&str]) -> String {
    pair.home.run(args).out.lines().next().unwrap_or_default().to_owned()
}

#[test]
fn a_check_begins_with_the_place_and_its_price_unless_a_limit_excludes_it() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    host.run(&["site", "costs", "set", "--price", "2.1"]).success();
    let check = ["job", "check", "--nodes", "2", "--gpus-per-node", "4", "--", "true"];
    await_that("the offer has arrived", PATIENCE, || {
        first_line(&pair, &check) == "starts now at giga, for 2.10 EUR per GPU-hour"
    });
    let offer = &home.list(&["capacity"])[1]["offer"];
    assert_eq!(offer["gpus"], 8);
    assert_eq!(offer["nodes"][0]["gpus_per_node"], 4);

    home.run(&["site", "weights", "set", "--max-price", "2"]).success();
    assert!(first_line(&pair, &check).ends_with("this site's highest price is 2.00 €"));
    home.run(&["site", "weights", "set", "--no-max-price"]).success();
    home.run(&["quota", "set", "admin", "--max-price", "1.5"]).success();
    assert!(first_line(&pair, &check).ends_with("account admin's highest price is 1.50 €"));
    home.run(&["quota", "set", "admin", "--no-max-price"]).success();
    home.run(&["job", "run", "--max-price", "two", "--", "true"]).refused(2, "invalid-argument");

    let run = [
        "job",
        "run",
        "--name=train",
        "--max-price=2",
        "--nodes=2",
        "--gpus-per-node=4",
        "--",
        "true",
    ];
    home.run(&run).success();
    assert_eq!(
        first_line(&pair, &["job", "why", "train"]),
        "waits; the nearest miss is giga: 2.10 € a GPU-hour, and the job's highest price is 2.00 €"
    );
    assert!(
        home.run(&["job", "ls"]).success().contains("waits for a peer within its highest price")
    );
    let file = world.file(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\nspec:\n  run: {command: ./train}\n  \
         placement: {maxPrice: 2.099, sites: [giga]}\n",
    );
    assert!(first_line(&pair, &["job", "check", &file]).ends_with("highest price is 2.099 €"));
    host.run(&["site", "costs", "set", "--price", "2"]).success();
    home.await_state("train", "finished", PATIENCE);
}

#[test]
fn a_job_that_loses_its_last_possible_site_says_so() {
    let world = World::new();
    let pair = world.federation(1, &[]);
    let Pair { home, host } = &pair;
    host.run(&["site", "lend", "set", "all", "--gpus", "0"]).success();
    home.run(&["job", "run", "--name=train", "--nodes=2", "--gpus-per-node=4", "--", "true"])
        .success();
    await_that("the listing names the rule", PATIENCE, || {
        home.run(&["job", "ls"]).out.contains("waits for giga: lends ")
    });

    home.run(&["site", "leave", "giga"]).success();
    await_that("the peering has ended", PATIENCE, || {
        home.run(&["job", "ls"]).out.contains("no site can run it any more")
    });
    assert!(first_line(&pair, &["job", "why", "train"]).starts_with("no site can run it: "));
}
