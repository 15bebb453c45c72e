//! Single sign-on at the page and at the command line.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::browser::{Browser, Page};
use super::provider::{CLIENT_ID, CLIENT_SECRET, IdToken, Provider};
use super::{OpenStream, WebDaemon, wall_seconds};
use crate::promises::harness::cluster::{
    FEDERATION, PATIENCE, Site, SitePlan, World, free_address,
};
use crate::promises::harness::process::await_that;
use crate::promises::harness::user::User;

const HOUR_SECONDS: u64 = 3_600;

fn start_web<'w>(site: &Site<'w>) -> WebDaemon<'w> {
    let address = free_address();
    let url = format!("http://{address}");
    let secret = site.world.file(&format!("{CLIENT_SECRET}\n"));
    let flags = ["--listen", &address, "--public-url", &url, "--oidc-secret-file", &secret];
    WebDaemon::shared(site, &flags)
}

fn set_up(admin: &User<'_>, provider: &Provider) {
    admin.run(&["sso", "set", "--issuer", &provider.issuer, "--client-id", CLIENT_ID]).success();
    admin.run_line("sso map ml --role submitter --account acme").success();
    admin.run_line("sso map ops --role operator").success();
}

/// Returns the provider's redirect to the callback.
fn visit_provider(browser: &mut Browser<'_>) -> Page {
    let started = browser.get("/auth/start?next=%2Fjobs");
    browser.follow(&started)
}

#[track_caller]
fn sign_in<'w>(web: &WebDaemon<'w>) -> Browser<'w> {
    let mut browser = Browser::new(web);
    let callback = visit_provider(&mut browser);
    assert_eq!(browser.follow(&callback).location(), "/jobs");
    browser
}

#[track_caller]
fn refused_sign_in(web: &WebDaemon<'_>, status: u16, part: &str) -> Page {
    let mut browser = Browser::new(web);
    let callback = visit_provider(&mut browser);
    let refusal = browser.follow(&callback);
    refusal.assert_shows(status, part);
    assert!(!browser.is_signed_in());
    refusal
}

#[track_caller]
fn assert_expires_in(principal: &Value, hours: u64) {
    let expires = principal["expires_ms"].as_u64().unwrap() / 1_000;
    let expected = wall_seconds() + hours * HOUR_SECONDS;
    assert!(expires.abs_diff(expected) <= PATIENCE.as_secs(), "{principal}");
}

fn assert_rights_follow_groups(web: &WebDaemon<'_>, provider: &Provider) {
    provider.set_person("s-1", "ada", &["ml", "unmapped"]);
    let mut first = sign_in(web);
    let ada = first.whoami();
    assert_eq!([&ada["user"], &ada["role"]], ["ada", "submitter"]);
    assert_eq!(ada["accounts"], json!(["acme"]));
    assert_expires_in(&ada, 12);
    first.get("/").assert_shows(200, "Your accounts");

    provider.set_person("s-1", "renamed", &["ml", "ops"]);
    let mut second = sign_in(web);
    assert_eq!(second.whoami()["user"], "ada");
    assert_eq!(first.whoami()["role"], "operator");

    let mut copy = second.clone();
    assert_eq!(second.post("/logout", "").location(), "/login");
    assert!(!copy.is_signed_in());
    assert!(first.is_signed_in());

    provider.set_person("s-1", "ada", &["unmapped"]);
    refused_sign_in(web, 403, "group of ada has access");
    assert_eq!(first.get("/jobs").location(), "/login?next=%2Fjobs");
}

fn assert_names_give_no_rights(admin: &User<'_>, web: &WebDaemon<'_>, provider: &Provider) {
    provider.set_person("s-2", "admin", &[]);
    let refusal = refused_sign_in(web, 403, "no user at this site");
    let command = refusal.between("<code>federation ", "</code>");
    admin.run_line(&command.replace("ACCOUNT", "acme")).success();
    let added = sign_in(web).whoami();
    assert_eq!([&added["user"], &added["role"]], ["admin-2", "submitter"]);

    provider.set_person("s-3", "admin", &["ml"]);
    let mapped = sign_in(web).whoami();
    assert_eq!([&mapped["user"], &mapped["role"]], ["admin-3", "submitter"]);
}

fn assert_bad_tokens_are_refused(web: &WebDaemon<'_>, provider: &Provider) {
    provider.set_person("s-4", "bob", &["ml"]);
    let mut browser = Browser::new(web);
    let callback = visit_provider(&mut browser);
    let mut copy = browser.clone();
    Browser::new(web).follow(&callback).assert_shows(401, "another browser");
    assert_eq!(browser.follow(&callback).location(), "/jobs");
    copy.follow(&callback).assert_shows(401, "ID token has been used");
    assert!(!copy.is_signed_in());
    assert_eq!(browser.post("/logout", "").location(), "/login");
    copy.follow(&callback).assert_shows(401, "ID token has been used");

    provider.issue(IdToken::Replayed);
    refused_sign_in(web, 401, "belongs to another sign-in");
    provider.issue(IdToken::Expired);
    refused_sign_in(web, 401, "ID token has expired");
    provider.issue(IdToken::ForAnotherClient);
    refused_sign_in(web, 401, "issued to another client");
    provider.issue(IdToken::SignedByAnotherKey);
    refused_sign_in(web, 401, "no key of the provider");
}

#[test]
fn a_sign_in_at_the_page_needs_a_valid_id_token_and_gets_the_rights_of_its_groups() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let admin = User::admin(&site);
    let provider = Provider::start();
    let web = start_web(&site);
    set_up(&admin, &provider);
    Browser::new(&web).get("/login").assert_shows(200, &format!("{}/auth/start", web.url));
    assert_rights_follow_groups(&web, &provider);
    assert_names_give_no_rights(&admin, &web, &provider);
    assert_bad_tokens_are_refused(&web, &provider);

    let entries = site.list(&["audit", "ls", "--user=ada", "--verb=sso.sign-in"]);
    assert_eq!(entries.len(), 2, "{entries:?}");
    assert_eq!([&entries[0]["gateway"]["user"], &entries[0]["address"]], ["portal", "127.0.0.1"]);
    for outcome in ["forbidden", "token-expired", "token-invalid", "token-used"] {
        await_that(&format!("the audit log has `{outcome}`"), PATIENCE, || {
            let entries = site.list(&["audit", "ls", "--verb=sso.sign-in"]);
            entries.iter().any(|entry| entry["outcome"] == outcome)
        });
    }
    assert!(!web.daemon.log_text().contains(CLIENT_SECRET));
}

/// A `federation login --sso` whose code a browser has confirmed.
struct ConfirmedLogin {
    /// Its stderr.
    command: OpenStream,
    last_page: Page,
}

fn log_in(web: &WebDaemon<'_>, context: &str) -> ConfirmedLogin {
    let file = PathBuf::from(web.world.file(""));
    let args = ["login", "--sso", &web.url, "--name", context];
    let mut login = web.world.command(Path::new(FEDERATION), &args);
    let child = login.stderr(File::create(&file).unwrap()).spawn().unwrap();
    let command = OpenStream { child, file };
    command.await_text("shows the code");
    let printed = command.text();
    let link = printed.split_whitespace().find(|word| word.starts_with("http")).unwrap();
    let (_, code) = link.split_once("?code=").unwrap();
    let mut browser = Browser::new(web);
    browser.get(link).assert_shows(200, code);
    let confirmed = browser.post("/auth/confirm", &format!("code={code}"));
    let callback = browser.follow(&confirmed);
    let last_page = browser.follow(&callback);
    browser.get(link).assert_shows(404, "unknown, used or expired");
    assert!(!browser.is_signed_in());
    ConfirmedLogin { command, last_page }
}

fn assert_bad_settings_are_refused(admin: &User<'_>, provider: &Provider) {
    let issuer = &provider.issuer;
    for line in [
        format!("sso set --client-id a --issuer {}", issuer.replace("http", "ftp")),
        format!("sso set --client-id a --issuer {issuer}/?realm=a"),
        format!("sso set --client-id a --issuer {issuer}/.well-known/openid-configuration"),
        format!("sso set --client-id= --issuer {issuer}"),
        "sso map ml --role submitter".to_owned(),
        "sso map ml --role gateway".to_owned(),
        format!("sso map {} --role viewer", "g".repeat(513)),
    ] {
        admin.run_line(&line).refused(2, "invalid-argument");
    }
    admin.run_line("sso unmap ml").refused(3, "not-found");
    let shown: Value = serde_json::from_str(&admin.run_line("sso show -o json").success()).unwrap();
    assert!(shown["issuer"].is_null() && shown["mappings"] == json!([]), "{shown}");
    let absent = admin.run_line(&format!("sso set --client-id a --issuer {issuer}/absent"));
    assert!(absent.code == 0 && absent.err.contains("nobody can sign in yet"), "{absent:?}");
}

#[test]
fn the_command_line_signs_in_for_seven_days_while_the_settings_allow_it() {
    let world = World::new();
    let site = world.site(SitePlan { nodes: 0, ..SitePlan::small("berlin") });
    let admin = User::admin(&site);
    let provider = Provider::start();
    let web = start_web(&site);
    world.run(&["login", "--sso", &web.url]).refused(5, "conflict");
    assert_bad_settings_are_refused(&admin, &provider);
    set_up(&admin, &provider);
    assert_eq!(site.json(&["sso", "show"])["issuer"], provider.issuer);
    assert_eq!(admin.run_line("sso show -o name").success(), "ml\nops\n");

    provider.set_person("s-1", "ada", &["ml"]);
    let mut accepted = log_in(&web, "laptop");
    accepted.last_page.assert_shows(200, "logged in as ada");
    assert!(accepted.command.await_end(), "{}", accepted.command.text());
    let ada = User { world: &world, context: "laptop" };
    let principal: Value =
        serde_json::from_str(&ada.run_line("user whoami -o json").success()).unwrap();
    assert_eq!([&principal["user"], &principal["role"]], ["ada", "submitter"]);
    assert_expires_in(&principal, 7 * 24);
    ada.run_line("job ls").success();
    assert_eq!(ada.run_line("sso show -o name").success(), "");

    await_that("the purge", PATIENCE, || admin.run_line("account rm acme --purge --yes").code == 0);
    assert_eq!(admin.run_line("sso show -o name").success(), "ops\n");
    assert_ne!(ada.run_line("job ls").code, 0);
    let mut refused = log_in(&web, "tablet");
    refused.last_page.assert_shows(403, "federation user add");
    assert!(!refused.command.await_end());
    assert!(refused.command.text().contains("error[forbidden]"), "{}", refused.command.text());
    assert!(!world.run(&["context", "ls", "-o", "name"]).success().contains("tablet"));

    assert_eq!(admin.run_line("sso unmap ops -o name").success(), "");
    assert!(site.json(&["sso", "unset"])["issuer"].is_null());
    let mut browser = Browser::new(&web);
    assert!(!browser.get("/login").text(200).contains("/auth/start"));
    browser.get("/auth/start").assert_shows(409, "no single sign-on");
}
