//! Holders of certificates follow the records of their site's keys.

use std::fs;
use std::sync::Arc;

use fabric_core::identity::Identity;
use fabric_core::trust::Refusal;
use fabric_quic::connection::Connection;
use fabric_quic::endpoint::{ConnectError, Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pki::{Authority, Credentials};
use fabric_quic::renew::ask_late;
use fabric_quic::service::Service;
use fabric_quic::trust::{TrustStore, rotation};
use fabric_quic::verify::Expect;
use specs::fault::FaultCode;
use specs::wire::method::Method;
use specs::wire::rotation::{KeyChain, RECORDS_MAX};
use tempfile::TempDir;

use crate::renew::Renewer;
use crate::support::{ANY_PORT, TestService, agent, controller, expect_controller, site};

/// The keys of a site, and the directory of an agent that has enrolled under the first.
struct RotatingSite {
    env: Env,
    keys: Vec<Authority>,
    directory: TempDir,
}

impl RotatingSite {
    fn new(key_count: usize) -> Self {
        let env = Env::system();
        let keys: Vec<_> =
            (0..key_count).map(|_| Authority::create(&env, &site("berlin")).unwrap()).collect();
        let directory = tempfile::tempdir().unwrap();
        let credentials = keys[0].credentials(&env, &agent("berlin", "n01")).unwrap();
        credentials.save(directory.path(), "agent").unwrap();
        Self { env, keys, directory }
    }

    /// The chain through the keys with these indexes. The last one is offline.
    fn chain(&self, path: &[usize]) -> KeyChain {
        path.windows(2).fold(KeyChain::default(), |chain, pair| {
            rotation::extend(&chain, &self.keys[pair[0]], self.keys[pair[1]].pin()).unwrap()
        })
    }

    fn controller(&self, key: usize, path: &[usize]) -> Endpoint {
        let authority = self.keys[key].clone();
        let credentials = authority.credentials(&self.env, &controller("berlin", 1)).unwrap();
        let trust = Arc::new(TrustStore::new());
        trust.install(&site("berlin"), authority.certificate(), &self.chain(path)).unwrap();
        let renewer = Renewer { env: self.env.clone(), authority, trust: trust.clone() };
        self.bind(credentials, trust, renewer)
    }

    fn saved(&self) -> Credentials {
        Credentials::load(&self.env, self.directory.path(), "agent").unwrap()
    }

    fn start(&self, credentials: Credentials) -> Endpoint {
        let trust = Arc::new(TrustStore::new());
        trust.trust(&site("berlin"), credentials.ca()).unwrap();
        self.bind(credentials, trust, TestService::new().0)
    }

    fn bind(&self, own: Credentials, trust: Arc<TrustStore>, service: impl Service) -> Endpoint {
        let config = EndpointConfig { listen: ANY_PORT, credentials: Some(own), trust };
        Endpoint::bind(&self.env, config, Arc::new(service)).unwrap()
    }

    /// Starts the agent from its directory, for one connection.
    async fn visit(&self, server: &Endpoint) -> Result<(), ConnectError> {
        dial(&self.start(self.saved()), server).await.map(drop)
    }
}

async fn dial(client: &Endpoint, server: &Endpoint) -> Result<Connection, ConnectError> {
    client.connect(server.local_address(), expect_controller("berlin")).await
}

#[tokio::test]
async fn an_agent_catches_up_with_its_own_key_and_then_refuses_replaced_keys() {
    let berlin = RotatingSite::new(4);
    let old = berlin.controller(0, &[0, 1]);
    berlin.visit(&old).await.unwrap();
    let before = berlin.saved();
    berlin.visit(&berlin.controller(2, &[0, 1, 2, 3])).await.unwrap();
    let after = berlin.saved();
    assert_eq!(after.ca(), berlin.keys[2].certificate());
    assert_eq!(after.key_id(&berlin.env), before.key_id(&berlin.env));
    assert_eq!(after.founding_ca(), before.ca());
    for stale in [old, berlin.controller(1, &[0, 1, 2])] {
        assert_eq!(berlin.visit(&stale).await, Err(ConnectError::Untrusted(Refusal::Replaced)));
    }
}

#[tokio::test]
async fn the_old_key_cannot_name_another_successor() {
    let berlin = RotatingSite::new(4);
    berlin.visit(&berlin.controller(0, &[0, 1])).await.unwrap();
    berlin.visit(&berlin.controller(0, &[0, 2])).await.unwrap();
    let other = berlin.controller(2, &[0, 2, 3]);
    assert_eq!(berlin.visit(&other).await, Err(ConnectError::Untrusted(Refusal::UnannouncedKey)));
    let addresses = [other.local_address().to_string()];
    ask_late(&berlin.env, &berlin.saved(), &addresses).await.unwrap_err();
    assert_eq!(berlin.saved().chain().next_key().unwrap().0, berlin.keys[1].pin());
}

#[tokio::test]
async fn a_restart_between_the_record_and_the_renewal_completes_the_rotation() {
    let berlin = RotatingSite::new(3);
    let uninformed = berlin.saved();
    berlin.saved().with_chain(berlin.chain(&[0, 1, 2])).save_in_place().unwrap();
    uninformed.save_in_place().unwrap();
    let refused = berlin.visit(&berlin.controller(0, &[0, 1])).await.unwrap_err();
    assert_eq!(refused.code(), Ok(FaultCode::Unreachable));
    berlin.visit(&berlin.controller(1, &[0, 1, 2])).await.unwrap();
    assert_eq!(berlin.saved().ca(), berlin.keys[1].certificate());
}

#[tokio::test]
async fn a_connected_agent_receives_the_hash_of_a_prepared_key() {
    let berlin = RotatingSite::new(2);
    let server = berlin.controller(0, &[]);
    let client = berlin.start(berlin.saved());
    let connection = dial(&client, &server).await.unwrap();
    let chain = berlin.chain(&[0, 1]);
    server.trust().install(&site("berlin"), berlin.keys[0].certificate(), &chain).unwrap();
    connection.closed().await;
    dial(&client, &server).await.unwrap();
    assert_eq!(*berlin.saved().chain(), chain);
}

#[tokio::test]
async fn a_rotation_closes_connections_with_controllers_but_not_with_stores() {
    let berlin = RotatingSite::new(3);
    let identity = Identity::Store { site: site("berlin"), name: "s1".parse().unwrap() };
    let store = berlin.start(berlin.keys[0].credentials(&berlin.env, &identity).unwrap());
    let expect = Expect::Store { site: site("berlin"), name: "s1".parse().unwrap() };
    let old = berlin.controller(0, &[0, 1]);
    let client = berlin.start(berlin.saved());
    let control = dial(&client, &old).await.unwrap();
    let transfer = client.connect(store.local_address(), expect).await.unwrap();
    let new = berlin.controller(1, &[0, 1, 2]);
    dial(&client, &new).await.unwrap();
    dial(&store, &new).await.unwrap();
    control.closed().await;
    assert!(transfer.is_under_replaced_key(client.trust()));
    transfer.call(Method::BlockGet, "block", None).await.unwrap();
}

#[tokio::test]
async fn the_longest_chain_fits_into_a_handshake() {
    let berlin = RotatingSite::new(RECORDS_MAX + 1);
    let path: Vec<usize> = (0..=RECORDS_MAX).collect();
    let server = berlin.controller(RECORDS_MAX - 1, &path);
    let chain = server.trust().chain(&site("berlin"));
    rotation::extend(&chain, &berlin.keys[RECORDS_MAX], [0; 32]).unwrap_err();
    let own = berlin.keys[RECORDS_MAX - 1].credentials(&berlin.env, &agent("berlin", "n02"));
    dial(&berlin.start(own.unwrap().with_chain(chain)), &server).await.unwrap();
}

#[test]
fn a_fallback_file_adds_its_records() {
    let berlin = RotatingSite::new(3);
    let path = berlin.directory.path();
    let informed = berlin.saved().with_chain(berlin.chain(&[0, 1, 2]));
    informed.save_certificate(path, "fallback").unwrap();
    assert_eq!(berlin.saved().with_fallback(path.join("fallback.pem")).chain(), informed.chain());
    fs::write(path.join("fallback.pem"), "damaged").unwrap();
    assert!(berlin.saved().with_fallback(path.join("fallback.pem")).chain().records.is_empty());
}
