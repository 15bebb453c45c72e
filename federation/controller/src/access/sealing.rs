//! Encrypts secrets and registry passwords before they enter the log, and decrypts them for agents,
//! stores and peers.
//!
//! The key is derived from the site's signing key. Every controller has that key, and a restore
//! needs it, but no log, snapshot or backup contains it. After a rotation, the replaced keys still
//! decrypt, and the leader encrypts the stored values again.

use std::mem;

use fabric_quic::pki::Authority;
use federation_core::{Command, ResealCredential};
use specs::codec::Blob;
use specs::fault::Fault;
use specs::job::secrets::JOB_SECRETS_MAX;
use specs::unit::Millis;
use specs::wire::agent::NodeOrders;
use specs::wire::image::{
    PASSWORD_BYTES_MAX, Password, RegistryCredential, StepLogin, USERNAME_BYTES_MAX,
};
use specs::wire::peer::PeerOrders;
use specs::wire::secret::{AttemptSecret, JOB_SECRET_BYTES_MAX, SecretValue};
use specs::wire::store::StoreOrders;

use crate::shared::Shared;

/// Stored credentials depend on this text.
const KEY_LABEL: &[u8] = b"key of registry passwords";
const RESEAL_INTERVAL: Millis = Millis(1_000);

pub(crate) fn seal(shared: &Shared, plain: &[u8]) -> Blob {
    Blob(shared.env.crypto.seal(
        &key(shared, &shared.authority()),
        shared.env.random_bytes(),
        plain,
    ))
}

/// Prepares the credentials in a node's orders for sending.
pub(crate) fn open_for_node(shared: &Shared, orders: &mut NodeOrders) {
    for launch in orders.leases.iter_mut().filter_map(|order| order.launch.as_mut()) {
        launch.credential = launch.credential.take().and_then(|it| open_login(shared, it));
        let logins = mem::take(&mut launch.step_logins).into_iter();
        launch.step_logins.extend(logins.filter_map(|StepLogin { registry, credential }| {
            Some(StepLogin { registry, credential: open_login(shared, credential)? })
        }));
        launch.secrets.retain_mut(|it| open_secret(shared, it));
    }
}

/// Prepares the keys in a store's orders for sending. A key that cannot be decrypted stays empty, so
/// that its try fails.
pub(crate) fn open_for_store(shared: &Shared, orders: &mut StoreOrders) {
    for keys in orders.buckets.iter_mut().filter_map(|order| order.keys.as_mut()) {
        let required = [&mut keys.access_key_id, &mut keys.secret_access_key];
        for secret in required.into_iter().chain(&mut keys.session_token) {
            open_secret(shared, secret);
        }
    }
}

/// Prepares the credentials in a host's orders for sending.
pub(crate) fn open_for_host(shared: &Shared, orders: &mut PeerOrders) {
    for body in orders.loans.iter_mut().filter_map(|loan| loan.body.as_mut()) {
        body.credential = body.credential.take().and_then(|it| open_login(shared, it));
        body.secrets.retain_mut(|it| open_secret(shared, it));
    }
}

/// Prepares the credentials in a home's orders for the log. Sealed bytes that the home has sent are
/// discarded: this site would otherwise decrypt a stolen credential for the home's job.
pub(crate) fn seal_from_home(shared: &Shared, orders: &mut PeerOrders) {
    for body in orders.loans.iter_mut().filter_map(|loan| loan.body.as_mut()) {
        let received = body.credential.take().filter(|it| {
            it.username.len() <= USERNAME_BYTES_MAX && it.password.0.len() <= PASSWORD_BYTES_MAX
        });
        body.credential = received.map(|it| {
            RegistryCredential::stored(it.username, seal(shared, it.password.0.as_bytes()))
        });
        let bytes: usize = body.secrets.iter().map(|it| it.value.0.len()).sum();
        if body.secrets.len() > JOB_SECRETS_MAX || bytes > JOB_SECRET_BYTES_MAX {
            body.secrets.clear();
        }
        for secret in &mut body.secrets {
            secret.sealed = seal(shared, &mem::take(&mut secret.value).0);
        }
    }
}

/// Runs at the leader, and never returns. It keeps a replaced key from opening later backups.
pub(crate) async fn reseal_loop(shared: &Shared) {
    let mut completed = 0;
    loop {
        let number = shared.key_ring().number();
        if number > completed {
            // A further pass finds the values that were being stored during this one.
            match reseal(shared).await {
                Ok(0) => completed = number,
                Ok(count) => tracing::info!(count, "encrypted credentials with the site's new key"),
                Err(fault) => tracing::debug!(%fault, "cannot encrypt credentials again yet"),
            }
        }
        shared.env.sleep(RESEAL_INTERVAL).await;
    }
}

/// Returns the number of values that a replaced key had sealed.
async fn reseal(shared: &Shared) -> Result<usize, Fault> {
    let state = shared.confirm().await?;
    let commands = shared.run_long(|| {
        let current = key(shared, &shared.authority());
        let secrets = state.secrets.iter().map(|(key, it)| (key, &it.value.sealed));
        let logins = state.registry_logins.iter().map(|(key, it)| (key, &it.sealed));
        let stale = secrets
            .chain(logins)
            .filter(|(_, sealed)| shared.env.crypto.open(&current, &sealed.0).is_none());
        Vec::from_iter(stale.filter_map(|(key, sealed)| {
            let after = seal(shared, &open(shared, &mut sealed.clone())?);
            Some(ResealCredential { key: key.clone(), before: sealed.clone(), after })
        }))
    });
    let count = commands.len();
    for command in commands {
        shared.propose(Command::ResealCredential(command)).await?;
    }
    Ok(count)
}

fn open_login(shared: &Shared, mut credential: RegistryCredential) -> Option<RegistryCredential> {
    let opened = open(shared, &mut credential.sealed);
    let Some(password) = opened.and_then(|bytes| String::from_utf8(bytes).ok()) else {
        tracing::warn!(
            username = credential.username,
            "cannot decrypt a registry login; the job's image will be pulled without it"
        );
        return None;
    };
    Some(RegistryCredential { password: Password(password), ..credential })
}

/// Returns false if the value cannot be decrypted.
fn open_secret(shared: &Shared, secret: &mut AttemptSecret) -> bool {
    let Some(value) = open(shared, &mut secret.sealed) else {
        tracing::warn!(name = %secret.name, "cannot decrypt a secret; the work that needs it will fail");
        return false;
    };
    secret.value = SecretValue(value);
    true
}

/// Removes the sealed bytes, which never leave the site's controllers.
fn open(shared: &Shared, sealed: &mut Blob) -> Option<Vec<u8>> {
    let sealed = mem::take(sealed);
    let ring = shared.key_ring();
    ring.all().iter().rev().find_map(|it| shared.env.crypto.open(&key(shared, it), &sealed.0))
}

fn key(shared: &Shared, authority: &Authority) -> [u8; 32] {
    let crypto = &shared.env.crypto;
    crypto.hmac(&crypto.sha256(authority.private_key()), KEY_LABEL)
}
