//! `federation export`, `diff` and `apply`.

use crate::promises::harness::cluster::{Site, World};
use crate::promises::harness::user::User;
use crate::promises::peering::bare;

const SETUP: &str = "site set --spill-after 7s --jobs-may-reach proxy:3128
site weights set --gpu-watts 900
site costs set --price b200=2.5
site lend set all --gpus 8 --notice 2m --min-run 30m
site lend set porto --gpus 0
quota set acme --max 8 --budget-hours 100 --storage 1Ti
quota set acme/lab --class b200 --max 4
usage price set 3 --account acme
user add ada --role submitter --account acme/lab --email ada@example.org
sso map ml --role submitter --account acme";

fn audit_log(site: &Site<'_>) -> String {
    site.run(&["audit", "ls"]).success()
}

#[test]
fn an_export_makes_a_new_site_the_same_and_a_second_apply_writes_nothing() {
    let world = World::new();
    let berlin = world.site(bare("berlin"));
    let porto = world.site(bare("porto"));
    porto.joins(&berlin);
    for line in SETUP.lines() {
        User::admin(&berlin).run_line(line).success();
    }
    let text = berlin.run(&["export"]).success();
    let tenant = User::add(&porto, "bob", &["--role=submitter", "--account=bolt"]);
    tenant.run(&["export"]).refused(4, "forbidden");
    let file = world.file(&text);
    let copy = world.site(bare("copy"));
    assert_eq!(copy.run(&["diff", "-f", &file]).code, 1);
    copy.run(&["apply", "-f", &file]).success();
    assert_eq!(copy.run(&["export"]).success(), text);
    let before = audit_log(&copy);
    assert_eq!(copy.run(&["apply", "-f", &file, "--prune"]).success(), "");
    assert_eq!(audit_log(&copy), before);

    for line in ["site lend set porto --gpus 2", "quota set beta --max 1"] {
        User::admin(&berlin).run_line(line).success();
    }
    berlin.run(&["apply", "-f", &file]).success();
    assert!(berlin.run(&["export"]).success().contains("beta"));
    berlin.run(&["apply", "-f", &file, "--prune"]).success();
    assert_eq!(berlin.run(&["export"]).success(), text);
}

#[test]
fn a_mistake_at_the_end_of_a_file_changes_nothing() {
    let world = World::new();
    let site = world.site(bare("berlin"));
    let before = site.run(&["export"]).success();
    let start = "apiVersion: spillway/v1\nkind: Site\naccounts:\n  acme: {cpus: 4}\n";
    for end in [
        "  acme: {}",
        "  beta: {cpu: 4}",
        "users: {admin: {role: viewer}}",
        "prices: {models: {H100: 1, h100: 2}}",
    ] {
        let file = world.file(&format!("{start}{end}\n"));
        let refused = site.run(&["apply", "-f", &file]);
        assert!(refused.code == 2 && refused.err.contains(&format!("{file}:5:")), "{refused:?}");
    }
    assert_eq!(site.run(&["export"]).success(), before);
}
