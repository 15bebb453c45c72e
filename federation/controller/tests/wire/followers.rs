//! Requests that reach a site through a follower.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::env::BoxFuture;
use fabric_quic::service::{Request, Service};
use specs::codec::{Blob, Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, Epoch, HeartbeatSeq, JobId, NodeId};
use specs::unit::Millis;
use specs::wire::agent::{
    LogChunk, LogStream, NodeOrders, NodeRelay, NodeReport, UnreachedController, Wakeup,
};
use specs::wire::client::{
    Empty, JobList, JobLogs, JobWait, NodeEnroll, NodesEnroll, SiteInvite, TokenIssued,
};
use specs::wire::method::{Method, rpc};
use tokio::sync::mpsc;

use crate::site::{PATIENCE, Site, ask, bind, connect, job, report, submission};

async fn submit(client: &Connection, request: &str) -> JobId {
    submit_array(client, request, 1).await
}

async fn submit_array(client: &Connection, request: &str, count: u32) -> JobId {
    let question = submission(request, job("x", &format!("array: {{count: {count}}}")));
    let submitted = ask(client, rpc::JobSubmit, &question).await;
    submitted.jobs[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_long_polls_through_a_follower_do_not_delay_a_listing() {
    let site = Box::pin(Site::start()).await;
    site.enrol(&NodeId::new("n1").unwrap()).await;
    let client = site.connect(site.follower).await;
    let job = submit(&client, "one").await;
    let wait = JobWait { job, state: None, wait: Millis(30_000), epoch: Epoch(0) }.encode();
    let mut waiters = Vec::new();
    for _ in 0..4 {
        let connection = site.connect(site.follower).await;
        for _ in 0..40 {
            let connection = connection.clone();
            let wait = wait.clone();
            waiters.push(tokio::spawn(async move {
                connection.call(Method::JobWait, wait, None).await.unwrap();
            }));
        }
    }
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let list = JobList {
            active_only: false,
            limit: 0,
            archived: false,
            page: OrDefault::default(),
            filter: OrDefault::default(),
            folded: false,
        };
        let views = ask(&client, rpc::JobList, &list).await;
        assert_eq!(views.jobs.len(), 1);
    }
    for waiter in waiters {
        assert!(!waiter.is_finished(), "a listing was answered only after a wait had ended");
        waiter.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_array_elements_are_folded_on_request() {
    let site = Box::pin(Site::start()).await;
    site.enrol(&NodeId::new("n1").unwrap()).await;
    let client = site.connect(site.follower).await;
    submit_array(&client, "five", 5).await;
    submit(&client, "one").await;
    for (folded, limit, expected) in [
        (false, 0, vec![(0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (0, 0)]),
        (true, 2, vec![(0, 4), (0, 0)]),
    ] {
        let list = JobList {
            active_only: false,
            limit,
            archived: false,
            page: OrDefault::default(),
            filter: OrDefault::default(),
            folded,
        };
        let views = ask(&client, rpc::JobList, &list).await;
        let reported: Vec<(u32, u32)> =
            views.jobs.iter().map(|job| (job.array_index, job.further)).collect();
        assert_eq!(reported, expected);
    }
}

/// An agent that reports its wakeups, and has one line of output.
struct Agent(mpsc::UnboundedSender<()>);

impl Service for Agent {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            if request.method == Method::NodeNudge {
                let _ = self.0.send(());
                return Ok(Wakeup {}.encode().into());
            }
            assert_eq!(request.method, Method::NodeLogs);
            Ok(LogChunk { offset: 0, data: Blob(b"hello".to_vec()), end: true }.encode().into())
        })
    }
}

async fn relay(
    connection: &Connection,
    report: &NodeReport,
    unreached: &[SocketAddr],
) -> Result<NodeOrders, Fault> {
    let silent = |it: &SocketAddr| {
        let address = it.to_string();
        let controller = None;
        UnreachedController { address, silence: Millis(60_000), controller }
    };
    let unreached = unreached.iter().map(silent).collect();
    let question = NodeRelay { report: Blob(report.encode()), unreached };
    let answer = connection.call(Method::NodeRelay, question.encode(), None).await;
    answer.map(|answer| NodeOrders::decode(&answer).unwrap()).map_err(CallError::into_fault)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_reaches_only_a_follower_gets_orders_and_is_reached() {
    let site = Box::pin(Site::start()).await;
    let node = NodeId::new("n1").unwrap();
    let credentials = site.enrol(&node).await;
    let (sender, mut nudges) = mpsc::unbounded_channel();
    let endpoint = bind(&site.env, Some(credentials), &site.trust, Arc::new(Agent(sender)));
    let connection = connect(&endpoint, &site.name, site.follower).await;

    // The hint is enough for an agent that can follow it.
    let hint = format!("leader={} controller=c1", site.leader);
    let direct = connection.call(Method::NodeReport, report(&node, 1).encode(), None).await;
    let fault = direct.unwrap_err().into_fault();
    assert_eq!((fault.code, &fault.hint), (FaultCode::NotLeader, &hint));
    let fault = relay(&connection, &report(&node, 1), &[]).await.unwrap_err();
    assert_eq!((fault.code, &fault.hint), (FaultCode::NotLeader, &hint));

    let orders = relay(&connection, &report(&node, 2), &[site.leader]).await.unwrap();
    assert_eq!((orders.node.clone(), orders.question), (node.clone(), HeartbeatSeq(2)));
    let client = site.connect(site.leader).await;
    let job = submit(&client, "one").await;
    let mut question = 3;
    let leased = loop {
        // One wakeup is for the job; others may precede it.
        tokio::time::timeout(PATIENCE, nudges.recv()).await.unwrap().unwrap();
        let report = report(&node, question);
        let orders = relay(&connection, &report, &[site.leader]).await.unwrap();
        if let Some(lease) = orders.leases.first() {
            break lease.job;
        }
        question += 1;
    };
    assert_eq!(leased, job);

    let question = JobLogs {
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
    let chunk = ask(&client, rpc::JobLogs, &question).await;
    assert_eq!(chunk.data.0, b"hello");
}

/// Repeats the request with the same call id until it is answered, as the client does.
async fn issue(connection: &Connection, method: Method, body: &[u8], call: u128) -> TokenIssued {
    let begun = Instant::now();
    loop {
        let options = CallOptions { call: Some(CallId(call)), ..CallOptions::default() };
        match connection.call_with(method, Bytes::copy_from_slice(body), options).await {
            Ok(answer) => return TokenIssued::decode(&answer).unwrap(),
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{method}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_gets_the_same_token_from_any_controller() {
    let site = Site::start().await;
    let leader = site.connect(site.leader).await;
    let follower = site.connect(site.follower).await;
    let ttl = Millis(600_000);
    let requests = [
        (
            Method::NodeEnroll,
            NodeEnroll { node: "n1".parse().unwrap(), ttl, is_engine: false }.encode(),
        ),
        (Method::NodesEnroll, NodesEnroll { names: "r[1-4]".into(), nodes_max: 0, ttl }.encode()),
        (Method::SiteInvite, SiteInvite { peer: None, ttl }.encode()),
    ];
    for (method, body) in requests {
        let (first, concurrent) =
            tokio::join!(issue(&leader, method, &body, 1), issue(&follower, method, &body, 1));
        assert_eq!(first, concurrent, "{method}");
        assert_eq!(issue(&follower, method, &body, 1).await, first, "{method}");
        assert_ne!(issue(&leader, method, &body, 2).await.token, first.token, "{method}");
    }
    let listed = ask(&leader, rpc::TokenList, &Empty {}).await;
    assert_eq!(listed.tokens.len(), 4, "two calls of each kind of enrolment");
}
