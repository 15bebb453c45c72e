//! The web page and the HTTP API of a site. The server is a client of the site, and stores nothing.
//!
//! ```text
//!   listener ─▶ routes ─▶ access: whose request is it? ─▶ api ───▶ federation-client ─▶ the site
//!      │           ├─▶ openapi                         └▶ pages ─┘
//!      │           └─▶ sign_in ─▶ federation-oidc ─▶ the provider
//!      └─▶ apps: a host under the apps domain ─▶ replicas ─▶ a store ─▶ a job's server
//! ```
//!
//! # Invariants
//! * The site decides what a caller may do. A shared server has no rights of its own.
//! * A token is neither logged nor written to a file.
//! * A path in a request or an archive never names a file of this machine.
//! * No whole file is held in memory, and a request leaves no temporary file.
//! * A tenant holds at most as much of a resource as it leaves free.
//! * A request from another origin changes nothing.
//! * Only templates produce HTML. They escape every value that is not a template itself.

// The proof that a request to a replica is `Send` passes through many nested futures.
#![recursion_limit = "256"]

mod access;
mod api;
mod apps;
mod archive;
mod browser;
mod error;
mod limits;
mod listener;
mod openapi;
mod pages;
mod replicas;
mod request;
mod response;
mod routes;
mod server;
mod sign_in;
mod upload_dir;
mod widgets;

pub use listener::tls::TlsFiles;
pub use replicas::ReplicaTable;
pub use replicas::readiness::JobReadiness;
pub use server::{AppsOptions, WebOptions, WebServer};
pub use sign_in::OidcOptions;
