//! Heartbeats that travel beside QUIC.

use std::net::UdpSocket;

use fabric_quic::connection::Connection;
use fabric_quic::endpoint::Endpoint;
use fabric_quic::pool::SPARSE;
use specs::unit::Millis;

use crate::silence::KillableController;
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
    let listener = KillableController::start();
    let client = listener.bind_other(&agent("berlin", "n1"));
    let connection = dial(&client, &listener.endpoint).await;
    // A packet that is still unacknowledged would reveal the restart too.
    client.env().sleep(Millis(200)).await;

    let _next = listener.kill_and_restart().await;
    connection.send_heartbeat();
    // The first keep-alive follows after 25 s.
    let reason = client.env().timeout(Millis(15_000), connection.closed()).await.unwrap();
    assert!(reason.contains("reset the connection"), "{reason}");
}
