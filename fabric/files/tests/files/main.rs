//! Folders on temporary directories, and their transfer through a store on loopback.

#![expect(clippy::unwrap_used, reason = "a helper of a test may panic as well")]

mod backlog;
mod directory;
mod manifests;
mod pack;
mod scan;
mod select;
mod store;
mod support;
mod transfer;
