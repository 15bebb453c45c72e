//! Messages about container images, between agents, controllers and peers.
//! `specs/decisions/isolation.md` describes the protocol.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::codec::{Blob, DecodeError, Reader, Value, Wire};
use crate::id::LeaseId;
use crate::job::JobFeature;
use crate::job::image::{is_digest, is_image_id};

/// Longest user name of a registry login, in bytes.
pub const USERNAME_BYTES_MAX: usize = 256;
/// Longest password, in bytes. Cloud registries use tokens and key files of up to 4 KiB.
pub const PASSWORD_BYTES_MAX: usize = 8_192;
/// Most logins that the steps of a batch script can use.
pub const STEP_LOGINS_MAX: usize = 16;

crate::message! {
    /// Whether a node can run containers.
    #[derive(Default)]
    pub struct ContainerSupport {
        /// Why it runs none; empty if it does.
        1 => obstacle: String,
        /// Why it runs none with GPUs; empty if it does.
        2 => gpu_obstacle: String,
        /// `runc` or `crun`.
        3 => runtime: String,
        /// Why no job is root in its container; empty if it can be.
        4 => root_obstacle: String,
        /// The folders that jobs may mount.
        5 => mounts: Vec<String>,
        /// The node is a pod, or an engine that creates pods.
        6 => is_pod: bool,
    }

    /// An image that a node has.
    pub struct ResolvedImage {
        /// The SHA-256 of its configuration, which identifies its content.
        1 => id: String,
        /// The digest of its manifest, by which other nodes can pull it.
        2 => digest: String,
        /// The job asks to be root, but the node cannot map ids.
        3 => lacks_root: bool,
    }

    /// How far a node is with the image of an attempt.
    pub struct ImageStatus {
        1 => lease: LeaseId,
        2 => downloaded_bytes: u64,
        /// None while the node pulls.
        3 => image: Option<ResolvedImage>,
    }

    /// The image that all nodes of an attempt have to use.
    pub struct ImageOrder {
        1 => image: ResolvedImage,
        /// All nodes have it, so this node's tasks may start.
        2 => may_start: bool,
    }

    /// How far all nodes of an attempt are with its image.
    #[derive(Default, Copy)]
    pub struct PullProgress {
        /// On the node that has the least, among those that still pull.
        1 => downloaded_bytes: u64,
        2 => nodes_ready: u32,
    }

    /// A login for the registry of one attempt's image. Cores and logs see only `sealed`, and only
    /// `password` travels to an agent or a peer.
    pub struct RegistryCredential {
        1 => username: String,
        2 => password: Password,
        /// The password, encrypted with a key of the site that stores it.
        3 => sealed: Blob,
    }

    /// A login that a step of a batch script may need.
    pub struct StepLogin {
        1 => registry: String,
        2 => credential: RegistryCredential,
    }
}

/// A password in plain text. Its debug output is empty.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Password(pub String);

impl ContainerSupport {
    /// Kubernetes runs the images of a pod.
    #[must_use]
    pub fn of_pod() -> Self {
        Self { is_pod: true, ..Self::default() }
    }

    /// False for the features of containers that the node lacks.
    #[must_use]
    pub fn allows(&self, feature: JobFeature) -> bool {
        match feature {
            JobFeature::Image => self.obstacle.is_empty(),
            JobFeature::ImageGpus => self.obstacle.is_empty() && self.gpu_obstacle.is_empty(),
            JobFeature::NamespaceObjects | JobFeature::PassedFields => self.is_pod,
            JobFeature::PodOptions
            | JobFeature::PodGangs
            | JobFeature::PodIdentity
            | JobFeature::StartsOnFirst
            | JobFeature::EndsWithFirst
            | JobFeature::OutputFiles
            | JobFeature::Files
            | JobFeature::Secrets
            | JobFeature::PodObjects
            | JobFeature::CheckpointLogs
            | JobFeature::OwnRestore
            | JobFeature::DataSets
            | JobFeature::Setup
            | JobFeature::Progress
            | JobFeature::BatchScript
            | JobFeature::Interactive
            | JobFeature::Expose
            | JobFeature::FolderSync
            | JobFeature::WriteBack
            | JobFeature::NoGpus => true,
        }
    }
}

impl ResolvedImage {
    /// Check this before storing or using a received value.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        is_image_id(&self.id) && is_digest(&self.digest)
    }
}

impl RegistryCredential {
    /// The form in which a site stores a login.
    #[must_use]
    pub fn stored(username: String, sealed: Blob) -> Self {
        Self { username, password: Password::default(), sealed }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

impl Value for Password {
    const WIRE: Wire = Wire::Bytes;

    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        String::get(reader).map(Self)
    }

    fn is_default(&self) -> bool {
        self.0.is_empty()
    }

    fn absent() -> Option<Self> {
        Some(Self::default())
    }
}
