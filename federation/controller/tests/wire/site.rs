//! A site with a leader and a follower, and the calls that the tests share.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fabric_quic::connection::{CallError, Connection};
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::{Credentials, KeyRequest};
use fabric_quic::redeem;
use fabric_quic::service::{NoService, Service};
use fabric_quic::token::{Token, TokenKind};
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use federation_controller::{ADMIN, InitOptions, Joining, KNOWN, MemberOptions};
use federation_harness::free_port;
use specs::codec::{Blob, Message, OrDefault};
use specs::fault::Fault;
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{GpuIndex, HeartbeatSeq, NodeId, RequestId, SiteId};
use specs::job::JobSpec;
use specs::jobfile::{self, Format};
use specs::site::{IsolationPolicy, Terms, Trust};
use specs::unit::Millis;
use specs::wire::agent::{Inventory, NodeFacts, NodeReport};
use specs::wire::client::{ControllerAdd, Empty, JobList, JobSubmit, NodeEnroll};
use specs::wire::method::{Method, Rpc, rpc};
use tempfile::TempDir;

use crate::controller::Controller;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Site {
    /// The first field, so that the controllers stop before their directories are removed.
    controllers: Vec<Controller>,
    pub(crate) env: Env,
    pub(crate) root: TempDir,
    pub(crate) name: SiteId,
    pub(crate) trust: Arc<TrustStore>,
    pub(crate) admin: Credentials,
    users: Endpoint,
    pub(crate) leader: SocketAddr,
    pub(crate) follower: SocketAddr,
}

pub(crate) struct Caller {
    connection: Connection,
    _endpoint: Endpoint,
}

impl Deref for Caller {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST).unwrap()).into()
}

impl Site {
    pub(crate) async fn start() -> Self {
        let env = Env::system();
        let name = SiteId::new("berlin").unwrap();
        let root = TempDir::new().unwrap();
        let leader = free_address();
        let follower = free_address();
        let options = InitOptions {
            next_key: None,
            store: None,
            site: name.clone(),
            listen: leader,
            advertise: None,
            dir: root.path().join("c1"),
            metrics: None,
            country: Some("DE".parse().unwrap()),
            terms: Terms::default(),
            lend: Vec::new(),
            trust: Trust::Declared,
            isolation: IsolationPolicy::default(),
        };
        let founded = federation_controller::init(&env, &options).unwrap();
        let admin = Credentials::load(&env, &founded.admin, ADMIN).unwrap();
        let trust = Arc::new(TrustStore::new());
        trust.trust(&name, admin.ca()).unwrap();
        let controllers = vec![Controller::start(&env, options.dir)];
        let users = bind(&env, Some(admin.clone()), &trust, Arc::new(NoService));
        let mut site = Self { controllers, env, root, name, trust, admin, users, leader, follower };
        site.add_follower().await;
        site
    }

    async fn add_follower(&mut self) {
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
        let added = ask(&client, rpc::ControllerAdd, &question).await;
        let options = MemberOptions {
            listen,
            advertise: None,
            metrics: None,
            store: None,
            tables: String::new(),
        };
        federation_controller::write_member(env, &dir, &options, &added, key).unwrap();
        self.controllers.push(Controller::start(env, dir));
        let client = self.connect(listen).await;
        let begun = Instant::now();
        loop {
            let status = ask(&client, rpc::ControllerStatus, &Empty {}).await;
            if status.leader.is_some_and(|leader| leader != added.id) {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "the follower knows no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// A user's connection to a controller, once that one is there.
    pub(crate) async fn connect(&self, address: SocketAddr) -> Connection {
        connect(&self.users, &self.name, address).await
    }

    pub(crate) async fn enrol(&self, node: &NodeId) -> Credentials {
        let client = self.connect(self.leader).await;
        let question = NodeEnroll { node: node.clone(), ttl: Millis(60_000), is_engine: false };
        let issued = ask(&client, rpc::NodeEnroll, &question).await;
        let token = Token::parse_as(TokenKind::Enrol, &issued.token).unwrap();
        let endpoint = bind(&self.env, None, &Arc::default(), Arc::new(NoService));
        let connection = endpoint.connect(self.leader, Expect::Pin(token.pin)).await.unwrap();
        let key = KeyRequest::create(&self.env).unwrap();
        let crypto = &self.env.crypto;
        let exporter = connection.exporter();
        let request = redeem::enrol_request(crypto, &token, &exporter, node, key.csr());
        let accept = call(&connection, rpc::EnrolRedeem, &request).await.unwrap();
        key.into_credentials(&accept.certificate.0, &accept.ca.0).unwrap()
    }

    /// A connection of the holder of `credentials`, with an endpoint of its own.
    pub(crate) async fn connect_as(
        &self,
        credentials: &Credentials,
        address: SocketAddr,
    ) -> Caller {
        let endpoint = bind(&self.env, Some(credentials.clone()), &self.trust, Arc::new(NoService));
        Caller { connection: connect(&endpoint, &self.name, address).await, _endpoint: endpoint }
    }
}

pub(crate) fn bind(
    env: &Env,
    credentials: Option<Credentials>,
    trust: &Arc<TrustStore>,
    service: Arc<dyn Service>,
) -> Endpoint {
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    let config = EndpointConfig { listen, credentials, trust: trust.clone() };
    Endpoint::bind(env, config, service).unwrap()
}

pub(crate) async fn connect(endpoint: &Endpoint, site: &SiteId, address: SocketAddr) -> Connection {
    let begun = Instant::now();
    loop {
        match endpoint.connect(address, Expect::Controller { site: site.clone() }).await {
            Ok(connection) => return connection,
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
        }
    }
}

/// Retries until there is an answer: a site that was just founded is not ready at once.
pub(crate) async fn ask<R: Rpc>(client: &Connection, _: R, question: &R::Request) -> R::Answer {
    let method = R::METHOD;
    let begun = Instant::now();
    loop {
        match client.call(method, question.encode(), None).await {
            Ok(answer) => return R::Answer::decode(&answer).unwrap(),
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{method}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The answer or the refusal. Temporary faults are retried, as the client does.
pub(crate) async fn call_raw(
    client: &Connection,
    method: Method,
    body: &[u8],
) -> Result<Bytes, Fault> {
    let begun = Instant::now();
    loop {
        match client.call(method, body.to_vec(), None).await.map_err(CallError::into_fault) {
            Err(fault) if fault.code.is_retryable() && !client.is_closed() => {
                assert!(begun.elapsed() < PATIENCE, "{method}: {fault}");
            }
            answer => return answer,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn call<R: Rpc>(
    client: &Connection,
    _: R,
    question: &R::Request,
) -> Result<R::Answer, Fault> {
    Ok(R::Answer::decode(&call_raw(client, R::METHOD, &question.encode()).await?).unwrap())
}

pub(crate) async fn await_that(description: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < PATIENCE, "not true in time: {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A job for one GPU. `more` are further fields of its `spec`, in the flow style of YAML.
pub(crate) fn job(name: &str, more: &str) -> Arc<JobSpec> {
    let text = format!(
        "{{apiVersion: spillway/v1, kind: Job, metadata: {{name: {name}}}, spec: {{class: training, \
         resources: {{gpus: {{count: 1}}}}, run: {{command: [x], env: {{KEY: value-of-{name}}}}}, \
         {more}}}}}"
    );
    Arc::new(jobfile::read(&text, Format::Yaml, "x.yaml").unwrap())
}

pub(crate) fn submission(request: &str, spec: Arc<JobSpec>) -> JobSubmit {
    JobSubmit { request: RequestId::new(request).unwrap(), spec }
}

/// A request for all jobs.
pub(crate) fn job_list() -> JobList {
    JobList::decode(&[]).unwrap()
}

/// The report of a node with one GPU and no attempts.
pub(crate) fn report(node: &NodeId, question: u64) -> NodeReport {
    let class = "b200".parse().unwrap();
    let gpu = GpuInfo { index: GpuIndex(0), class, uuid: String::new(), memory_mib: 0 };
    let inventory = Inventory {
        source: InventorySource::Declared,
        gpus: vec![gpu],
        address: "127.0.0.1".into(),
        version: "test".into(),
        facts: OrDefault(NodeFacts::default()),
    };
    NodeReport { question: HeartbeatSeq(question), ..NodeReport::sample(node.clone(), inventory) }
}
