//! Requests that reach a site through a follower. Two controllers run within the test.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "a test is where the real environment is made")]

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric_quic::connection::{CallError, CallOptions, Connection};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::identity::Identity;
use fabric_quic::pki::{Authority, Credentials, KeyRequest};
use fabric_quic::redeem;
use fabric_quic::service::{NoService, Request, Service};
use fabric_quic::token::{Token, TokenKind};
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use federation_controller::raft::CutLog;
use federation_controller::{ADMIN, InitOptions, Joining, KNOWN};
use specs::codec::{Blob, Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{
    CallId, Epoch, GpuIndex, HeartbeatSeq, Incarnation, JobId, NodeId, RequestId, Revision, SiteId,
};
use specs::jobfile::{self, Format};
use specs::site::{Terms, Trust};
use specs::unit::Millis;
use specs::wire::agent::{
    Inventory, LogChunk, LogStream, NodeFacts, NodeOrders, NodeRelay, NodeReport,
    UnreachedController, Wakeup,
};
use specs::wire::client::{
    ControllerAdd, ControllerAdded, ControllerStatus, Empty, JobList, JobLogs, JobSubmit,
    JobSubmitted, JobViews, JobWait, NodeEnroll, NodesEnroll, SiteInvite, TokenIssued, TokenViews,
};
use specs::wire::method::Method;
use tempfile::TempDir;
use tokio::sync::mpsc;

const PATIENCE: Duration = Duration::from_secs(60);

struct Site {
    env: Env,
    root: TempDir,
    name: SiteId,
    trust: Arc<TrustStore>,
    users: Endpoint,
    leader: SocketAddr,
    follower: SocketAddr,
}

fn free_port() -> SocketAddr {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap()
}

fn serve(env: &Env, dir: PathBuf) {
    let env = env.clone();
    tokio::spawn(async move {
        let never = std::future::pending();
        let served = federation_controller::serve(env, &dir, CutLog::default(), |_| (), never);
        Box::pin(served).await.unwrap();
    });
}

impl Site {
    async fn start() -> Self {
        let env = Env::system();
        let name = SiteId::new("berlin").unwrap();
        let root = TempDir::new().unwrap();
        let leader = free_port();
        let follower = free_port();
        let options = InitOptions {
            site: name.clone(),
            listen: leader,
            advertise: None,
            dir: root.path().join("c1"),
            metrics: None,
            country: "DE".parse().unwrap(),
            terms: Terms::default(),
            lend: Vec::new(),
            trust: Trust::Declared,
        };
        let founded = federation_controller::init(&env, &options).unwrap();
        let admin = Credentials::load(&env, &founded.admin, ADMIN).unwrap();
        let trust = Arc::new(TrustStore::new());
        trust.trust(&name, admin.ca()).unwrap();
        serve(&env, options.dir);
        let users = bind(&env, Some(admin), &trust, Arc::new(NoService));
        let site = Self { env, root, name, trust, users, leader, follower };
        site.add_follower().await;
        site
    }

    async fn add_follower(&self) {
        let env = &self.env;
        let dir = self.root.path().join("c2");
        let listen = self.follower;
        let joining = federation_controller::prepare_member(env, &dir, listen, None);
        let Joining { key, request } = joining.unwrap();
        let question = ControllerAdd {
            address: listen.to_string(),
            csr: Blob(key.csr().to_vec()),
            request,
            replaces: None,
            oldest: KNOWN.oldest,
            newest: KNOWN.newest,
        };
        let client = self.connect(self.leader).await;
        let added: ControllerAdded = ask(&client, Method::ControllerAdd, &question).await;
        federation_controller::write_member(env, &dir, listen, None, None, &added, key).unwrap();
        serve(env, dir);
        let client = self.connect(listen).await;
        let begun = Instant::now();
        loop {
            let status: ControllerStatus = ask(&client, Method::ControllerStatus, &Empty {}).await;
            if status.leader.is_some_and(|leader| leader != added.id) {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "the follower knows no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// A user's connection to a controller, once that one is there.
    async fn connect(&self, address: SocketAddr) -> Connection {
        connect(&self.users, &self.name, address).await
    }

    async fn enrol(&self, node: &NodeId) {
        let client = self.connect(self.leader).await;
        let question = NodeEnroll { node: node.clone(), ttl: Millis(60_000) };
        let issued: TokenIssued = ask(&client, Method::NodeEnroll, &question).await;
        let token = Token::parse_as(TokenKind::Enrol, &issued.token).unwrap();
        let endpoint = bind(&self.env, None, &Arc::default(), Arc::new(NoService));
        let connection = endpoint.connect(self.leader, Expect::Pin(token.pin)).await.unwrap();
        let key = KeyRequest::create(&self.env).unwrap();
        let crypto = &self.env.crypto;
        let exporter = connection.exporter();
        let request = redeem::enrol_request(crypto, &token, &exporter, node, key.csr());
        connection.call(Method::EnrolRedeem, request.encode(), None).await.unwrap();
    }

    fn agent(&self, node: &NodeId, service: Arc<dyn Service>) -> Endpoint {
        let authority = Authority::load(&self.env, &self.root.path().join("c1/authority")).unwrap();
        let identity = Identity::Agent { site: self.name.clone(), node: node.clone() };
        let credentials = authority.credentials(&self.env, &identity).unwrap();
        bind(&self.env, Some(credentials), &self.trust, service)
    }
}

fn bind(
    env: &Env,
    credentials: Option<Credentials>,
    trust: &Arc<TrustStore>,
    service: Arc<dyn Service>,
) -> Endpoint {
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    let config = EndpointConfig { listen, credentials, trust: trust.clone() };
    Endpoint::bind(env, config, service).unwrap()
}

async fn connect(endpoint: &Endpoint, site: &SiteId, address: SocketAddr) -> Connection {
    let begun = Instant::now();
    loop {
        match endpoint.connect(address, Expect::Controller { site: site.clone() }).await {
            Ok(connection) => return connection,
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
        }
    }
}

/// Retries until there is an answer: a site that was just founded is not ready at once.
async fn ask<A: Message>(client: &Connection, method: Method, question: &impl Message) -> A {
    let begun = Instant::now();
    loop {
        match client.call(method, question.encode(), None).await {
            Ok(answer) => return A::decode(&answer).unwrap(),
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{method}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn submit(client: &Connection, request: &str) -> JobId {
    submit_array(client, request, 1).await
}

async fn submit_array(client: &Connection, request: &str, count: u32) -> JobId {
    let text = format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: x}}\nspec:\n  array: {{count: {count}}}\n  \
         class: training\n  resources: {{gpus: {{count: 1}}}}\n  run: {{command: [\"x\"]}}\n"
    );
    let spec = Arc::new(jobfile::read(&text, Format::Yaml, "x.yaml").unwrap());
    let question = JobSubmit { request: RequestId::new(request).unwrap(), spec };
    let submitted: JobSubmitted = ask(client, Method::JobSubmit, &question).await;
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
        let views: JobViews = ask(&client, Method::JobList, &list).await;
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
        let views: JobViews = ask(&client, Method::JobList, &list).await;
        let told: Vec<(u32, u32)> =
            views.jobs.iter().map(|job| (job.array_index, job.further)).collect();
        assert_eq!(told, expected);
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

fn report(node: &NodeId, question: u64) -> NodeReport {
    let class = "b200".parse().unwrap();
    let gpu = GpuInfo { index: GpuIndex(0), class, uuid: String::new(), memory_mib: 0 };
    NodeReport {
        node: node.clone(),
        incarnation: Incarnation(1),
        question: HeartbeatSeq(question),
        obeyed: Revision(0),
        answered: HeartbeatSeq(0),
        inventory: Inventory {
            source: InventorySource::Declared,
            gpus: vec![gpu],
            address: "127.0.0.1".into(),
            version: "test".into(),
            facts: OrDefault(NodeFacts::default()),
        },
        attempts: Vec::new(),
        health: Vec::new(),
        heeds_permits: true,
        checkpoints: Vec::new(),
        trouble: None,
        heeds_limits: true,
        process: 0,
        machine: 0,
        reboot: None,
        follows_renames: false,
        features: Vec::new(),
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
    site.enrol(&node).await;
    let (sender, mut nudges) = mpsc::unbounded_channel();
    let endpoint = site.agent(&node, Arc::new(Agent(sender)));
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
    };
    let chunk: LogChunk = ask(&client, Method::JobLogs, &question).await;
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
        (Method::NodeEnroll, NodeEnroll { node: "n1".parse().unwrap(), ttl }.encode()),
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
    let listed: TokenViews = ask(&leader, Method::TokenList, &Empty {}).await;
    assert_eq!(listed.tokens.len(), 4, "two calls of each kind of enrolment");
}
