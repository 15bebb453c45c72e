//! A site of three controllers, each a process, and a user who submits jobs.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric_quic::connection::Connection;
use fabric_quic::endpoint::{Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::{Credentials, KeyRequest};
use fabric_quic::redeem;
use fabric_quic::service::NoService;
use fabric_quic::token::{Token, TokenKind};
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::Expect;
use federation_client::SubmitLane;
use federation_controller::ADMIN;
use federation_harness::{Operator, Process, Programs, Site, free_port, wait_for};
use specs::codec::Message;
use specs::id::{NodeId, RequestId, SiteId};
use specs::job::JobSpec;
use specs::jobfile::{self, Format};
use specs::wire::client::JobSubmit;
use specs::wire::method::Method;

use crate::load::Loop;
use crate::measure::target_directory;

/// Bytes of a job as the log holds it, but for ids and times.
const JOB_BYTES: usize = 256;
const INIT_FLAGS: &[&str] =
    &["--country=DE", "--trust=declared", "--no-store", "--node-lease=15s", "--loan-term=90s"];
const CONTROLLERS: usize = 3;
const PATIENCE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The `federation` program: `FEDERATION`, or that of this benchmark's profile.
pub(crate) fn program() -> PathBuf {
    let named = std::env::var_os("FEDERATION").map(PathBuf::from);
    let path = named.unwrap_or_else(|| target_directory().join("federation"));
    let advice = "run `cargo build --release`, or set FEDERATION";
    assert!(path.is_file(), "{} does not exist: {advice}", path.display());
    path
}

pub(crate) struct Cluster {
    env: Env,
    site: SiteId,
    commands: Site,
    authority: Vec<u8>,
    /// The user's.
    endpoint: Endpoint,
    controllers: Vec<Process>,
    job: Arc<JobSpec>,
}

impl Cluster {
    pub(crate) async fn start(program: &Path, root: &Path) -> Self {
        std::fs::create_dir(root).unwrap();
        let mut operator = Operator::new(Programs::beside(program), &root.join("config.toml"));
        // As root, controllers would raise their priority above that of etcd and the clients.
        if rustix::process::geteuid().is_root() {
            operator.wrapper = vec!["setpriv".into(), "--bounding-set=-sys_nice".into()];
        }
        let site = SiteId::new("berlin").unwrap();
        let commands = operator.site(site.as_str()).timeout(PATIENCE);
        let mut controllers = Vec::new();
        for nth in 1..=CONTROLLERS {
            let name = format!("c{nth}");
            let dir = root.join(&name);
            let listen = format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST).unwrap());
            let set_up = if nth == 1 {
                commands.init(&dir, &listen).args(INIT_FLAGS)
            } else {
                commands.add_controller(&dir, &listen)
            };
            set_up.run().unwrap();
            controllers
                .push(operator.serve(&dir).spawn(&name, &dir.with_extension("log")).unwrap());
            settle(&commands, nth);
        }
        let env = Env::system();
        let credentials = Credentials::load(&env, &root.join("c1/admin"), ADMIN).unwrap();
        let authority = credentials.ca().to_vec();
        let endpoint = endpoint(&env, &site, &authority, Some(credentials));
        let job = Arc::new(job());
        let cluster = Self { env, site, commands, authority, endpoint, controllers, job };
        cluster.enrol_a_node().await;
        cluster
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.controllers.iter().map(Process::pid).collect()
    }

    async fn connect(&self, address: SocketAddr) -> Connection {
        let begun = Instant::now();
        loop {
            let expect = Expect::Controller { site: self.site.clone() };
            match self.endpoint.connect(address, expect).await {
                Ok(connection) => return connection,
                Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A site without any node refuses jobs; one that waits for a node queues them.
    async fn enrol_a_node(&self) {
        let node = NodeId::new("n1").unwrap();
        let token = self.commands.enroll(node.as_str()).run().unwrap();
        let token = Token::parse_as(TokenKind::Enrol, token.trim()).unwrap();
        let endpoint = endpoint(&self.env, &self.site, &self.authority, None);
        let leader = settle(&self.commands, CONTROLLERS);
        let connection = endpoint.connect(leader, Expect::Pin(token.pin)).await.unwrap();
        let key = KeyRequest::create(&self.env).unwrap();
        let exporter = connection.exporter();
        let crypto = &self.env.crypto;
        let request = redeem::enrol_request(crypto, &token, &exporter, &node, key.csr());
        connection.call(Method::EnrolRedeem, request.encode(), None).await.unwrap();
    }
}

/// Waits until there are that many voters. Returns where the leader is.
fn settle(site: &Site, voters: usize) -> SocketAddr {
    let leader =
        wait_for(PATIENCE, POLL_INTERVAL, || site.leader().filter(|_| site.voters() == voters));
    leader.expect("all controllers vote, and one leads").parse().unwrap()
}

fn endpoint(env: &Env, site: &SiteId, authority: &[u8], own: Option<Credentials>) -> Endpoint {
    let trust = Arc::new(TrustStore::new());
    trust.trust(site, authority).unwrap();
    let listen = (Ipv4Addr::LOCALHOST, 0).into();
    let config = EndpointConfig { listen, credentials: own, trust };
    Endpoint::bind(env, config, Arc::new(NoService)).unwrap()
}

/// As the `federation` command makes them.
fn request(env: &Env) -> RequestId {
    let time = env.clock.wall().0;
    let chance = env.random_u64();
    RequestId::new(&format!("cli-{time:012x}{chance:016x}")).unwrap()
}

/// A job of [`JOB_BYTES`] bytes.
fn job() -> JobSpec {
    let text = "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: bench}\nspec:\n  \
                class: simulation\n  resources: {gpus: {count: 1}}\n  \
                run: {command: [\"/opt/simulate\", \"x\"]}\n";
    let mut spec = jobfile::read(text, Format::Yaml, "bench.yaml").unwrap();
    let missing = JOB_BYTES.saturating_sub(spec.encode().len());
    spec.command[1] = "x".repeat(missing);
    spec.check().unwrap();
    let bytes = spec.encode().len();
    assert!((JOB_BYTES - 2..=JOB_BYTES + 2).contains(&bytes), "{bytes}");
    spec
}

pub(crate) struct Client {
    env: Env,
    lane: Arc<SubmitLane>,
    job: Arc<JobSpec>,
}

/// As many clients as asked, over at most `connections` connections to the leader.
pub(crate) async fn loops(cluster: &Cluster, clients: usize, connections: usize) -> Vec<Loop> {
    let mut lanes = Vec::new();
    let leader = settle(&cluster.commands, CONTROLLERS);
    for _ in 0..clients.min(connections) {
        let connection = cluster.connect(leader).await;
        lanes.push(Arc::new(SubmitLane::open(&cluster.env, &connection).await.unwrap()));
    }
    let client = |number: usize| {
        let lane = lanes[number % lanes.len()].clone();
        Loop::Site(Client { env: cluster.env.clone(), lane, job: cluster.job.clone() })
    };
    (0..clients).map(client).collect()
}

impl Client {
    pub(crate) async fn write(&mut self) -> bool {
        let submit = JobSubmit { request: request(&self.env), spec: self.job.clone() };
        self.lane.submit(submit).await.is_ok()
    }
}
