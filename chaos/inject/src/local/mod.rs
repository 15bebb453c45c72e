//! Runs on sites that this program starts itself, in a sandbox on the local machine.

pub(crate) mod disk;
pub(crate) mod faults;
mod gpu_faults;
mod hollow;
pub(crate) mod machine;
pub(crate) mod network;
mod replacement;
pub(crate) mod run;
pub(crate) mod sandbox;
pub(crate) mod sites;
