//! The identity of a store.

use fabric_core::identity::Identity;
use fabric_quic::endpoint::ConnectError;
use fabric_quic::verify::Expect;
use specs::fault::FaultCode;
use specs::wire::method::Method;

use crate::support::{Site, agent, controller, expect_controller, site, user};

fn store(site_name: &str, name: &str) -> Identity {
    Identity::Store { site: site(site_name), name: name.parse().unwrap() }
}

fn expect_store(site_name: &str, name: &str) -> Expect {
    Expect::Store { site: site(site_name), name: name.parse().unwrap() }
}

#[tokio::test]
async fn certificate_of_a_store_names_it_to_its_controller() {
    let berlin = Site::new("berlin");
    let (server, mut events) = berlin.serve(&controller("berlin", 1));
    let client = berlin.ask(&store("berlin", "s1"));
    let connection =
        client.connect(server.local_address(), expect_controller("berlin")).await.unwrap();
    assert_eq!(events.connected.recv().await.unwrap().peer(), &store("berlin", "s1"));
    connection.call(Method::StoreReport, "report", None).await.unwrap();
    for method in [Method::JobSubmit, Method::NodeReport] {
        let error = connection.call(method, "request", None).await.unwrap_err();
        assert_eq!(error.into_fault().code, FaultCode::Forbidden, "{method}");
    }
}

#[tokio::test]
async fn store_serves_its_own_site_and_the_stores_of_peers() {
    let berlin = Site::new("berlin");
    let giga = Site::new("giga");
    berlin.peer_with(&giga);
    let (server, _events) = berlin.serve(&store("berlin", "s1"));
    for (client, is_served) in [
        (berlin.ask(&user("berlin", "ada")), true),
        (berlin.ask(&agent("berlin", "n01")), true),
        (berlin.ask(&store("berlin", "s2")), true),
        (giga.ask(&store("giga", "s1")), true),
        (berlin.ask(&controller("berlin", 1)), false),
        (giga.ask(&user("giga", "bob")), false),
        (giga.ask(&agent("giga", "g01")), false),
    ] {
        let connected = client.connect(server.local_address(), expect_store("berlin", "s1")).await;
        let is_answered = match connected {
            Ok(connection) => connection.call(Method::FolderOpen, "id", None).await.is_ok(),
            Err(_) => false,
        };
        assert_eq!(is_answered, is_served, "{}", client.identity());
    }
}

#[tokio::test]
async fn only_the_named_store_meets_the_expectation() {
    let berlin = Site::new("berlin");
    let client = berlin.ask(&user("berlin", "ada"));
    for (identity, expect) in [
        (store("berlin", "s2"), expect_store("berlin", "s1")),
        (agent("berlin", "s1"), expect_store("berlin", "s1")),
        (controller("berlin", 1), expect_store("berlin", "s1")),
        (store("berlin", "s1"), expect_controller("berlin")),
    ] {
        let (server, _events) = berlin.serve(&identity);
        let error = client.connect(server.local_address(), expect).await.unwrap_err();
        assert!(matches!(error, ConnectError::Untrusted(_)), "{identity}: {error}");
    }
}
