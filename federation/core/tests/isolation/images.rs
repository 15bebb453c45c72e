//! Jobs with an image: where they may run, their logins, and one image for a gang.

use federation_core::{CredentialKey, RecordParts, RegistryLogin, SetRegistryLogin, why};
use specs::codec::Blob;
use specs::id::Incarnation;
use specs::job::container::ContainerSpec;
use specs::job::{JobFeature, JobSpec};
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;
use specs::wire::image::{ContainerSupport, ImageStatus, ResolvedImage};

use super::*;

const REGISTRY: &str = "registry.example";

fn image_site(name: &str) -> Site {
    site_at(name, ClusterVersion::IMAGES)
}

fn in_image(account: &str, nodes: u32) -> JobSpec {
    let container = ContainerSpec::of(format!("{REGISTRY}/trainer"));
    let mut spec = job(account, nodes, 8);
    spec.container = Some(Box::new(container));
    spec.retries = 0;
    spec.require_features();
    spec
}

/// The report of an agent that runs containers.
pub(super) fn report_images(site: &mut Site, node: &str, images: Vec<ImageStatus>) -> NodeOrders {
    let report = NodeReport {
        features: JobFeature::ALL.iter().map(|it| it.as_str().to_owned()).collect(),
        containers: Some(ContainerSupport::default()),
        images,
        ..next_report(site, node, Some(complete()))
    };
    site.deliver(&report)
}

pub(super) fn add_container_node(site: &mut Site, node: &str) {
    add_node(site, node, Some(complete()));
    report_images(site, node, Vec::new());
}

fn set_login(site: &mut Site, account: &str, username: Option<&str>, peers: &[&str]) -> Reply {
    let key = CredentialKey { account: account.parse().unwrap(), name: REGISTRY.into() };
    let login = username.map(|username| RegistryLogin {
        username: username.into(),
        sealed: Blob(vec![1]),
        shared_with: peers.iter().map(|peer| peer.parse().unwrap()).collect(),
        updated_at: site.wall(),
    });
    site.apply(Command::SetRegistryLogin(SetRegistryLogin { key, login }))
}

pub(super) fn why_at(site: &mut Site, id: u128, at: &str) -> String {
    let job = site.state.jobs.get(&JobId(id)).unwrap().clone();
    let now = site.instant();
    let reasons = why(&site.state, &mut site.leader, now, &job);
    reasons.into_iter().find(|it| it.site.as_str() == at).unwrap().constraint
}

/// The status of a node that has pulled that version for the site's only lease.
fn pulled(site: &Site, version: u8) -> Vec<ImageStatus> {
    let id = format!("{version:064x}");
    let image = ResolvedImage { digest: format!("sha256:{id}"), id, lacks_root: false };
    let lease = site.state.leases.values().next().unwrap().id;
    vec![ImageStatus { lease, downloaded_bytes: 1, image: Some(image) }]
}

#[test]
fn agents_and_peers_of_earlier_releases_receive_no_image_and_are_named() {
    let mut berlin = image_site("berlin");
    let mut giga = new_site("giga");
    add_node(&mut berlin, "old", None);
    add_container_node(&mut giga, "g1");
    join(&mut berlin, &mut giga);
    berlin.submit(1, in_image("acme", 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(1), JobState::Queued);
    let at_home = why_at(&mut berlin, 1, "berlin");
    assert!(at_home.contains("old cannot run the image: the agent is of an earlier"), "{at_home}");
    assert!(why_at(&mut berlin, 1, "giga").contains("earlier release"));

    giga.raise_to(ClusterVersion::IMAGES);
    report_images(&mut giga, "g1", Vec::new());
    exchange(&mut berlin, &mut giga);
    assert_eq!(giga.state.leases.values().count(), 1);
}

#[test]
fn job_uses_the_login_of_its_nearest_account() {
    for (account, expected) in [
        ("acme", Some("top")),
        ("acme/speech", Some("top")),
        ("acme/vision/video", Some("team")),
        ("acme-2", None),
    ] {
        let mut site = image_site("berlin");
        add_container_node(&mut site, "n1");
        site.set_quota("acme-2", None, 0, 8);
        assert_eq!(set_login(&mut site, "acme", Some("top"), &[]), Reply::Done);
        assert_eq!(set_login(&mut site, "acme/vision", Some("team"), &[]), Reply::Done);
        site.submit(1, in_image(account, 1));
        site.poll();
        let launch = report_images(&mut site, "n1", Vec::new()).leases.remove(0).launch.unwrap();
        assert_eq!(launch.credential.map(|it| it.username).as_deref(), expected, "{account}");
    }
}

#[test]
fn login_commands_that_make_no_sense_change_nothing() {
    let mut earlier = new_site("berlin");
    assert!(matches!(set_login(&mut earlier, "acme", Some("ada"), &[]), Reply::NoOp(_)));
    let mut site = image_site("berlin");
    assert!(matches!(set_login(&mut site, "acme", None, &[]), Reply::NoOp(_)));
    assert!(matches!(set_login(&mut site, "acme", Some("ada"), &["paris"]), Reply::Refused(_)));
    assert!(site.state.registry_logins.is_empty() && earlier.state.registry_logins.is_empty());
}

#[test]
fn job_with_a_login_spills_only_to_peers_that_share_it() {
    let mut berlin = image_site("berlin");
    let mut giga = image_site("giga");
    add_container_node(&mut giga, "g1");
    join(&mut berlin, &mut giga);
    set_login(&mut berlin, "acme", Some("ada"), &[]);
    berlin.submit(1, in_image("acme", 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(1), JobState::Queued);
    assert!(why_at(&mut berlin, 1, "giga").contains("is not shared with it"));

    // The host's own account of that name is another one.
    set_login(&mut giga, "acme", Some("stranger"), &[]);
    set_login(&mut berlin, "acme", Some("ada"), &["giga"]);
    exchange(&mut berlin, &mut giga);
    let launch = report_images(&mut giga, "g1", Vec::new()).leases.remove(0).launch.unwrap();
    assert_eq!(launch.credential.unwrap().username, "ada");
}

#[test]
fn first_image_of_a_gang_decides_and_tasks_start_when_all_nodes_have_it() {
    let mut site = image_site("berlin");
    add_container_node(&mut site, "n1");
    add_container_node(&mut site, "n2");
    site.submit(1, in_image("acme", 2));
    site.poll();
    let first = pulled(&site, 1);
    let moved = pulled(&site, 2);
    for (node, images, may_start) in [
        ("n1", &first, false),
        ("n1", &first, false),
        ("n2", &moved, false),
        ("n2", &first, true),
        ("n1", &first, true),
    ] {
        let order = report_images(&mut site, node, images.clone()).leases.remove(0).image.unwrap();
        assert_eq!((Some(order.image), order.may_start), (first[0].image.clone(), may_start));
    }
}

#[test]
fn peer_that_cannot_reach_the_registry_is_tried_again_after_a_pause() {
    let mut berlin = image_site("berlin");
    let mut giga = image_site("giga");
    add_container_node(&mut giga, "g1");
    join(&mut berlin, &mut giga);
    berlin.submit(1, in_image("acme", 1));
    exchange(&mut berlin, &mut giga);
    giga.end_guest(1, Outcome::of(Ending::Refused, "no route").by(Cause::Registry));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(1), JobState::Queued);
    exchange(&mut berlin, &mut giga);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([1]), [1]);
}

#[test]
fn unreachable_registry_costs_no_retry_and_a_refusing_one_ends_the_job() {
    for last in [Cause::Image, Cause::RegistryLogin] {
        let mut site = image_site("berlin");
        add_container_node(&mut site, "n1");
        site.submit(1, in_image("acme", 1));
        for cause in [Cause::Registry; 40].into_iter().chain([last]) {
            site.poll();
            let lease = site.state.leases.values().next().unwrap().id;
            let mut attempt =
                crate::common::ended(lease.0, Outcome::of(Ending::Refused, "no").by(cause));
            attempt.started_at.0 = 0;
            site.apply(Command::RecordParts(RecordParts {
                node: "n1".parse().unwrap(),
                incarnation: Incarnation(1),
                attempts: vec![attempt],
                at: site.wall(),
                readings: Vec::new(),
            }));
            site.poll();
            assert_eq!(site.holding([1]), [], "it pauses");
            site.now += 600_000;
            report_images(&mut site, "n1", Vec::new());
        }
        assert_eq!(site.state_of(1), JobState::Refused);
    }
}

/// Ends the job's attempt, and lets its backoff pass.
fn end_attempt(site: &mut Site, outcome: Outcome) {
    site.poll();
    let lease = site.state.leases.values().next().unwrap().id;
    let is_refused = outcome.ending == Ending::Refused;
    let mut attempt = crate::common::ended(lease.0, outcome);
    attempt.started_at.0 = u64::from(!is_refused);
    site.apply(Command::RecordParts(RecordParts {
        node: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        attempts: vec![attempt],
        at: site.wall(),
        readings: Vec::new(),
    }));
    site.poll();
    site.now += 600_000;
    report_images(site, "n1", Vec::new());
}

#[test]
fn job_that_has_had_its_image_waits_for_a_new_login() {
    let denied = Outcome::of(Ending::Refused, "denied").by(Cause::RegistryLogin);
    for (version, tries, is_refused) in
        [(ClusterVersion::TENANTS, 1, true), (ClusterVersion::LOGIN_WAITS, 100, false)]
    {
        let mut site = site_at("berlin", version);
        add_container_node(&mut site, "n1");
        site.submit(1, JobSpec { retries: 1, ..in_image("acme", 1) });
        end_attempt(&mut site, Outcome::of(Ending::Lost, "its node leaves").by(Cause::Evicted));
        for _ in 0..tries {
            end_attempt(&mut site, denied.clone());
        }
        assert_eq!(site.state_of(1) == JobState::Refused, is_refused, "version {version}");
    }
}
