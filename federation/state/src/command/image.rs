//! Commands for container images.

use specs::id::{Incarnation, LeaseId, NodeId};
use specs::wire::image::ResolvedImage;

use crate::state::{CredentialKey, RegistryLogin};

specs::message! {
    /// Records that a node has pulled an image for a lease.
    pub struct RecordImage {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => lease: LeaseId,
        4 => image: ResolvedImage,
    }

    /// Stores or removes the login of an account for a registry.
    pub struct SetRegistryLogin {
        1 => key: CredentialKey,
        /// None removes it.
        2 => login: Option<RegistryLogin>,
    }
}
