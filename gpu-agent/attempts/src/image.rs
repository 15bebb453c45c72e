//! The images of a node. Podman pulls and stores them; it never runs them.
//! `specs/decisions/isolation.md` has the reasons, and the manual's page `operate/isolation.md`
//! has the behaviour.
//!
//! ```text
//!   supervisor ─ thread: ImagePull ─▶ podman pull ─▶ images/stores/<key>/storage
//!                            └─▶ ImageStore: who may use which image, and which are in use
//! ```
//!
//! # Invariants
//! * A job gets an image only by an id that a pull with its own account's login has returned, or
//!   from a file that its user can read. Names in Podman's storage are never looked up.
//! * Podman reuses any layer of its storage that a manifest names. So a pull gets a storage that
//!   has only what was fetched with the same rights.
//! * An image is not removed while a `HeldImage` of it exists in any process.
//! * A password is in no file on a disk, no argument list and no environment.

mod podman;
mod probe_image;
pub(crate) mod pull;
mod pull_failure;
pub(crate) mod store;
pub mod stores;

pub(crate) use podman::Podman;
