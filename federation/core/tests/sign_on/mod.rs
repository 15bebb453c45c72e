//! Single sign-on: the settings, the users that sign-ins create, and their sessions.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

mod api_tokens;
mod audit;
mod endpoint_keys;
mod expired_tokens;
mod exposed_jobs;
mod lab;
mod leavers;
mod names;
mod notifications;
mod providers;
mod sessions;
mod settings;
mod users;
