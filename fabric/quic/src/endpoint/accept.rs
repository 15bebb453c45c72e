//! Accepts connections at the rate at which handshakes complete. A dialer that has waited too long
//! for its turn is refused, so that no handshake is computed for one that has given up.

use std::collections::VecDeque;
use std::sync::Arc;

use fabric_core::identity::Role;
use quinn::{Incoming, ServerConfig};
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{CloseUnlessUp, ConnectError};
use crate::connection::Connection;
use crate::connection::serve::{self, Shared, Watch};
use crate::env::Berth;
use crate::settings::{
    CROWDED_FROM, HANDSHAKE_SPAN, HANDSHAKE_WAIT_MAX, HANDSHAKES_MAX, RETRY_BELOW,
};
use crate::trust::Changes;
use crate::verify::Usage;

/// A handshake that the other side abandons after this long has received no response.
const UNFINISHED_SPAN: Millis = Millis(HANDSHAKE_SPAN.0 / 2);
/// A handshake whose task waits this long for a thread shows that the endpoint is overloaded.
const OWN_DELAY_MIN: Millis = Millis(250);

struct WaitingDialer {
    incoming: Incoming,
    refuse_at: Instant,
}

/// Runs until the endpoint is closed.
pub(super) async fn run(quinn: quinn::Endpoint, shared: Arc<Shared>) {
    let env = &shared.env;
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut waiting = VecDeque::<WaitingDialer>::new();
    loop {
        let now = env.clock.now();
        while let Some(overdue) = waiting.pop_front_if(|first| first.refuse_at <= now) {
            overdue.incoming.refuse();
        }
        let first_wait = waiting.front().map(|first| first.refuse_at.since(now));
        let incoming = tokio::select! {
            biased;
            Ok(permit) = permits.clone().acquire_owned(), if first_wait.is_some() => {
                if let Some(first) = waiting.pop_front() {
                    spawn_handshake(&quinn, &shared, first.incoming, permit);
                }
                continue;
            }
            incoming = quinn.accept() => incoming,
            () = env.sleep(first_wait.unwrap_or_default()), if first_wait.is_some() => continue,
        };
        let Some(incoming) = incoming else { return };
        let is_loaded = permits.available_permits() < RETRY_BELOW;
        if is_loaded {
            shared.unfinished.lock().handle_own_delay(env.clock.now());
        }
        if is_loaded && !incoming.remote_address_validated() && incoming.may_retry() {
            // Spoofed addresses must not use up the permits. It may retry, so this cannot fail.
            let _ = incoming.retry();
        } else if is_loaded && shared.is_member(incoming.remote_address()) {
            // Without its Raft group, the controller cannot serve those who wait.
            let handshake =
                Handshake { incoming, config: None, changes: shared.trust.changes(), permit: None };
            env.spawn_home(serve_dialer(shared.clone(), handshake));
        } else {
            let refuse_at = env.clock.now().after(HANDSHAKE_WAIT_MAX);
            waiting.push_back(WaitingDialer { incoming, refuse_at });
        }
    }
}

struct Handshake {
    incoming: Incoming,
    /// None for the endpoint's usual one.
    config: Option<Arc<ServerConfig>>,
    changes: Changes,
    permit: Option<OwnedSemaphorePermit>,
}

fn spawn_handshake(
    quinn: &quinn::Endpoint,
    shared: &Arc<Shared>,
    incoming: Incoming,
    permit: OwnedSemaphorePermit,
) {
    let is_crowded =
        quinn.open_connections() >= CROWDED_FROM && !shared.is_member(incoming.remote_address());
    let config = shared.crowded.get().filter(|_| is_crowded).cloned();
    let handshake =
        Handshake { incoming, config, changes: shared.trust.changes(), permit: Some(permit) };
    let spawned_at = shared.env.clock.now();
    let serving = shared.clone();
    shared.env.spawn_apart(async move {
        let now = serving.env.clock.now();
        if now.since(spawned_at) >= OWN_DELAY_MIN {
            serving.unfinished.lock().handle_own_delay(now);
        }
        serve_dialer(serving, handshake).await;
    });
}

/// Opens the connection, and serves it.
async fn serve_dialer(shared: Arc<Shared>, handshake: Handshake) {
    let Handshake { incoming, config, changes, permit } = handshake;
    let env = shared.env.clone();
    let from = incoming.remote_address().ip();
    let begun = env.clock.now();
    let berth = Berth::default();
    let opened =
        env.timeout(HANDSHAKE_SPAN, Box::pin(open(&shared, incoming, config, &berth))).await;
    drop(permit);
    let connection = match opened.unwrap_or(Err(ConnectError::Timeout)) {
        Ok(connection) => connection,
        Err(error) => {
            let is_silence = error.code() == Ok(FaultCode::Unreachable);
            if is_silence && env.clock.now().since(begun) >= UNFINISHED_SPAN {
                shared.unfinished.lock().handle_abandoned(env.clock.now(), from);
            }
            tracing::debug!(%error, %from, "a connection was not accepted");
            return;
        }
    };
    let is_of_many = is_of_many(&connection);
    let served = serve::run(shared, connection, Watch::Trust(Usage::Client), changes);
    if is_of_many {
        return served.await;
    }
    berth.leave();
    env.spawn_home(served);
}

/// True for the connections of agents and anonymous callers, of which there may be thousands.
fn is_of_many(connection: &Connection) -> bool {
    match connection.peer().role() {
        Role::Agent | Role::Anonymous => true,
        Role::Controller | Role::Store | Role::User => false,
    }
}

async fn open(
    shared: &Shared,
    incoming: Incoming,
    config: Option<Arc<ServerConfig>>,
    berth: &Berth,
) -> Result<Connection, ConnectError> {
    let connecting = berth.take(|| match config {
        Some(config) => incoming.accept_with(config),
        None => incoming.accept(),
    });
    let accepted = match connecting {
        Ok(connecting) => connecting.await,
        Err(error) => Err(error),
    };
    let quinn = accepted.map_err(|error| ConnectError::from_connection(&error, None))?;
    let guard = CloseUnlessUp(Some(quinn.clone()));
    let connection = serve::welcome(shared, quinn).await?;
    guard.up();
    Ok(connection)
}
