//! Keeps the credentials of an agent, a store or a user in step with the site's key.
//!
//! ```text
//!   handshake ──key chain──▶ trust store ──▶ saved ──▶ anonymous renewal ──▶ saved ──▶ dial again
//! ```
//!
//! The chain is saved first. A process that is killed before the renewal still refuses the old key,
//! and renews with its next dial.

use std::net::SocketAddr;
use std::sync::Arc;

use fabric_core::identity::Role;
use fabric_core::trust::Refusal;
use parking_lot::Mutex;
use specs::codec::Blob;
use specs::text::error_chain;

use super::{ConnectError, Endpoint};
use crate::connection::{Connection, renewal};
use crate::pki::{Credentials, pin_of};
use crate::verify::Expect;

#[derive(Default)]
pub(super) struct CatchUp {
    /// Held while the credentials change.
    change: Mutex<()>,
    /// Held during a renewal, so that concurrent dials request only one.
    renewal: tokio::sync::Mutex<()>,
    /// See [`Endpoint::renew_at`].
    controllers: Mutex<Vec<String>>,
}

impl Endpoint {
    /// The current credentials. The endpoint renews them after the site has replaced its key.
    #[must_use]
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        self.inner.shared.own.current()
    }

    /// The hash of the site's next key, as the credentials have it.
    #[must_use]
    pub fn next_key(&self) -> Option<Blob> {
        self.credentials()?.chain().next_key().cloned()
    }

    /// Names the controllers for an endpoint that may learn of a rotation while it dials only stores.
    pub fn renew_at(&self, controllers: Vec<String>) {
        *self.inner.catch_up.controllers.lock() = controllers;
    }

    pub(super) fn adopt(&self, credentials: &Credentials) {
        let _change = self.inner.catch_up.change.lock();
        if let Some(site) = credentials.identity().site()
            && credentials.chain().records.len() > self.trust().current().record_count(site)
        {
            self.trust().trust_chain(site, credentials.chain());
        }
        self.inner.shared.own.set(credentials);
    }

    /// Saves the records that the trust store has gained. Returns the credentials if their issuer
    /// was replaced. Controllers issue their own.
    pub(super) fn outdated_credentials(&self) -> Option<Arc<Credentials>> {
        let _change = self.inner.catch_up.change.lock();
        let own = self.credentials().filter(|own| own.identity().role() != Role::Controller)?;
        let site = own.identity().site()?;
        if self.trust().current().record_count(site) > own.chain().records.len() {
            let informed = Credentials::clone(&own).with_chain(self.trust().chain(site));
            save(&informed);
            self.inner.shared.own.set(&informed);
        }
        self.credentials().filter(|own| own.ca() != own.newest_ca())
    }

    pub(super) async fn renew_before_dial(
        &self,
        address: SocketAddr,
        expect: &Expect,
    ) -> Result<(), ConnectError> {
        if matches!(expect, Expect::Controller { .. } | Expect::Member { .. }) {
            return self.renew_with(address).await;
        }
        let controllers = self.inner.catch_up.controllers.lock().clone();
        for name in controllers.iter().flat_map(|names| specs::site::each_address(names)) {
            for controller in self.env().sockets.resolve(name).await.unwrap_or_default() {
                if self.renew_with(controller).await.is_ok() {
                    return Ok(());
                }
            }
        }
        Err(ConnectError::Rejected(Refusal::Replaced.to_string()))
    }

    async fn renew_with(&self, controller: SocketAddr) -> Result<(), ConnectError> {
        let Some(own) = self.outdated_credentials() else { return Ok(()) };
        let pin = pin_of(self.env(), own.newest_ca()).map_err(ConnectError::broken)?;
        let connection = match self.dial_in_time(controller, Expect::Pin(pin), "").await {
            // That controller does not know of the rotation.
            Err(ConnectError::Untrusted(Refusal::Pin { .. })) => {
                return Err(ConnectError::Untrusted(Refusal::Replaced));
            }
            outcome => outcome?,
        };
        let _close = super::CloseUnlessUp(Some(connection.quinn().clone()));
        self.renew_over(&connection).await
    }

    async fn renew_over(&self, connection: &Connection) -> Result<(), ConnectError> {
        let _renewal = self.inner.catch_up.renewal.lock().await;
        let Some(own) = self.outdated_credentials() else { return Ok(()) };
        let renewed = renewal::ask(connection, &own).await.map_err(ConnectError::Fault)?;
        save(&renewed);
        self.adopt(&renewed);
        if own.identity().role() != Role::User {
            tracing::info!("the site has replaced its key, and the certificate is renewed");
        }
        Ok(())
    }
}

fn save(credentials: &Credentials) {
    if let Err(error) = credentials.save_in_place() {
        tracing::warn!(
            error = error_chain(&error),
            "cannot save the records of the site's keys; after a restart, a replaced key is \
             trusted until a controller is reached"
        );
    }
}
