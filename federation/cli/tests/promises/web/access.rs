//! A shared server acts as each caller, and as nobody else.

use std::fs;

use serde_json::json;

use super::{WebDaemon, pack, token_of_new_user};
use crate::promises::files::{folder_with, job_file, start_store};
use crate::promises::harness::cluster::{PATIENCE, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::harness::user::User;

#[test]
fn a_submitter_sees_nothing_of_another_account_and_loses_its_streams_with_its_token() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let web = WebDaemon::shared(&site, &["--behind-proxy"]);
    assert_eq!(web.token, None);
    let tokens = [
        token_of_new_user(&site, "ada", &["--role=submitter", "--account=acme"]),
        token_of_new_user(&site, "eve", &["--role=submitter", "--account=evil"]),
        token_of_new_user(&site, "vic", &["--role=viewer"]),
    ];
    let [ada, eve, vic] = tokens.each_ref().map(|token| web.caller(token));
    let mut events = eve.open("/events", &[]);
    events.await_text("id: ");
    let file =
        format!("@{}", job_file(&world, "secret", "echo hidden | tee out", "outputs: [out]"));
    let forwarded = "X-Forwarded-For: 192.0.2.1, 192.0.2.7";
    let secret = super::first_job(&ada.send("/jobs", &["--data-binary", &file, "-H", forwarded]));
    site.await_state(&secret, "finished", PATIENCE);
    assert_eq!(ada.send("/jobs/secret/files/out", &[]).text(200), "hidden\n");
    for route in ["", "/why", "/logs", "/logs?follow=true", "/files", "/files/", "/files/out"] {
        eve.send(&format!("/jobs/{secret}{route}"), &[]).refused(404, "not-found", "");
    }
    eve.post(&format!("/jobs/{secret}/restart")).refused(404, "not-found", "");
    eve.post(&format!("/jobs/{secret}/cancel")).refused(404, "not-found", "");
    eve.post("/nodes/b1/drain").refused(403, "forbidden", "eve");
    assert_eq!(eve.get("/jobs?all=true")["items"], json!([]));
    folder_with(&world, "code", &[["a", ""]]);
    pack(&world, "code", &[]);
    vic.send("/jobs", &["--data-binary", &file]).refused(403, "forbidden", "vic");
    vic.send("/jobs", &["-F", "upload=@code.tar.gz"]).refused(403, "forbidden", "vic");

    let own = eve.submit(&job_file(&world, "own", "echo mine; sleep 1000", "array: {count: 1}"));
    let mut logs = eve.open("/jobs/own/logs?follow=true", &[]);
    logs.await_text("mine");
    events.await_text(&own);
    events.await_text("event: node");
    assert!(!events.text().contains(&secret), "{}", events.text());
    let key = eve.get("/whoami")["credential"]["id"].as_str().unwrap().to_owned();
    site.run(&["user", "rm", "eve", "--key", &key]).success();
    assert!(!events.await_end() && !logs.await_end());
    eve.send("/jobs", &[]).refused(401, "token-invalid", "");

    let entries = site.list(&["audit", "ls", "--user=ada"]);
    let entry = entries.iter().find(|entry| entry["verb"] == "job.submit").unwrap();
    assert_eq!(
        (&entry["gateway"]["user"], &entry["address"]),
        (&json!("portal"), &json!("192.0.2.7"))
    );
    ada.send("/jobs/secret/logs", &["--http1.0"]).refused(400, "invalid-argument", "HTTP/1.0");
    let misplaced = ada.send(&format!("/nodes/{}", tokens[0]), &[]).text(400);
    assert!(tokens.iter().all(|it| !web.daemon.log_text().contains(it) && !misplaced.contains(it)));
    site.run(&["user", "rm", "portal"]).success();
    assert_eq!(ada.send("/jobs", &[]).status, 503);
}

#[test]
fn only_a_gateway_with_tls_or_a_proxy_may_leave_the_loopback_interface() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    for flag in ["--listen=0.0.0.0:0", "--behind-proxy"] {
        site.run(&["web", flag]).refused(2, "invalid-argument");
    }
    User::add(&site, "plain", &["--role=gateway"])
        .run(&["web", "--listen=0.0.0.0:0"])
        .refused(2, "invalid-argument");

    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = world.file(&issued.cert.pem());
    let key = world.file(&issued.signing_key.serialize_pem());
    site.run(&["web", "--tls-cert", &key, "--tls-key", &key]).refused(2, "invalid-argument");
    let web = WebDaemon::shared(&site, &["--tls-cert", &certificate, "--tls-key", &key]);
    assert!(web.url.starts_with("https://"));
    let ada = web.caller(&token_of_new_user(&site, "ada", &["--role=viewer"]));
    assert_eq!(ada.send("/whoami", &["--cacert", &certificate]).json(200)["user"], "ada");

    let renewed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&certificate, renewed.cert.pem()).unwrap();
    fs::write(&key, renewed.signing_key.serialize_pem()).unwrap();
    web.daemon.send(rustix::process::Signal::HUP);
    await_that("the certificate is replaced", PATIENCE, || {
        ada.curl("/whoami", &["--cacert", &certificate]).output().unwrap().status.success()
    });
}
