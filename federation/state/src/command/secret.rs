//! Commands for secrets.

use specs::wire::secret::SecretSharing;

use crate::state::{CredentialKey, SealedSecret};

specs::message! {
    /// Creates a secret, or changes its value or its peers.
    pub struct SetSecret {
        1 => key: CredentialKey,
        /// Unchanged if absent, like the next field.
        2 => value: Option<SealedSecret>,
        3 => sharing: Option<SecretSharing>,
    }

    pub struct RemoveSecret {
        1 => key: CredentialKey,
    }
}
