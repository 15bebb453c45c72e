//! Calls of the operating system that know nothing of attempts.

pub(crate) mod descriptors;
pub mod directory_tree;
pub(crate) mod program;
pub(crate) mod socket_file;
