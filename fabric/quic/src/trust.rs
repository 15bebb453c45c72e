//! The trust of this process: for each site the certificate of its authority, and the certificates
//! that are denied although they verify. Changed while running; a change also reaches the
//! connections that are up.

pub mod revocation;
pub mod rotation;
pub mod site_key;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fabric_core::trust::{DenyList, Refusal};
use rustls::pki_types::{CertificateDer, TrustAnchor};
use specs::codec::Blob;
use specs::id::{KeyId, SiteId};
use specs::unit::Timestamp;
use specs::wire::revocation::RevocationUpdate;
use specs::wire::rotation::KeyChain;
use tokio::sync::watch;

use crate::crypto::Crypto;
use crate::pki::certificate;

/// Shared by all connections of a process.
#[derive(Debug)]
pub struct TrustStore {
    state: watch::Sender<Arc<Trust>>,
    /// When each site that is not trusted has last called, by the name in its certificate.
    untrusted_callers: parking_lot::Mutex<BTreeMap<SiteId, Timestamp>>,
}

/// Most untrusted callers that are remembered. Anyone can present a certificate with any name.
const UNTRUSTED_CALLERS_MAX: usize = 64;

/// Notifies of each change.
pub(crate) struct Changes {
    /// The trust at the time of the subscription.
    pub(crate) first: Arc<Trust>,
    pub(crate) receiver: watch::Receiver<Arc<Trust>>,
}

/// A snapshot of the trust store.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trust {
    authorities: BTreeMap<SiteId, Anchor>,
    pub(crate) denied: DenyList,
    /// See [`TrustStore::install`].
    installed: Option<SiteId>,
    /// See [`TrustStore::exempt`].
    exempt: BTreeMap<SiteId, BTreeSet<KeyId>>,
    /// Counts the changes after which the certificates of open connections are verified again. A
    /// revocation needs only a lookup.
    pub(crate) generation: u64,
}

/// An authority that paths may end at.
#[derive(Debug, Clone)]
pub(crate) struct Anchor {
    der: CertificateDer<'static>,
    pub(crate) anchor: TrustAnchor<'static>,
    // Invariant: it is empty, or it ends with `der`.
    pub(crate) chain: Arc<KeyChain>,
}

impl Anchor {
    pub(crate) fn new(der: &[u8]) -> Result<Self, Refusal> {
        let der = CertificateDer::from(der.to_vec());
        let anchor =
            webpki::anchor_from_trusted_cert(&der).map_err(|_| Refusal::Unreadable)?.to_owned();
        Ok(Self { der, anchor, chain: Arc::default() })
    }

    pub(crate) fn of_chain(chain: &KeyChain) -> Result<Self, Refusal> {
        let anchor = Self::new(chain.current().ok_or(Refusal::Missing)?)?;
        Ok(Self { chain: Arc::new(chain.clone()), ..anchor })
    }

    pub(crate) fn is_or_succeeds(&self, ca: &[u8]) -> bool {
        *self.der == *ca || self.chain.contains(ca)
    }

    fn is_replaced_in(&self, chain: &KeyChain) -> bool {
        chain.replaced().any(|ca| ca == &*self.der)
    }
}

impl Trust {
    /// Returns false, and changes nothing, for a controller's own site.
    fn set_anchor(&mut self, site: &SiteId, anchor: Anchor) -> bool {
        if self.installed.as_ref() == Some(site) {
            return false;
        }
        // A thief of the old key may have revoked the real controllers.
        if self.authorities.get(site).is_some_and(|known| known.der != anchor.der) {
            self.denied.forget_revocations(site);
        }
        self.authorities.insert(site.clone(), anchor);
        true
    }

    pub(crate) fn record_count(&self, site: &SiteId) -> usize {
        self.authorities.get(site).map_or(0, |known| known.chain.records.len())
    }

    pub(crate) fn is_exempt(&self, site: &SiteId, key: KeyId) -> bool {
        self.exempt.get(site).is_some_and(|keys| keys.contains(&key))
    }

    pub(crate) fn anchor(&self, site: &SiteId) -> Result<&Anchor, Refusal> {
        self.authorities.get(site).ok_or_else(|| Refusal::UnknownSite(site.clone()))
    }
}

impl Default for TrustStore {
    fn default() -> Self {
        Self { state: watch::Sender::new(Arc::default()), untrusted_callers: Default::default() }
    }
}

impl TrustStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn note_untrusted_caller(&self, site: &SiteId, at: Timestamp) {
        let mut callers = self.untrusted_callers.lock();
        if callers.len() >= UNTRUSTED_CALLERS_MAX {
            callers.clear();
        }
        callers.insert(site.clone(), at);
    }

    /// The names of the sites whose handshakes were refused since that time, because they are not
    /// trusted.
    #[must_use]
    pub fn untrusted_callers(&self, since: Timestamp) -> Vec<SiteId> {
        let callers = self.untrusted_callers.lock();
        callers.iter().filter(|(_, at)| **at >= since).map(|(site, _)| site.clone()).collect()
    }

    /// Trusts an authority, given as DER, to speak for `site`; replaces the one it had, unless
    /// that one is a successor.
    ///
    /// # Errors
    /// Bytes that are not the certificate of that site's authority.
    pub fn trust(&self, site: &SiteId, authority: &[u8]) -> Result<(), Refusal> {
        let named = certificate::authority_of(authority)?;
        if named != *site {
            return Err(Refusal::OtherAuthority {
                found: named.to_string(),
                expected: site.clone(),
            });
        }
        let anchor = Anchor::new(authority)?;
        self.change(|trust| {
            let known = trust.authorities.get(site);
            if known.is_some_and(|it| it.is_or_succeeds(authority)) {
                return false;
            }
            trust.set_anchor(site, anchor)
        });
        Ok(())
    }

    /// As [`TrustStore::trust`], for a chain from this process's disk or its site's state, which is
    /// not verified. An empty chain changes nothing.
    pub fn trust_chain(&self, site: &SiteId, chain: &KeyChain) {
        let Ok(anchor) = Anchor::of_chain(chain) else { return };
        self.change(|trust| {
            let known = trust.authorities.get(site);
            if known.is_some_and(|it| *it.chain == *chain || anchor.is_replaced_in(&it.chain)) {
                return false;
            }
            trust.set_anchor(site, anchor)
        });
    }

    /// Sets the authority of a controller's own site. From then on, only this method changes it.
    ///
    /// # Errors
    /// Bytes that are no certificate.
    pub fn install(&self, site: &SiteId, ca: &[u8], chain: &KeyChain) -> Result<(), Refusal> {
        let anchor =
            if chain.current() == Some(ca) { Anchor::of_chain(chain)? } else { Anchor::new(ca)? };
        self.change(|trust| {
            trust.installed = Some(site.clone());
            let before = trust.authorities.insert(site.clone(), anchor.clone());
            before.is_none_or(|before| before.der != anchor.der || before.chain != anchor.chain)
        });
        Ok(())
    }

    /// Adopts a chain from any source if it continues the trust in `site`. Returns true if so.
    pub fn follow(&self, crypto: &Crypto, site: &SiteId, offered: &KeyChain) -> bool {
        loop {
            let before = self.current();
            let Ok(known) = before.anchor(site) else { return false };
            if offered.records.len() <= known.chain.records.len()
                || before.installed.as_ref() == Some(site)
                || !rotation::accepts(crypto, &known.chain, &known.der, offered)
            {
                return false;
            }
            let Ok(anchor) = Anchor::of_chain(offered) else { return false };
            // The signatures were checked outside of the lock.
            let is_adopted = self.change(|trust| {
                trust.generation == before.generation && trust.set_anchor(site, anchor)
            });
            if is_adopted {
                return true;
            }
        }
    }

    /// The records of a site's keys; empty if none is known.
    #[must_use]
    pub fn chain(&self, site: &SiteId) -> KeyChain {
        self.current().anchor(site).map(|known| (*known.chain).clone()).unwrap_or_default()
    }

    /// The hash of the only key that may replace that of `site`.
    #[must_use]
    pub fn next_key(&self, site: &SiteId) -> Option<Blob> {
        self.current().anchor(site).ok()?.chain.next_key().cloned()
    }

    /// Waits until more than `count` records of `site` are known.
    pub async fn chain_longer_than(&self, site: &SiteId, count: usize) -> KeyChain {
        let _ = self.state.subscribe().wait_for(|trust| trust.record_count(site) > count).await;
        self.chain(site)
    }

    /// Sets the keys of the controllers whose certificates are accepted whichever key has signed them.
    pub fn exempt(&self, site: &SiteId, keys: BTreeSet<KeyId>) {
        self.change(|trust| {
            let loses_key = trust.exempt.get(site).is_some_and(|before| !before.is_subset(&keys));
            trust.exempt.insert(site.clone(), keys);
            loses_key
        });
    }

    /// True if the site of `leaf` has replaced a key, and its current key has not signed the leaf.
    #[must_use]
    pub fn is_under_replaced_key(&self, crypto: &Crypto, leaf: &[u8]) -> bool {
        let Some(site) = certificate::site_of(leaf) else { return false };
        self.current().anchor(&site).is_ok_and(|known| {
            known.chain.records.len() > 1 && !certificate::is_issued_by(crypto, leaf, &known.der)
        })
    }

    /// Removes the authority of `site` and closes its connections.
    pub fn distrust(&self, site: &SiteId) {
        self.change(|trust| trust.authorities.remove(site).is_some());
    }

    /// Revokes a certificate of `site` and closes its connections.
    pub fn deny(&self, site: &SiteId, serial: &[u8]) {
        self.change(|trust| {
            let known = trust.denied.is_denied(site, serial);
            trust.denied.deny(site.clone(), serial);
            !known
        });
    }

    /// Refuses the keys and controllers of a verified revocation list, and closes their connections.
    pub fn revoke(&self, update: &RevocationUpdate) {
        self.state.send_if_modified(|trust| Arc::make_mut(trust).denied.revoke(update));
    }

    /// The sites that are trusted, in the order of their names.
    #[must_use]
    pub fn sites(&self) -> Vec<SiteId> {
        self.state.borrow().authorities.keys().cloned().collect()
    }

    /// The certificate of a site's authority, DER.
    #[must_use]
    pub fn authority(&self, site: &SiteId) -> Option<Vec<u8>> {
        self.state.borrow().authorities.get(site).map(|known| known.der.to_vec())
    }

    pub(crate) fn current(&self) -> Arc<Trust> {
        self.state.borrow().clone()
    }

    pub(crate) fn changes(&self) -> Changes {
        let receiver = self.state.subscribe();
        let first = receiver.borrow().clone();
        Changes { first, receiver }
    }

    fn change(&self, edit: impl FnOnce(&mut Trust) -> bool) -> bool {
        self.state.send_if_modified(|trust| {
            let trust = Arc::make_mut(trust);
            let is_changed = edit(trust);
            trust.generation += u64::from(is_changed);
            is_changed
        })
    }
}
