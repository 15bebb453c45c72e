//! Removals of a user, a node and a controller, while other clients submit jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fabric_quic::connection::{CallError, Connection};
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials, KeyRequest};
use fabric_quic::redeem::login::log_in;
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::id::{ControllerId, NodeId};
use specs::wire::client::{ControllerRemove, NodeRemove, UserRemove, UserRole};
use specs::wire::method::Method;
use tokio::task::JoinHandle;

use crate::site::{PATIENCE, Site, await_that, call_raw, job, report, submission};
use crate::users::{stale, user};

const CLIENTS: usize = 64;
/// A client pauses for this many times the duration of its last request. A fixed rate would overload
/// the leader on a busy machine.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Clients of one user that submit jobs. None of their requests may fail, even temporarily.
struct Load {
    is_stopped: Arc<AtomicBool>,
    submitted: Arc<AtomicUsize>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    async fn start(site: &Site) -> Self {
        site.enrol(&NodeId::new("other").unwrap()).await;
        let credentials = site.add_user("bystander", UserRole::Submitter, &["acme"]).await;
        let mut load =
            Self { is_stopped: Arc::default(), submitted: Arc::default(), clients: Vec::new() };
        for _ in 0..CLIENTS {
            let client = site.connect_as(&credentials, site.leader).await;
            let is_stopped = load.is_stopped.clone();
            let submitted = load.submitted.clone();
            let spec = job("load", "");
            load.clients.push(tokio::spawn(async move {
                while !is_stopped.load(Ordering::Relaxed) {
                    let request = format!("r{}", submitted.fetch_add(1, Ordering::Relaxed));
                    let body = submission(&request, spec.clone()).encode();
                    let begun = Instant::now();
                    client.call(Method::JobSubmit, body, None).await.unwrap();
                    let pause = begun.elapsed() * PAUSE_FACTOR;
                    tokio::time::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
                }
            }));
        }
        load
    }

    async fn finish(self) {
        let goal = self.submitted.load(Ordering::Relaxed) + CLIENTS;
        await_that("the clients go on", async || self.submitted.load(Ordering::Relaxed) >= goal)
            .await;
        self.is_stopped.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await.unwrap();
        }
    }
}

/// A certificate for a new key, as a removed controller can sign it.
fn forge(site: &Site, identity: &Identity) -> Credentials {
    let authority = Authority::load(&site.env, &site.root.path().join("c1/authority")).unwrap();
    authority.credentials(&site.env, identity).unwrap()
}

/// The fault of a call on a new connection. The site may close that connection before it answers.
/// Temporary faults are retried, unless they say that the caller is not a member.
async fn refusal(site: &Site, holder: &Credentials, method: Method, body: &[u8]) -> FaultCode {
    let begun = Instant::now();
    loop {
        let client = site.connect_as(holder, site.leader).await;
        let error = client.call(method, body.to_vec(), None).await.unwrap_err();
        assert!(begun.elapsed() < PATIENCE, "{method} is not refused: {error}");
        let CallError::Fault(fault) = error else { continue };
        if !fault.code.is_retryable() || fault.message.contains("member") {
            return fault.code;
        }
    }
}

async fn await_closed(client: &Connection) {
    await_that("the connection is closed", async || client.is_closed()).await;
}

async fn administer(site: &Site, method: Method, question: &impl Message) {
    call_raw(&site.connect(site.leader).await, method, &question.encode()).await.unwrap();
}

/// Removes the follower, waits until its key is revoked, and returns that key. It keeps running.
async fn remove_follower(site: &Site) -> Credentials {
    let old =
        Credentials::load(&site.env, &site.root.path().join("c2/identity"), "controller").unwrap();
    let member = site.connect_as(&old, site.leader).await;
    call_raw(&member, Method::Reach, &[]).await.unwrap();
    administer(
        site,
        Method::ControllerRemove,
        &ControllerRemove { id: ControllerId(2), force: false },
    )
    .await;
    await_closed(&member).await;
    old
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_of_a_removed_user_is_refused_at_once_and_after_its_name_is_reused() {
    let site = Box::pin(Site::start()).await;
    let load = Load::start(&site).await;
    let old = site.add_user("ada", UserRole::Admin, &[]).await;
    let at_leader = site.connect_as(&old, site.leader).await;
    let at_follower = site.connect_as(&old, site.follower).await;
    let removal = UserRemove { user: user("ada"), key: None, cancel_jobs: false };
    administer(&site, Method::UserRemove, &removal).await;
    for client in [&at_leader, &at_follower] {
        call_raw(client, Method::JobList, &[]).await.unwrap_err();
    }
    await_closed(&at_leader).await;
    await_closed(&at_follower).await;

    site.add_user("ada", UserRole::Admin, &[]).await;
    let forged = forge(&site, old.identity());
    for holder in [&old, &forged] {
        assert_eq!(refusal(&site, holder, Method::JobList, &[]).await, FaultCode::TokenInvalid);
        let client = site.connect_as(holder, site.follower).await;
        call_raw(&client, Method::StaleRead, &stale(Method::JobList, &[])).await.unwrap_err();
    }
    site.await_audit_entry("ada", Method::JobList, "token-invalid").await;
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_of_a_removed_node_is_refused_at_once_and_after_its_name_is_reused() {
    let site = Box::pin(Site::start()).await;
    let node = NodeId::new("n1").unwrap();
    let old = site.enrol(&node).await;
    let agent = site.connect_as(&old, site.leader).await;
    // Without GPUs it gets no job, so its name is free at once.
    let mut first = report(&node, 1);
    first.inventory.gpus.clear();
    call_raw(&agent, Method::NodeReport, &first.encode()).await.unwrap();
    let load = Load::start(&site).await;
    administer(&site, Method::NodeRemove, &NodeRemove { node: node.clone(), force: true }).await;
    call_raw(&agent, Method::NodeReport, &report(&node, 2).encode()).await.unwrap_err();
    await_closed(&agent).await;

    let new = site.enrol(&node).await;
    let body = report(&node, 3).encode();
    for holder in [&old, &forge(&site, old.identity())] {
        assert_eq!(refusal(&site, holder, Method::NodeReport, &body).await, FaultCode::NotFound);
    }
    let agent = site.connect_as(&new, site.leader).await;
    let answer = call_raw(&agent, Method::NodeName, &[]).await;
    assert!(!answer.is_err_and(|fault| fault.code == FaultCode::NotFound));
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_controller_is_refused_with_any_certificate_that_it_signs() {
    let site = Box::pin(Site::start()).await;
    let load = Load::start(&site).await;
    let old = remove_follower(&site).await;

    let mut holders = vec![old];
    for id in [1, 2, 3].map(ControllerId) {
        holders.push(forge(&site, &Identity::Controller { site: site.name.clone(), id }));
    }
    for holder in &holders {
        assert_eq!(refusal(&site, holder, Method::Forward, &[]).await, FaultCode::NotLeader);
        assert_eq!(refusal(&site, holder, Method::PassOn, &[]).await, FaultCode::Unreachable);
    }
    let admin = forge(&site, site.admin.identity());
    assert_eq!(refusal(&site, &admin, Method::Forward, &[]).await, FaultCode::Forbidden);
    holders.push(admin);
    for holder in &holders {
        for method in [Method::AuthorityFetch, Method::UserList, Method::Reach] {
            let code = refusal(&site, holder, method, &[]).await;
            let is_denied = [FaultCode::TokenInvalid, FaultCode::Forbidden].contains(&code);
            assert!(is_denied, "{} calls {method}: {code}", holder.identity());
        }
    }
    load.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_controller_redirects_its_users() {
    let site = Box::pin(Site::start()).await;
    let client = site.connect(site.follower).await;
    let old = remove_follower(&site).await;

    await_that("the user is redirected", async || {
        let fault = client.call(Method::UserList, Vec::new(), None).await.unwrap_err().into_fault();
        assert!(fault.code.is_retryable(), "{fault}");
        fault.code == FaultCode::NotLeader
    })
    .await;
    await_that("the redirect names the leader", async || {
        let member = site.connect_as(&old, site.leader).await;
        let fault = member.call(Method::Forward, Vec::new(), None).await.unwrap_err().into_fault();
        fault.hint == format!("leader={} controller=c1", site.leader)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_controller_lets_a_newer_user_try_another_controller() {
    let site = Box::pin(Site::start()).await;
    remove_follower(&site).await;
    let token = site.invite("ada", UserRole::Admin, &[]).await;
    let key = KeyRequest::create(&site.env).unwrap();
    let addresses = [site.follower.to_string(), site.leader.to_string()];
    let credentials = log_in(&site.env, &token, key, &addresses).await.unwrap().credentials;

    await_that("the refusal is temporary", async || {
        let client = site.connect_as(&credentials, site.follower).await;
        let answer = client.call(Method::ControllerStatus, Vec::new(), None).await;
        let fault = answer.unwrap_err().into_fault();
        fault.code == FaultCode::Busy
    })
    .await;
}
