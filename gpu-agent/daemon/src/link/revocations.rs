//! The site's revocation list at the agent. The agent refuses the controllers in it, and shows the
//! list to a site that was restored from an older backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use fabric_quic::trust::{TrustStore, revocation};
use gpu_agent_machine::data_dir::atomic_file;
use specs::codec::Message;
use specs::id::SiteId;
use specs::wire::method::Method;
use specs::wire::revocation::{HeldList, OrdersTrailer, ReportTrailer, SignedUpdate};

use crate::link::Link;

/// The file in the agent's directory.
const FILE: &str = "revocations";

pub(crate) struct Revocations {
    env: Env,
    /// None if the list is not stored.
    path: Option<PathBuf>,
    site: SiteId,
    /// The certificate of the authority that signs the list, DER.
    ca: Vec<u8>,
    trust: Arc<TrustStore>,
    held: HeldList,
}

impl Revocations {
    /// Reads the stored list into the trust store. The site sends an unusable list again.
    pub(crate) fn load(endpoint: &Endpoint, site: &SiteId, data_dir: &Path) -> Self {
        let empty = Self::in_memory(endpoint, site);
        let path = data_dir.join(FILE);
        let mut held = HeldList::default();
        if let Ok(bytes) = fs::read(&path) {
            let stored = HeldList::decode(&bytes).unwrap_or_default();
            if let Some(whole) = revocation::verify_whole(&empty.env.crypto, &empty.ca, &stored) {
                empty.trust.revoke(&whole);
                held = HeldList { number: whole.number, digest: Some(whole.digest), ..stored };
            } else {
                tracing::warn!(
                    path = %path.display(),
                    "the saved revocation list is damaged or outdated; revoked keys are accepted \
                     until the site sends the list again"
                );
            }
        }
        Self { path: Some(path), held, ..empty }
    }

    /// An empty list for an agent without a disk.
    pub(crate) fn in_memory(endpoint: &Endpoint, site: &SiteId) -> Self {
        Self {
            env: endpoint.env().clone(),
            path: None,
            site: site.clone(),
            ca: endpoint.trust().authority(site).unwrap_or_default(),
            trust: endpoint.trust().clone(),
            held: HeldList::default(),
        }
    }

    /// Drops the list if the site has replaced the key that signed it, and returns true if so.
    pub(crate) fn follow_rotation(&mut self) -> bool {
        let Some(ca) = self.successor() else { return false };
        self.ca = ca;
        self.held = HeldList::default();
        if let Some(path) = &self.path {
            // A file that remains does not verify.
            let _ = fs::remove_file(path);
        }
        true
    }

    fn successor(&self) -> Option<Vec<u8>> {
        self.trust.authority(&self.site).filter(|ca| *ca != self.ca)
    }

    /// Appends the digest of the list, and the hash of the site's next key, to an encoded report.
    pub(crate) fn append_trailer(&self, report: &mut Vec<u8>) {
        let next_key = self.trust.next_key(&self.site);
        ReportTrailer { next_key, ..self.held.trailer() }.encode_to(report);
    }

    /// Handles the trailer of encoded orders. Returns true if the list has changed.
    pub(crate) fn handle_trailer(&mut self, orders: &[u8], link: &Link) -> bool {
        if self.successor().is_some() {
            return false;
        }
        let trailer = OrdersTrailer::decode(orders).unwrap_or_default();
        if trailer.wants_list {
            self.upload(link);
        }
        trailer.update.is_some_and(|signed| self.accept(&signed))
    }

    fn accept(&mut self, signed: &SignedUpdate) -> bool {
        let Some(update) = revocation::verify(&self.env.crypto, &self.ca, signed) else {
            tracing::warn!("cannot verify the signature of a revocation list; ignoring the update");
            return false;
        };
        if !self.held.accept(signed) {
            return false;
        }
        self.trust.revoke(&update);
        if let Some(path) = &self.path
            && let Err(error) = atomic_file::replace(path, &self.held.encode())
        {
            tracing::warn!(%error, "cannot store the revocation list; it applies until a restart");
        }
        tracing::info!(number = update.number, "received the revocation list");
        true
    }

    fn upload(&self, link: &Link) {
        let nth = u32::try_from(self.env.random_u64() >> 32).unwrap_or_default();
        let Some(connection) = link.nth(nth) else { return };
        let body = self.held.encode();
        self.env.spawn(async move {
            // The site requests the list until it has it.
            if let Err(error) = connection.call(Method::NodeRevocations, body, None).await {
                tracing::debug!(%error, "the site has not received the revocation list");
            }
        });
    }
}
