//! Sites become peers through one file, and only if each lists the other as it is.

use crate::promises::harness::cluster::{CommandResult, PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::peering::{bare, peers};

pub(super) fn text_of(sites: &[&Site<'_>]) -> String {
    let entries = sites.iter().map(|site| site.run(&["export", "--member"]).success());
    format!("apiVersion: spillway/v1\nkind: Members\nsites:\n{}", String::from_iter(entries))
}

fn join(site: &Site<'_>, text: &str) -> CommandResult {
    site.run(&["join", "--members", &site.world.file(text)])
}

fn own(site: &Site<'_>, key: &str) -> String {
    let entry = site.run(&["export", "--member"]).success();
    let value = entry.lines().find_map(|line| line.trim().strip_prefix(key)).unwrap();
    value.trim_start_matches(": ").to_owned()
}

fn await_peers(site: &Site<'_>, names: &[&str]) {
    await_that(&format!("{} has {names:?}", site.name()), PATIENCE, || peers(site) == names);
}

#[test]
fn sites_join_in_any_order_although_one_is_off_and_one_cannot_be_dialled() {
    let world = World::new();
    let berlin = world.site(SitePlan { extra: &["--lend=all=8"], ..bare("berlin") });
    let giga = world.site(bare("giga"));
    let mut paris = world.site(bare("paris"));
    let text = text_of(&[&berlin, &giga, &paris]).replace(&own(&giga, "addresses"), "[]");
    join(&paris, &text).success();
    paris.kill_controllers();
    join(&giga, &text).success();
    assert!(peers(&giga).is_empty());
    let joined = join(&berlin, &text);
    assert!(joined.err.contains("spill") && joined.err.contains("8 "), "{joined:?}");
    paris.start_controllers();
    await_peers(&berlin, &["giga", "paris"]);
    await_peers(&giga, &["berlin", "paris"]);

    berlin.run(&["site", "leave", "paris"]).success();
    await_peers(&paris, &["giga"]);
    for site in [&berlin, &paris] {
        assert!(join(site, &text).success().contains("left"));
    }
    assert_eq!(peers(&berlin), ["giga"]);
    paris.joins(&berlin);
    await_peers(&berlin, &["giga", "paris"]);
}

#[test]
fn an_unlisted_site_another_key_and_another_country_get_no_peering() {
    let world = World::new();
    let berlin = world.site(bare("berlin"));
    let giga = world.site(bare("giga"));
    let text = text_of(&[&berlin, &giga]);
    join(&berlin, &text_of(&[&berlin])).success();
    assert!(join(&giga, &text).success().contains("waiting"));

    let key = own(&giga, "key");
    let other_key = format!("sha256:{}", "1".repeat(64));
    let refused = join(&berlin, &text.replace(&key, &other_key));
    let said = &refused.refused(5, "conflict").err;
    assert!(said.contains(key.trim_matches('"')) && said.contains(&other_key), "{said}");

    let abroad = text.replace("giga\"\n  country: \"DE", "giga\"\n  country: \"FR");
    let refused = join(&berlin, &abroad);
    let said = &refused.refused(5, "conflict").err;
    assert!(said.contains("FR") && said.contains("DE"), "{said}");
    assert!(peers(&berlin).is_empty() && peers(&giga).is_empty());

    join(&berlin, &text).success();
    await_peers(&giga, &["berlin"]);
}

#[test]
fn doctor_names_a_corrected_country_until_it_is_accepted() {
    let world = World::new();
    let berlin = world.site(bare("berlin"));
    let zurich = world.site(bare("zurich"));
    zurich.joins(&berlin);
    assert!(zurich.run(&["site", "set", "--country=UK"]).err.contains("GB"));
    zurich.run(&["site", "set", "--country=CH"]).success();
    let finding = "zurich has changed from DE to CH";
    await_that("berlin knows", PATIENCE, || berlin.run(&["doctor"]).out.contains(finding));
    berlin.run(&["site", "accept", "zurich", "--country=FR"]).refused(5, "conflict");
    join(&berlin, &text_of(&[&berlin, &zurich])).success();
    assert!(!berlin.run(&["doctor"]).out.contains(finding));
}
