//! Requests on the wire, without the command line. Two controllers run within each test.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "a test is where the real environment is made")]

mod controller;
mod followers;
mod gateway;
mod isolation;
mod permissions;
mod removal;
mod site;
mod submit_lane;
mod users;
