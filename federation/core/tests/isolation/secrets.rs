//! Jobs with secrets: which value they get, when they wait, and which sites receive a value.

use std::sync::Arc;

use federation_core::{
    CredentialKey, RemoveSecret, ResealCredential, RestorePlan, SealedSecret, SetSecret, restore,
    with_account_secrets,
};
use specs::codec::Blob;
use specs::job::JobSpec;
use specs::job::container::ContainerSpec;
use specs::job::pod::{PodOptions, PodSource, PodVariable};
use specs::job::secrets::SecretUse;
use specs::unit::Millis;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::JobState;
use specs::wire::secret::SecretSharing;

use super::images::{add_container_node, report_images, why_at};
use super::*;

fn secret_site(name: &str, nodes: &[&str]) -> Site {
    let mut site = site_at(name, ClusterVersion::TENANT_SEPARATION);
    for node in nodes {
        add_container_node(&mut site, node);
    }
    site
}

fn with_secrets(account: &str, nodes: u32, names: &[&str]) -> JobSpec {
    let mut spec = JobSpec { retries: 3, ..job(account, nodes, 8) };
    for name in names {
        let variable = Some((*name).to_owned());
        spec.secrets.0.all.push(SecretUse { name: name.parse().unwrap(), variable, file: None });
    }
    spec.require_features();
    spec
}

/// `path` is `ACCOUNT/NAME`.
fn key(path: &str) -> CredentialKey {
    let (account, name) = path.rsplit_once('/').unwrap();
    CredentialKey { account: account.parse().unwrap(), name: name.into() }
}

fn store(site: &mut Site, path: &str, text: &str) -> Reply {
    let value = SealedSecret {
        sealed: Blob(text.into()),
        bytes: text.len() as u64,
        is_binary: text.contains('\0'),
        updated_at: site.wall(),
    };
    site.apply(Command::SetSecret(SetSecret { key: key(path), value: Some(value), sharing: None }))
}

fn share(site: &mut Site, path: &str, peers: &[&str]) {
    let sharing =
        Some(SecretSharing { peers: peers.iter().map(|it| it.parse().unwrap()).collect() });
    assert_eq!(
        site.apply(Command::SetSecret(SetSecret { key: key(path), value: None, sharing })),
        Reply::Done
    );
}

fn remove(site: &mut Site, path: &str) {
    assert_eq!(site.apply(Command::RemoveSecret(RemoveSecret { key: key(path) })), Reply::Done);
}

/// The values in the node's orders.
fn received(site: &mut Site, node: &str) -> Vec<String> {
    let launches =
        report_images(site, node, Vec::new()).leases.into_iter().filter_map(|it| it.launch);
    launches.flat_map(|it| it.secrets).map(|it| String::from_utf8(it.sealed.0).unwrap()).collect()
}

#[test]
fn job_gets_the_secret_of_its_nearest_account_or_is_refused() {
    for (account, expected) in
        [("acme/speech", Some("top")), ("acme/vision/video", Some("team")), ("acme-2", None)]
    {
        let mut site = secret_site("berlin", &["n1"]);
        site.set_quota("acme-2", None, 0, 8);
        store(&mut site, "acme/A", "top");
        store(&mut site, "acme/B", "not named");
        store(&mut site, "acme/vision/A", "team");
        let reply = site.submit(1, with_secrets(account, 1, &["A"]));
        assert_eq!(matches!(reply, Reply::Refused(_)), expected.is_none());
        site.poll();
        assert_eq!(received(&mut site, "n1"), Vec::from_iter(expected));
    }
}

#[test]
fn gang_gets_one_value_and_its_next_attempt_waits_for_a_usable_one() {
    let mut site = secret_site("berlin", &["n1", "n2"]);
    store(&mut site, "acme/A", "first");
    site.submit(1, with_secrets("acme", 2, &["A"]));
    site.poll();
    assert_eq!(received(&mut site, "n1"), ["first"]);
    store(&mut site, "acme/A", "bi\0ary");
    assert_eq!(received(&mut site, "n2"), ["first"]);
    site.start(1);
    assert!(site.state.leases.values().all(|lease| lease.secrets.is_empty()));

    site.end(1, Millis(10), &Outcome::of(Ending::Lost, "lost"));
    site.poll();
    assert!(why_at(&mut site, 1, "berlin").contains("NUL"));
    store(&mut site, "acme/A", "second");
    site.poll();
    assert_eq!(received(&mut site, "n2"), ["second"]);
}

#[test]
fn plan_in_flight_starts_no_job_whose_secret_was_removed() {
    let mut site = secret_site("berlin", &["n1"]);
    store(&mut site, "acme/A", "first");
    site.submit(1, with_secrets("acme", 1, &["A"]));
    let plans = site.proposals();
    remove(&mut site, "acme/A");
    let replies: Vec<Reply> = plans.into_iter().map(|plan| site.apply(plan)).collect();
    assert!(replies.contains(&Reply::Placed { taken: 0, dropped: 1 }), "{replies:?}");
    assert!(why_at(&mut site, 1, "berlin").contains("has no secret A"));
}

#[test]
fn job_spills_only_when_all_its_secrets_are_shared() {
    let mut berlin = secret_site("berlin", &[]);
    let mut giga = secret_site("giga", &["g1"]);
    join(&mut berlin, &mut giga);
    store(&mut giga, "acme/B", "of a stranger");
    store(&mut berlin, "acme/A", "a");
    store(&mut berlin, "acme/B", "b");
    share(&mut berlin, "acme/A", &["giga"]);
    berlin.submit(1, with_secrets("acme", 1, &["A", "B"]));
    exchange(&mut berlin, &mut giga);
    assert!(why_at(&mut berlin, 1, "giga").contains("secret B of acme is not shared"));
    assert!(giga.state.leases.is_empty());

    share(&mut berlin, "acme/B", &["giga"]);
    store(&mut berlin, "acme/B", "changed");
    exchange(&mut berlin, &mut giga);
    assert_eq!(received(&mut giga, "g1"), ["a", "changed"]);
}

#[test]
fn withdrawal_at_any_step_before_delivery_keeps_the_secret_at_home() {
    let withdrawals: [fn(&mut Site); 2] =
        [|site| share(site, "acme/A", &[]), |site| remove(site, "acme/A")];
    for withdraw in withdrawals {
        let mut was_loaned = false;
        for rounds in 0..6 {
            let mut berlin = secret_site("berlin", &[]);
            let mut giga = secret_site("giga", &["g1"]);
            join(&mut berlin, &mut giga);
            store(&mut berlin, "acme/A", "a");
            share(&mut berlin, "acme/A", &["giga"]);
            berlin.submit(1, with_secrets("acme", 1, &["A"]));
            for _ in 0..rounds {
                exchange_once(&mut berlin, &mut giga);
            }
            if !giga.state.leases.is_empty() {
                break;
            }
            was_loaned |= berlin.state_of(1) != JobState::Queued;
            withdraw(&mut berlin);
            exchange(&mut berlin, &mut giga);
            assert!(giga.state.leases.is_empty(), "{rounds}");
            assert_eq!(berlin.state_of(1), JobState::Queued);
            assert_eq!(berlin.state.jobs.get(&JobId(1)).unwrap().losses, 0);
        }
        assert!(was_loaned);
    }
}

#[test]
fn agents_and_peers_of_earlier_releases_get_no_job_with_a_secret() {
    let mut berlin = secret_site("berlin", &[]);
    add_node(&mut berlin, "old", None);
    let mut giga = site_at("giga", ClusterVersion::COPIES);
    add_container_node(&mut giga, "g1");
    assert!(matches!(store(&mut giga, "acme/A", "a"), Reply::NoOp(_)));
    join(&mut berlin, &mut giga);
    store(&mut berlin, "acme/A", "a");
    share(&mut berlin, "acme/A", &["giga"]);
    berlin.submit(1, with_secrets("acme", 1, &["A"]));
    exchange(&mut berlin, &mut giga);
    assert!(berlin.state.jobs.get(&JobId(1)).unwrap().attempts.is_empty());
    assert!(why_at(&mut berlin, 1, "berlin").contains("spec.secrets"));
}

#[test]
fn secrets_of_an_account_and_of_a_job_have_size_limits() {
    let mut site = secret_site("berlin", &[]);
    let large = "a".repeat(64 << 10);
    for number in 0..64 {
        assert_eq!(store(&mut site, &format!("acme/S{number}"), &large), Reply::Done);
    }
    assert!(matches!(store(&mut site, "acme/vision/A", "a"), Reply::Refused(_)));
    assert_eq!(store(&mut site, "acme/S0", &large), Reply::Done);
    let names = ["S0", "S1", "S2", "S3", "S4"];
    assert!(matches!(site.submit(1, with_secrets("acme", 1, &names)), Reply::Refused(_)));
    assert!(matches!(site.submit(2, with_secrets("acme", 1, &names[1..])), Reply::Jobs { .. }));
}

#[test]
fn job_that_a_restore_queues_waits_for_its_removed_secret() {
    let mut site = secret_site("berlin", &["n1"]);
    store(&mut site, "acme/A", "first");
    site.submit(1, with_secrets("acme", 1, &["A"]));
    site.poll();
    site.start(1);
    remove(&mut site, "acme/A");
    let plan = RestorePlan {
        at: site.wall(),
        address: "berlin:1".into(),
        request: "again".parse().unwrap(),
    };
    let (state, _) = restore(&site.state, &plan);
    assert!(state.is_blocked(state.jobs.get(&JobId(1)).unwrap()));
    assert_eq!(federation_core::check(&state), []);
}

/// A job that uses these keys of the Kubernetes Secret `db`. An empty key stands for all.
fn with_keys(account: &str, keys: &[&str]) -> Arc<JobSpec> {
    let variables = keys.iter().map(|key| PodVariable {
        name: key.to_uppercase(),
        source: PodSource::Secret,
        value: "db".into(),
        key: (*key).into(),
        is_optional: false,
    });
    let mut pod = PodOptions { variables: variables.collect(), ..PodOptions::default() };
    pod.objects.0.spills_with_secrets = true;
    let mut spec = job(account, 1, 8);
    spec.container = Some(Box::new(ContainerSpec::of("busybox")));
    spec.pod = Some(Box::new(pod));
    spec.placement.spill = false;
    spec.require_features();
    Arc::new(spec)
}

#[test]
fn kubernetes_secret_has_only_keys_of_the_account_and_its_ancestors() {
    let mut site = site_at("berlin", ClusterVersion::WORKLOADS);
    for path in ["acme/db", "acme/db.host", "acme/speech/db.user", "acme/vision/db.other"] {
        store(&mut site, path, "value");
    }
    for (keys, expected) in
        [(&[""][..], "db.host db.user"), (&["user"], "db.user"), (&["token"], "db")]
    {
        let spec =
            with_account_secrets(&site.state, "ada", with_keys("acme/speech", keys)).unwrap();
        let names: Vec<&str> = spec.secrets.all.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names.join(" "), expected);
        assert!(spec.placement.spill && spec.check().is_ok());
    }
    let spec = with_keys("acme/speech", &["user", "other"]);
    let fault = with_account_secrets(&site.state, "ada", spec).unwrap_err();
    assert_eq!(fault.hint, "federation secret set db.other --account acme/speech");
}

#[test]
fn repeated_submission_finds_its_job_after_the_keys_of_a_secret_change() {
    let mut site = site_at("berlin", ClusterVersion::WORKLOADS);
    for (path, is_repeated) in [("acme/db.user", false), ("acme/db.host", true)] {
        store(&mut site, path, "value");
        let spec = with_account_secrets(&site.state, "ada", with_keys("acme", &[""])).unwrap();
        let reply = site.submit(1, Arc::unwrap_or_clone(spec));
        assert!(matches!(reply, Reply::Jobs { repeated, .. } if repeated == is_repeated));
    }
}

#[test]
fn resealing_never_overwrites_a_newer_value() {
    let mut site = site_at("berlin", ClusterVersion::KEY_ROTATION);
    let command = ResealCredential {
        key: key("acme/A"),
        before: Blob("old".into()),
        after: Blob("resealed".into()),
    };
    for (stored, expected) in [("old", "resealed"), ("newer", "newer")] {
        store(&mut site, "acme/A", stored);
        site.apply(Command::ResealCredential(command.clone()));
        let secret = site.state.secrets.get(&command.key).unwrap();
        assert_eq!(secret.value.sealed.0, expected.as_bytes());
    }
}
