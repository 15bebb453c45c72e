//! A user's requests about the objects of another account.

use fabric_quic::connection::Connection;
use fabric_quic::pki::Credentials;
use federation_client::SubmitLane;
use specs::codec::{Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, JobId, NodeId};
use specs::job::JobSpec;
use specs::job::script_number::ScriptNumber;
use specs::unit::Millis;
use specs::wire::agent::LogStream;
use specs::wire::client::{
    AccountList, Empty, JobAttempt, JobLogs, JobRestart, JobSelector, JobSet, JobState, JobViews,
    JobWait, UserRemove, UserRole, UserSet,
};
use specs::wire::listing::{JobLookup, JobStatusQuery};
use specs::wire::method::{Method, rpc};
use specs::wire::script_jobs::{ScriptAction, ScriptChange, ScriptQuery};

use crate::site::{Site, await_that, call, call_raw, job, job_list, submission};
use crate::users::{accounts, no_change, stale, user};

/// Two submitters, each with an account and a job of its own.
struct Tenants {
    site: Site,
    ada: Credentials,
    bob: Credentials,
    own: JobId,
    hidden: JobId,
}

struct Probe {
    method: Method,
    body: Vec<u8>,
}

impl Tenants {
    async fn start() -> Self {
        let site = Box::pin(Site::start()).await;
        site.enrol(&NodeId::new("n1").unwrap()).await;
        let ada = site.add_user("ada", UserRole::Submitter, &["acme"]).await;
        let bob = site.add_user("bob", UserRole::Submitter, &["rival"]).await;
        let client = site.connect_as(&ada, site.leader).await;
        let own = submit(&client, "first", "mine", "").await.unwrap();
        let client = site.connect_as(&bob, site.leader).await;
        let hidden = submit(&client, "first", "merger", "").await.unwrap();
        let at_follower = site.connect_as(&bob, site.follower).await;
        let question = stale(Method::JobShow, &lookup("merger", false).encode());
        await_that("the follower has both jobs", async || {
            call_raw(&at_follower, Method::StaleRead, &question).await.is_ok()
        })
        .await;
        Self { site, ada, bob, own, hidden }
    }
}

async fn submit(
    client: &Connection,
    request: &str,
    name: &str,
    more: &str,
) -> Result<JobId, Fault> {
    let question = submission(request, job(name, more));
    Ok(call(client, rpc::JobSubmit, &question).await?.jobs[0])
}

fn lookup(text: &str, values: bool) -> JobLookup {
    JobLookup { text: text.to_owned(), page: OrDefault::default(), limit: 0, spec: true, values }
}

async fn show(client: &Connection, text: &str) -> Result<JobViews, Fault> {
    call(client, rpc::JobShow, &lookup(text, false)).await
}

/// The requests that name a job by a text. The one that cancels it is the last.
fn probes_by_text(text: &str) -> Vec<Probe> {
    let selector = JobSelector { text: text.to_owned() }.encode();
    let limit = JobSet {
        text: text.to_owned(),
        time_limit: Millis(60_000),
        keeps_time_limit: false,
        priority: Some(7),
    };
    let dependent = submission("next", job("next", &format!("after: \"{text}\"")));
    vec![
        Probe { method: Method::JobShow, body: lookup(text, false).encode() },
        Probe { method: Method::JobShow, body: lookup(text, true).encode() },
        Probe { method: Method::JobWhy, body: selector.clone() },
        Probe { method: Method::JobSet, body: limit.encode() },
        Probe { method: Method::JobSubmit, body: dependent.encode() },
        Probe { method: Method::JobCancel, body: selector },
    ]
}

fn probes(job: JobId) -> Vec<Probe> {
    let wait = JobWait { job, state: None, wait: Millis::ZERO, epoch: Epoch(0) };
    let logs = JobLogs {
        job,
        epoch: Epoch(0),
        node_rank: 0,
        task: 0,
        stream: LogStream::Stdout,
        offset: 0,
        max_bytes: 100,
        wait: Millis::ZERO,
        tail_lines: 0,
        reads_stores: false,
    };
    let restart =
        JobRestart { attempts: vec![JobAttempt { job, epoch: Epoch(1) }], from_checkpoint: 0 };
    let mut probes = vec![
        Probe { method: Method::JobWait, body: wait.encode() },
        Probe { method: Method::JobLogs, body: logs.encode() },
        Probe { method: Method::JobRestart, body: restart.encode() },
    ];
    probes.extend(probes_by_text(&job.to_string()));
    probes
}

/// The refusals of a request and of its stale form, with `text` removed.
async fn refusals(client: &Connection, probe: &Probe, text: &str) -> String {
    let method = probe.method;
    let fault = call_raw(client, method, &probe.body).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::NotFound, "{method} {text}: {fault}");
    let from_follower = call_raw(client, Method::StaleRead, &stale(method, &probe.body)).await;
    format!("{fault:?} {:?}", from_follower.unwrap_err()).replace(text, "")
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_of_another_account_is_reported_like_an_unknown_one() {
    let Tenants { site, ada, bob, own, hidden } = Box::pin(Tenants::start()).await;
    let unknown = JobId(hidden.0 ^ 0xffff);
    for address in [site.leader, site.follower] {
        let client = site.connect_as(&ada, address).await;
        for (left, right) in probes(hidden).iter().zip(&probes(unknown)) {
            let expected = refusals(&client, right, &unknown.to_string()).await;
            assert_eq!(refusals(&client, left, &hidden.to_string()).await, expected);
        }
        for (left, right) in probes_by_text("merger").iter().zip(&probes_by_text("absent")) {
            let expected = refusals(&client, right, "absent").await;
            assert_eq!(refusals(&client, left, "merger").await, expected);
        }
        let query = JobStatusQuery { texts: vec![hidden.to_string(), own.to_string()] };
        let found = call(&client, rpc::JobStatus, &query).await.unwrap();
        assert_eq!(found.matches.iter().map(|it| it.jobs.len()).collect::<Vec<_>>(), [0, 1]);
    }
    for probe in probes(hidden) {
        site.await_audit_entry("ada", probe.method, "not-found").await;
    }
    let owner = site.connect_as(&bob, site.follower).await;
    let view = show(&owner, "merger").await.unwrap().jobs.remove(0);
    assert_eq!((view.state, view.cancel_requested), (JobState::Queued, false));
    for Probe { method, body } in probes(hidden) {
        let answer = call_raw(&owner, method, &body).await;
        // A job that has not started has no output, and no attempt to restart.
        assert!(
            answer.is_ok() || matches!(method, Method::JobLogs | Method::JobRestart),
            "{method}: {answer:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_listing_names_another_account_or_its_jobs() {
    let Tenants { site, ada, own, hidden, .. } = Box::pin(Tenants::start()).await;
    let viewer = site.add_user("vera", UserRole::Viewer, &["acme"]).await;
    let why = JobSelector { text: own.to_string() }.encode();
    let secrets = ["merger", "rival", "bob", &hidden.to_string()].map(str::to_owned);
    for credentials in [&ada, &viewer] {
        let client = site.connect_as(credentials, site.follower).await;
        let mut answers = vec![call_raw(&client, Method::JobWhy, &why).await.unwrap()];
        for method in Method::ALL.iter().copied().filter(|method| method.may_be_stale()) {
            answers.extend(call_raw(&client, method, &Empty {}.encode()).await);
            answers.extend(call_raw(&client, Method::StaleRead, &stale(method, &[])).await);
        }
        assert!(answers.iter().any(|answer| contains(answer, b"mine")));
        for secret in &secrets {
            assert!(!answers.iter().any(|answer| contains(answer, secret.as_bytes())), "{secret}");
        }
        let count = call(&client, rpc::JobCount, &job_list()).await.unwrap();
        assert_eq!(count.total, Some(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_submitter_charges_only_its_accounts_and_their_sub_accounts() {
    let Tenants { site, ada, own, .. } = Box::pin(Tenants::start()).await;
    let client = site.connect_as(&ada, site.leader).await;
    let lane = SubmitLane::open(&site.env, &client).await.unwrap();
    let mut faults = Vec::new();
    for account in ["rival", "rival/lab", "absent", "ada", "acme-two"] {
        let more = format!("account: {account}");
        let fault = submit(&client, "second", "x", &more).await.unwrap_err();
        assert_eq!(lane.submit(submission("second", job("x", &more))).await.unwrap_err(), fault);
        faults.push(format!("{fault:?}").replace(&format!(" {account}"), ""));
    }
    assert!(faults.iter().all(|fault| *fault == faults[0]), "{faults:#?}");
    site.await_audit_entry("ada", Method::JobSubmit, "not-found").await;
    submit(&client, "second", "x", "account: acme/lab").await.unwrap();
    let spec = show(&client, &own.to_string()).await.unwrap().spec.unwrap();
    assert_eq!(spec.account.as_ref().map(ToString::to_string).as_deref(), Some("acme"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_of_variables_are_shown_only_after_the_read_is_recorded() {
    let Tenants { site, ada, .. } = Box::pin(Tenants::start()).await;
    let viewer = site.add_user("vera", UserRole::Viewer, &[]).await;
    let question = lookup("mine", true).encode();
    let client = site.connect_as(&viewer, site.follower).await;
    let fault = call_raw(&client, Method::JobShow, &question).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::Forbidden);

    let client = site.connect_as(&ada, site.follower).await;
    call_raw(&client, Method::StaleRead, &stale(Method::JobShow, &question)).await.unwrap_err();
    for Probe { method, body } in probes_by_text("mine") {
        let answer = call_raw(&client, method, &body).await.unwrap();
        assert_eq!(contains(&answer, b"value-of-mine"), body == question, "{method}");
    }
    let listing = call_raw(&client, Method::JobList, &job_list().encode()).await.unwrap();
    assert!(!contains(&listing, b"value-of-mine"));
    let entries = site.audit_entries("ada").await;
    let reads = entries.iter().filter(|it| it.verb == "job.show" && it.outcome == "done");
    assert_eq!(reads.count(), 1);
    assert!(!entries.iter().any(|entry| contains(&entry.encode(), b"value-of-mine")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_accounts_applies_to_an_open_connection_and_an_open_lane() {
    let Tenants { site, ada, own, hidden, .. } = Box::pin(Tenants::start()).await;
    let client = site.connect_as(&ada, site.leader).await;
    let lane = SubmitLane::open(&site.env, &client).await.unwrap();
    lane.submit(submission("before", job("x", "account: acme"))).await.unwrap();
    let moved = AccountList { accounts: accounts(&["rival"]) };
    let change = UserSet { accounts: Some(moved), ..no_change("ada") };
    call_raw(&site.connect(site.leader).await, Method::UserSet, &change.encode()).await.unwrap();
    assert_eq!(show(&client, &own.to_string()).await.unwrap_err().code, FaultCode::NotFound);
    show(&client, &hidden.to_string()).await.unwrap();
    let fault = lane.submit(submission("after", job("x", "account: acme"))).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::NotFound);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_refers_to_the_users_own_job_and_not_to_that_of_a_removed_namesake() {
    let Tenants { site, ada, own, .. } = Box::pin(Tenants::start()).await;
    let colleague = site.add_user("carl", UserRole::Submitter, &["acme"]).await;
    let colleague = site.connect_as(&colleague, site.leader).await;
    assert_eq!(show(&colleague, "mine").await.unwrap().jobs[0].id, own);
    let second = submit(&colleague, "first", "mine", "").await.unwrap();
    assert_eq!(show(&colleague, "mine").await.unwrap().jobs[0].id, second);
    let client = site.connect_as(&ada, site.leader).await;
    assert_eq!(show(&client, "mine").await.unwrap().jobs[0].id, own);

    let removal = UserRemove { user: user("ada"), key: None, cancel_jobs: false }.encode();
    call_raw(&site.connect(site.leader).await, Method::UserRemove, &removal).await.unwrap();
    let namesake = site.add_user("ada", UserRole::Submitter, &["other"]).await;
    let namesake = site.connect_as(&namesake, site.leader).await;
    assert_eq!(show(&namesake, "mine").await.unwrap_err().code, FaultCode::NotFound);
    // The request id of the removed user does not return its job either.
    assert_ne!(submit(&namesake, "first", "mine", "").await.unwrap(), own);
    assert_eq!(show(&colleague, &own.to_string()).await.unwrap().jobs[0].state, JobState::Queued);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_a_script_is_stable_and_hidden_from_other_accounts() {
    let Tenants { site, ada, bob, .. } = Box::pin(Tenants::start()).await;
    let mut spec = JobSpec { script: Some(Box::default()), ..JobSpec::clone(&job("batch", "")) };
    spec.launch.0.starts_on_first = true;
    spec.require_features();
    let question = submission("batch", spec.into());
    let owner = site.connect_as(&bob, site.leader).await;
    let first = call(&owner, rpc::JobSubmit, &question).await.unwrap();
    let repeated = call(&owner, rpc::JobSubmit, &question).await.unwrap();
    // The tenants have a job each.
    assert_eq!([first.script_number, repeated.script_number], [100_000_003; 2]);

    let other = site.connect_as(&ada, site.leader).await;
    for (left, right) in probes_by_text("100000003").iter().zip(&probes_by_text("100000004")) {
        let expected = refusals(&other, right, "100000004").await;
        assert_eq!(refusals(&other, left, "100000003").await, expected);
    }
    let attempts = vec![JobAttempt { job: first.jobs[0], epoch: Epoch(0) }];
    let hold =
        ScriptChange { attempts, action: ScriptAction::Hold(Empty {}), listed: first.revision };
    let answer = call(&other, rpc::ScriptChange, &hold).await.unwrap();
    assert_eq!(answer.refusals[0].fault.code, FaultCode::NotFound);
    site.await_audit_entry("ada", Method::ScriptChange, "not-found").await;
    for numbers in [Vec::new(), Vec::from_iter(ScriptNumber::parse("100000003"))] {
        let query = ScriptQuery { numbers, ..ScriptQuery::default() };
        assert_eq!(call(&other, rpc::ScriptList, &query).await.unwrap().groups, []);
        let page = call(&owner, rpc::ScriptList, &query).await.unwrap();
        assert_eq!(page.groups[0].jobs[0].reason, "Resources");
        assert!(!contains(&page.encode(), b"value-of-batch"));
    }
}
