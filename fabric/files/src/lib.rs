//! Folders as manifests and blocks, and their transfer to and from stores. Commands, agents and
//! stores share this crate.
//!
//! ```text
//!   directory ─scan─▶ entries ─pack─▶ manifest + blocks ─send─▶ store
//!   store ─fetch─▶ listing ─select─▶ entries ─unpack─▶ directory
//! ```
//!
//! # Invariants
//! * Every block is verified against its digest before it is used or stored.
//! * Nothing is read or written outside a [`directory::Directory`], whatever a manifest says and
//!   whatever a job does to its files meanwhile.
//!
//! Deliberately absent: who may read or write a folder. A site's leader decides that.

pub mod backlog;
pub mod block;
pub mod copies;
pub mod directory;
pub mod fetch;
pub mod manifest;
pub mod marks;
pub mod pack;
pub mod path;
pub mod protocol;
pub mod scan;
pub mod select;
pub mod send;
pub mod unpack;
