//! Timeouts of connections, on a paused clock that skips each wait.

use std::sync::atomic::Ordering;

use fabric_quic::connection::CallError;
use fabric_quic::endpoint::ConnectError;
use fabric_quic::settings::{HANDSHAKE_SPAN, IDLE_SPAN};
use specs::unit::Millis;
use specs::wire::method::Method;

use crate::silence::env_with_cable;
use crate::support::{Site, controller, expect_controller, user};

#[tokio::test]
async fn silence_makes_an_answer_unknown_and_then_the_connection_lost() {
    let (env, cut) = env_with_cable();
    let berlin = Site::with_env(env, "berlin");
    let (server, mut events) = berlin.serve(&controller("berlin", 1));
    let client = berlin.ask(&user("berlin", "admin"));
    let address = server.local_address();
    let connection = client.connect(address, expect_controller("berlin")).await.unwrap();
    let seen = events.connected.recv().await.unwrap();
    connection.call(Method::JobSubmit, "", None).await.unwrap();

    tokio::time::pause();
    cut.store(true, Ordering::SeqCst);
    let start = tokio::time::Instant::now();
    let error = connection.call(Method::JobSubmit, "x", Some(Millis(500))).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown(_)), "{error}");
    assert!((500..510).contains(&start.elapsed().as_millis()));
    assert!(!connection.is_closed());

    assert!(connection.closed().await.contains("stopped responding"));
    assert!(seen.closed().await.contains("stopped responding"));
    events.disconnected.recv().await.unwrap();
    assert!(start.elapsed().as_millis() <= 3 * u128::from(IDLE_SPAN.0));
    let error = connection.call(Method::JobSubmit, "x", None).await.unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "{error}");

    let start = tokio::time::Instant::now();
    let error = client.connect(address, expect_controller("berlin")).await.unwrap_err();
    assert_eq!(error, ConnectError::Timeout);
    let span = u128::from(HANDSHAKE_SPAN.0);
    assert!((span..span + 10).contains(&start.elapsed().as_millis()));
}

#[tokio::test]
async fn an_idle_connection_is_kept_alive() {
    let berlin = Site::new("berlin");
    let (server, _events) = berlin.serve(&controller("berlin", 1));
    let client = berlin.ask(&user("berlin", "admin"));
    let connection =
        client.connect(server.local_address(), expect_controller("berlin")).await.unwrap();
    tokio::time::pause();
    client.env().sleep(IDLE_SPAN.times(10)).await;
    assert_eq!(connection.close_reason(), None);
    connection.call(Method::JobSubmit, "", None).await.unwrap();
}
