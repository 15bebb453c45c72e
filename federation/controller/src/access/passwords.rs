//! Encrypts registry passwords before they enter the log, and decrypts them for agents and peers.
//!
//! The key is derived from the site's signing key. Every controller has that key, and a restore
//! needs it, but no log, snapshot or backup contains it.

use std::mem;

use specs::codec::Blob;
use specs::wire::agent::NodeOrders;
use specs::wire::image::{PASSWORD_BYTES_MAX, Password, RegistryCredential, USERNAME_BYTES_MAX};
use specs::wire::peer::PeerOrders;

use crate::shared::Shared;

const KEY_LABEL: &[u8] = b"key of registry passwords";

pub(crate) fn seal(shared: &Shared, password: &Password) -> Blob {
    Blob(shared.env.crypto.seal(&key(shared), shared.env.random_bytes(), password.0.as_bytes()))
}

/// Prepares the logins in a node's orders for sending.
pub(crate) fn open_for_node(shared: &Shared, orders: &mut NodeOrders) {
    for launch in orders.leases.iter_mut().filter_map(|order| order.launch.as_mut()) {
        launch.credential = launch.credential.take().and_then(|it| open(shared, it));
    }
}

/// Prepares the logins in a host's orders for sending.
pub(crate) fn open_for_host(shared: &Shared, orders: &mut PeerOrders) {
    for body in orders.loans.iter_mut().filter_map(|loan| loan.body.as_mut()) {
        body.credential = body.credential.take().and_then(|it| open(shared, it));
    }
}

/// Prepares the logins in a home's orders for the log. Sealed bytes that the home has sent are
/// discarded: this site would otherwise decrypt a stolen login for the home's job.
pub(crate) fn seal_from_home(shared: &Shared, orders: &mut PeerOrders) {
    for body in orders.loans.iter_mut().filter_map(|loan| loan.body.as_mut()) {
        let received = body.credential.take().filter(|it| {
            it.username.len() <= USERNAME_BYTES_MAX && it.password.0.len() <= PASSWORD_BYTES_MAX
        });
        body.credential =
            received.map(|it| RegistryCredential::stored(it.username, seal(shared, &it.password)));
    }
}

fn open(shared: &Shared, mut credential: RegistryCredential) -> Option<RegistryCredential> {
    let sealed = mem::take(&mut credential.sealed);
    let opened = shared.env.crypto.open(&key(shared), &sealed.0);
    let Some(password) = opened.and_then(|bytes| String::from_utf8(bytes).ok()) else {
        tracing::warn!(
            username = credential.username,
            "cannot decrypt a registry login; the job's image will be pulled without it"
        );
        return None;
    };
    Some(RegistryCredential { password: Password(password), ..credential })
}

fn key(shared: &Shared) -> [u8; 32] {
    let crypto = &shared.env.crypto;
    crypto.hmac(&crypto.sha256(shared.authority.private_key()), KEY_LABEL)
}
