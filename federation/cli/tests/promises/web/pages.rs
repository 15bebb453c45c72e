//! The screens show each user its own part of the site, and other origins change nothing.

use serde_json::json;

use super::browser::{Browser, Page};
use super::{WebDaemon, token_of_new_user};
use crate::promises::files::logs::{printed_by, remove_node};
use crate::promises::files::{job_file, start_store};
use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::await_that;
use crate::promises::harness::user::User;

/// Every name, label and output of one tenant contains this.
const MARKER: &str = "xq7";
/// `waiting` is the other tenant's queued job.
const SCREENS: &str = "/ /?range=90d /jobs /jobs?state=running /jobs?q=xq /jobs/waiting /gpus \
    /gpus?colour=health /nodes/b1 /accounts /search?q=xq /search?q=b1 /usage";
/// These name the marked tenant to a user that may see it.
const REVEALING: &str = "/jobs /nodes/b1 /nodes/b1/gpus /accounts /search?q=xq \
    /api/v1/history /usage /usage?by=user /api/v1/usage /api/v1/usage/report.csv?by=job \
    /api/v1/usage/export.csv /api/v1/search?q=xq /api/v1/nodes/b1/jobs";
const MARKUP: &str = "<script>a()</script>";
const ESCAPED: &str = "&#60;script&#62;a()&#60;/script&#62;";

/// Checks that a screen runs only the server's own script, and names no other host.
#[track_caller]
fn assert_self_contained(page: &Page) {
    let html = page.text(200);
    let policy = page.headers("content-security-policy").concat();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    assert_eq!(html.matches("<script").count(), 1, "{html}");
    assert!(!html.contains(" style=") && !html.contains("<style"), "{html}");
    for attribute in [" href=\"", " src=\"", " action=\""] {
        for rest in html.split(attribute).skip(1) {
            assert!(rest.starts_with(['/', '#']) && !rest.starts_with("//"), "{attribute}{rest}");
        }
    }
}

/// The actions that the screens of the waiting job and of the node offer.
fn offered_actions(browser: &mut Browser<'_>) -> Vec<&'static str> {
    let html = browser.get("/jobs/waiting").body + browser.get("/nodes/b1").text(200);
    let labels = ["Submit", "Cancel job", "Drain", "Quarantine"];
    labels.into_iter().filter(|label| html.contains(&format!(">{label}</"))).collect()
}

fn assert_hidden(reader: &mut Browser<'_>, job: &str) {
    let by_id = format!("/search?q={}", &job[..job.len() - 1]);
    for path in SCREENS.split(' ').chain(REVEALING.split(' ')).chain([by_id.as_str()]) {
        let page = reader.get(path);
        assert!(!page.text(200).contains(MARKER) && !page.body.contains(job), "{path}: {page:?}");
    }
    for path in [format!("/jobs/{job}"), format!("/jobs/{job}%5B*%5D"), log_path(job)] {
        assert!(!reader.get(&path).text(404).contains(MARKER), "{path}");
    }
    for path in ["/jobs?account=xq7-lab", "/jobs?submitter=xq7-ada", "/jobs/xq7-job"] {
        assert!(!reader.get(path).body.contains(job), "{path}");
    }
    reader.get("/accounts?account=xq7-lab").assert_shows(200, "There is no account");
    reader.get("/nodes/b1").assert_shows(200, "a job of another account");
}

fn log_path(job: &str) -> String {
    format!("/jobs/{job}/log?epoch=1&node_rank=0&task=0&stream=stdout")
}

#[test]
fn screens_show_each_role_its_own_jobs_and_actions() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let web = WebDaemon::shared(&site, &[]);
    let tenant = User::add(&site, "xq7-ada", &["--role=submitter", "--account=xq7-lab"]);
    let file = job_file(&world, "xq7-job", "echo xq7; sleep 1000", "resources: {gpus: {count: 2}}");
    let blocker = tenant.run(&["job", "run", "-o", "name", "--label=xq7=xq7", &file]).success();
    let blocker = blocker.trim();
    site.await_state(blocker, "running", PATIENCE);
    let tokens = [
        token_of_new_user(&site, "root", &["--role=admin"]),
        token_of_new_user(&site, "zed", &["--role=submitter", "--account=zeta"]),
        token_of_new_user(&site, "vic", &["--role=viewer", "--account=zeta"]),
    ];
    let waiting = job_file(&world, "waiting", "true", "resources: {gpus: {count: 1}}");
    web.caller(&tokens[1]).submit(&waiting);
    let [mut admin, mut submitter, mut viewer] =
        tokens.each_ref().map(|token| Browser::with_token(&web, token));

    for path in REVEALING.split(' ').chain([log_path(blocker).as_str()]) {
        await_that(path, PATIENCE, || admin.get(path).text(200).contains(MARKER));
    }
    let explained = admin.get("/jobs/waiting");
    let why = explained.between("id=\"why\"", "</section>");
    assert!(why.contains(&format!("<a href=\"/jobs/{blocker}\">")), "{explained:?}");
    for browser in [&mut admin, &mut submitter, &mut viewer] {
        for path in SCREENS.split(' ') {
            assert_self_contained(&browser.get(path));
        }
    }
    assert_self_contained(&submitter.get("/submit"));
    assert_eq!(viewer.get("/submit").status, 403);
    assert_hidden(&mut submitter, blocker);
    assert_hidden(&mut viewer, blocker);

    assert_eq!(offered_actions(&mut admin), ["Submit", "Cancel job", "Drain", "Quarantine"]);
    assert_eq!(offered_actions(&mut submitter), ["Submit", "Cancel job"]);
    assert_eq!(offered_actions(&mut viewer), Vec::<&str>::new());
    let cancel = submitter.get("/jobs/waiting");
    let route = cancel.between("<dialog", "</dialog>").split('"').find(|it| it.starts_with("/api"));
    assert_eq!(viewer.post(route.unwrap(), "").status, 403);
    assert_eq!(submitter.post(route.unwrap(), "").status, 200);
    submitter.get("/jobs/waiting").assert_shows(200, "waiting was cancelled");

    // A proxy would log a token in a URL.
    let mut stranger = Browser::new(&web);
    stranger.get(&format!("/login?token={}", tokens[0])).assert_shows(200, "Sign in to berlin");
    stranger.post("/login", "token=wrong").assert_shows(401, "--reusable");
    assert!(!stranger.is_signed_in());
    assert_eq!(admin.post("/logout", "").location(), "/login");
    assert!(!admin.is_signed_in());
    assert_eq!(web.caller(&tokens[0]).get("/whoami")["user"], "root");
}

fn sign_in_with_link<'w>(web: &WebDaemon<'w>) -> Browser<'w> {
    let mut browser = Browser::new(web);
    assert_eq!(
        browser.get("/jobs?state=queued").location(),
        "/login?next=%2Fjobs%3Fstate%3Dqueued"
    );
    assert_eq!(browser.get("/login?token=wrong").status, 401);
    assert_eq!(browser.send(&web.link, &["-H", "Host: other.example"]).status, 403);
    assert!(!browser.is_signed_in());
    let signed_in = browser.get(&format!("{}&next=%2Fgpus", web.link));
    assert_eq!(signed_in.location(), "/gpus");
    let cookie = signed_in.headers("set-cookie").concat();
    assert!(cookie.ends_with("; Max-Age=43200; HttpOnly; SameSite=Lax"), "{cookie}");
    assert_eq!(browser.get(&format!("{}&next=%2F%2Fother.example", web.link)).location(), "/");
    assert_eq!(browser.send("/jobs", &["-H", "Host: other.example"]).status, 403);
    browser
}

fn assert_other_origins_change_nothing(site: &Site<'_>, browser: &mut Browser<'_>) {
    for header in ["Origin: http://other.example", "Origin: null", "Sec-Fetch-Site: same-site"] {
        for path in ["/api/v1/nodes/b1/drain", "/login", "/logout"] {
            let refused = browser.send(path, &["-X", "POST", "-H", header]);
            refused.assert_shows(403, "another origin");
            assert!(refused.headers("set-cookie").is_empty(), "{refused:?}");
        }
    }
    assert_eq!(site.json(&["node", "show", "b1"])["draining"], false);
    assert!(browser.is_signed_in());
}

/// Leaves a failed job, and the node drained.
fn assert_markup_stays_text(site: &Site<'_>, browser: &mut Browser<'_>) {
    let script = format!("echo '{MARKUP}' >&2; exit 3");
    let file = job_file(site.world, "broken", &script, "retry: {max: 0}");
    assert_eq!(site.run(&["job", "run", "--wait", &format!("--label=a={MARKUP}"), &file]).code, 3);
    await_that("the end of stderr", PATIENCE, || {
        browser.get("/jobs/broken").between("id=\"stderr\"", "</section>").contains(ESCAPED)
    });
    browser.get("/jobs/broken").assert_shows(200, &format!("<dd>{ESCAPED}</dd>"));
    let why = json!({ "why": format!("{MARKUP} hot") }).to_string();
    assert_eq!(browser.post("/api/v1/gpus/b1/0/quarantine", &why).status, 200);
    for path in ["/", "/gpus", "/nodes/b1"] {
        browser.get(path).assert_shows(200, &format!("{ESCAPED} hot"));
    }
    let reason = json!({ "reason": format!("{MARKUP} fans") }).to_string();
    assert_eq!(browser.post("/api/v1/nodes/b1/drain", &reason).status, 200);
    browser.get("/nodes/b1").assert_shows(200, &format!("{ESCAPED} fans"));
    let search = "/search?q=%22%3E%3Cscript%3E";
    let filter = "/jobs?q=%22%3E%3Cscript%3E";
    for path in ["/", "/gpus", "/nodes/b1", "/jobs", "/jobs/broken", search, filter] {
        assert_self_contained(&browser.get(path));
    }
    assert!(!browser.get("/jobs?state=%3Cscript%3E").text(400).contains("<script>"));
}

/// The number of rows on each page of a list of jobs.
fn page_sizes(browser: &mut Browser<'_>, first: &str) -> Vec<usize> {
    let mut sizes = Vec::new();
    let mut path = first.to_owned();
    while !path.is_empty() {
        let page = browser.get(&path);
        sizes.push(page.text(200).matches("<tr id=\"row-").count());
        assert!(sizes.len() < 5, "the pages do not end: {sizes:?}");
        path = page.between("rel=\"next\" href=\"", "\"").replace("&#38;", "&");
    }
    sizes
}

#[test]
fn a_personal_page_refuses_other_origins_keeps_markup_as_text_and_lists_jobs_in_pages() {
    let world = World::new();
    let site = world.site(SitePlan::small("berlin"));
    let web = WebDaemon::start(&world, "berlin", &[]);
    let mut browser = sign_in_with_link(&web);
    browser.get("/jobs").assert_shows(200, "There are no jobs yet");
    assert_other_origins_change_nothing(&site, &mut browser);
    assert_markup_stays_text(&site, &mut browser);

    let owner = web.owner();
    owner.submit(&job_file(&world, "sweep", "true", "array: {count: 150}"));
    assert_eq!(page_sizes(&mut browser, "/jobs"), [2]);
    assert_eq!(page_sizes(&mut browser, "/jobs/sweep"), [100, 50]);
    let single = job_file(&world, "single", "true", "priority: 50");
    for _ in 0..100 {
        owner.submit(&single);
    }
    assert_eq!(page_sizes(&mut browser, "/jobs"), [100, 2]);
    assert_eq!(page_sizes(&mut browser, "/jobs?state=queued"), [100, 1]);
    assert_eq!(page_sizes(&mut browser, "/jobs?q=single"), [100]);
    assert_eq!(page_sizes(&mut browser, "/jobs?state=failed"), [1]);
}

#[test]
fn a_viewer_reads_a_stored_log_on_the_page_and_through_the_api() {
    let world = World::new();
    let mut site = world.site(SitePlan::small("berlin"));
    let _store = start_store(&site, "s1", "1Gi");
    let web = WebDaemon::shared(&site, &[]);
    let ada = User::add(&site, "ada", &["--role=submitter", "--account=acme"]);
    let job = ada.run_line("job run -o name -- seq 500000").success();
    let job = job.trim();
    site.await_state(job, "finished", PATIENCE);
    remove_node(&mut site, "b1");
    let expected = printed_by("seq 500000");
    let viewer = token_of_new_user(&site, "vic", &["--role=viewer", "--account=acme"]);
    let path = format!("/jobs/{job}/logs?follow=true&epoch=1&offset=4");
    assert!(web.caller(&viewer).send(&path, &[]).text(200) == expected[4..]);
    let mut browser = Browser::with_token(&web, &viewer);
    assert!(browser.get(&log_path(job)).text(200).ends_with("\n500000\n"));
    assert!(browser.get(&(log_path(job) + "&offset=4")).text(200).starts_with("3\n4\n"));
    let rival = token_of_new_user(&site, "zed", &["--role=viewer", "--account=zeta"]);
    assert_eq!(web.caller(&rival).send(&path, &[]).status, 404);
}
