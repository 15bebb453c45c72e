//! Heartbeats that travel beside QUIC.

use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_quic::connection::Connection;
use fabric_quic::endpoint::{BindError, Endpoint, EndpointConfig};
use fabric_quic::env::Env;
use fabric_quic::pool::SPARSE;
use fabric_quic::service::NoService;
use specs::unit::Millis;

use crate::silence::env_with_cable;
use crate::support::{ANY_PORT, Site, agent, controller, expect_controller};

async fn dial(client: &Endpoint, server: &Endpoint) -> Connection {
    let address = server.local_address().to_string();
    client.reach(&address, &expect_controller("berlin"), SPARSE).await.unwrap()
}

#[tokio::test]
async fn only_the_dialers_own_heartbeats_count() {
    let berlin = Site::new("berlin");
    let (server, mut events) = berlin.serve(&controller("berlin", 1));
    let client = berlin.ask(&agent("berlin", "n1"));
    let dialed = dial(&client, &server).await;
    let accepted = events.connected.recv().await.unwrap();

    let fields = [accepted.id(), dialed.id(), 99].map(u64::to_be_bytes).concat();
    let forged = [b"\xc0Swhb", &fields[..], &[0; 32]].concat();
    let forger = UdpSocket::bind(ANY_PORT).unwrap();
    forger.send_to(&forged, server.local_address()).unwrap();
    dialed.send_heartbeat();
    dialed.send_heartbeat();
    while accepted.heartbeats_received() < 2 {
        berlin.env.sleep(Millis(1)).await;
    }
    assert_eq!(accepted.heartbeats_received(), 2);
    let mut refusal = [0; 64];
    assert!(forger.recv(&mut refusal).unwrap() < forged.len());
}

#[tokio::test]
async fn heartbeat_reveals_a_restarted_listener() {
    let (env, cut) = env_with_cable();
    let berlin = Site::with_env(env, "berlin");
    let credentials = berlin.credentials(&controller("berlin", 1));
    let server = berlin.bind(Some(credentials.clone()), Arc::new(NoService));
    let listen = server.local_address();
    let unharmed = Env::system();
    let bind = |listen, credentials| {
        let config =
            EndpointConfig { listen, credentials: Some(credentials), trust: berlin.trust.clone() };
        Endpoint::bind(&unharmed, config, Arc::new(NoService))
    };
    let client = bind(ANY_PORT, berlin.credentials(&agent("berlin", "n1"))).unwrap();
    let connection = dial(&client, &server).await;
    // A packet that is still unacknowledged would reveal the restart too.
    unharmed.sleep(Millis(200)).await;

    cut.store(true, Ordering::SeqCst);
    drop(server);
    let _next = loop {
        match bind(listen, credentials.clone()) {
            Ok(next) => break next,
            Err(BindError::InUse { .. }) => unharmed.sleep(Millis(5)).await,
            Err(error) => panic!("{error}"),
        }
    };
    connection.send_heartbeat();
    // The first keep-alive follows after 25 s.
    let reason = unharmed.timeout(Millis(15_000), connection.closed()).await.unwrap();
    assert!(reason.contains("reset the connection"), "{reason}");
}
