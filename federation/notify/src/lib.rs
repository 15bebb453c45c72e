//! Sends messages about jobs and budgets. It is a client of the site (`specs/decisions/web.md`).
//!
//! ```text
//!   the site's events ──▶ tracker ──▶ outbox ──▶ mail or webhook
//!                            └─ state file ─┘
//! ```
//!
//! # Invariants
//! * The tracker and the outbox are saved together, so a crash repeats messages and loses none.
//! * Recipients come from the site's users, and servers from the operator. A job supplies only text.
//! * The site never waits for the sender.

mod mail;
mod message;
mod outbox;
mod sender;
mod state_file;
mod tracker;
mod transport;
mod webhook;

pub use mail::{MailLogin, MailServer};
pub use sender::{Sender, send_test};
pub use transport::Transport;
pub use webhook::Webhook;
