//! Separates the networks of jobs. `specs/decisions/isolation.md` has the reasons, and the manual's
//! page `operate/isolation.md` has the behaviour.
//!
//! ```text
//!   agent        node ── probe
//!   supervisor   job_network ─┬─ private   a namespace: link, forwarding, listeners, dns_relay
//!                             └─ host      a filter on the node's network
//!   kernel       table, rule, expression (nftables) and routing, over netlink
//! ```
//!
//! # Invariants
//! * The filter is complete before a task starts. An attempt without it is refused.
//! * Each namespace, interface and table exists exactly as long as a descriptor of its creator.
//! * No table of another program is read or changed.

mod access;
mod addresses;
mod dns_relay;
mod expression;
pub mod forwarding;
mod host;
pub(crate) mod job_network;
mod link;
pub(crate) mod listeners;
mod netlink;
pub(crate) mod node;
mod private;
pub mod probe;
pub(crate) mod routing;
mod rule;
mod table;
