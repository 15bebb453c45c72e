//! Joining without a token: each side signs its bundle for the connection, and the other compares
//! the signing key with its members file.

use fabric_core::join::{self, Exporter};
use specs::codec::{Blob, Message};
use specs::wire::join::{SignedBundle, SiteBundle};

use super::check_bundle;
use crate::crypto::Crypto;
use crate::pki::{Authority, PkiError, certificate};

/// The side that signs. A request cannot be reflected as an answer.
#[derive(Debug, Clone, Copy)]
pub enum BundleSigner {
    Caller,
    Recipient,
}

/// A bundle whose sender holds the key of the authority that it names.
#[derive(Debug)]
pub struct ProvenBundle {
    pub bundle: SiteBundle,
    /// SHA-256 of that public key.
    pub key_hash: Blob,
}

impl BundleSigner {
    /// # Errors
    /// The authority cannot sign.
    pub fn sign(
        self,
        authority: &Authority,
        exporter: &Exporter,
        bundle: &SiteBundle,
    ) -> Result<SignedBundle, PkiError> {
        let bytes = bundle.encode();
        let signature = authority.sign(&self.statement(exporter, &bytes))?;
        Ok(SignedBundle { bundle: Blob(bytes), signature: Blob(signature) })
    }

    /// None for a bundle that is malformed, or was not signed for this connection.
    #[must_use]
    pub fn verify(
        self,
        crypto: &Crypto,
        exporter: &Exporter,
        signed: &SignedBundle,
    ) -> Option<ProvenBundle> {
        let bundle = SiteBundle::decode(&signed.bundle.0).ok()?;
        check_bundle(&bundle).ok()?;
        let key = certificate::public_key(&bundle.ca.0).ok()?;
        let statement = self.statement(exporter, &signed.bundle.0);
        if !crypto.signature_matches(&key, &statement, &signed.signature.0) {
            return None;
        }
        let key_hash = Blob(certificate::pin(crypto, &bundle.ca.0).ok()?.to_vec());
        Some(ProvenBundle { bundle, key_hash })
    }

    fn statement(self, exporter: &Exporter, bundle: &[u8]) -> Vec<u8> {
        match self {
            Self::Caller => join::listed_request(exporter, bundle),
            Self::Recipient => join::listed_accept(exporter, bundle),
        }
    }
}

#[cfg(test)]
mod tests {
    use specs::wire::join::BUNDLE_VERSION;

    use super::*;
    use crate::env::Env;

    #[tokio::test]
    async fn signature_holds_for_one_key_one_side_and_one_connection() {
        let env = Env::system();
        let site = "berlin".parse().unwrap();
        let [own, other] = [(); 2].map(|()| Authority::create(&env, &site).unwrap());
        let bundle = SiteBundle {
            site,
            ca: Blob(own.certificate().to_vec()),
            addresses: vec!["berlin:1".into()],
            country: "DE".into(),
            version: BUNDLE_VERSION,
            chain: None,
            former: Vec::new(),
        };
        let crypto = &env.crypto;
        let signed = BundleSigner::Caller.sign(&own, &[1; 32], &bundle).unwrap();
        let proven = BundleSigner::Caller.verify(crypto, &[1; 32], &signed).unwrap();
        assert_eq!(proven.key_hash.0, own.pin());
        assert!(BundleSigner::Caller.verify(crypto, &[2; 32], &signed).is_none());
        assert!(BundleSigner::Recipient.verify(crypto, &[1; 32], &signed).is_none());
        let forged = BundleSigner::Caller.sign(&other, &[1; 32], &bundle).unwrap();
        assert!(BundleSigner::Caller.verify(crypto, &[1; 32], &forged).is_none());
    }
}
