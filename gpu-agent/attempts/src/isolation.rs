//! Isolates the tasks of an attempt from the node and from other attempts.
//! `specs/decisions/isolation.md` has the reasons, and the manual's page `operate/isolation.md` has
//! the behaviour.
//!
//! ```text
//!   agent:       Isolator ── IsolationPlan ─┐   which user, limits, GPUs and cgroups
//!   supervisor:  Sandbox ◀──────────────────┘   creates cgroups, a mount and an IPC namespace
//!   each task:   SandboxEntry                   joins them and switches user, before its exec
//! ```
//!
//! # Invariants
//! * The supervisor remains root and never joins the cgroups, so it is outside the limits. It leaves
//!   the namespaces before a task starts, so nothing of one attempt remains in it for the next.
//! * No cgroup, namespace or directory serves two attempts. The exception is a network without
//!   sockets, which may serve the next attempt of the same account.
//! * A path that a job names is resolved with the rights of the job's user.
//! * Root never follows a link in a directory that a job can write.

pub(crate) mod cgroup;
pub mod container;
mod data_sets;
mod devices;
pub(crate) mod disk_limit;
pub(crate) mod entry;
mod file_version;
mod hierarchies;
pub mod isolator;
mod limits;
mod locality;
mod mount_calls;
pub(crate) mod mount_table;
mod mounts;
pub mod namespace;
pub mod network;
pub(crate) mod sandbox;
mod seccomp;
pub(crate) mod spare;
pub(crate) mod step_containers;
pub mod systemd_unit;
mod upload_path;
pub mod user;
pub(crate) mod user_cache;
mod user_databases;
