//! The isolation of jobs on a node: the Unix user that a job runs as, and what a node enforces.
//! `specs/decisions/isolation.md` has the reasons.

pub mod destination;
pub mod network;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::id::UnixName;

/// The lowest user id that `submitter` and the pool may use. Lower ids belong to system accounts.
pub const UID_MIN: u32 = 1_000;
/// The longest name in `user:NAME`, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 64;

/// The Unix user that a node runs jobs as. Messages carry its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunAs {
    /// The id that the site has allocated to the job's account.
    Pool,
    /// The submitter's Unix user. Guests run as with [`RunAs::Pool`].
    Submitter,
    /// One user for all jobs of the site. Guests run as with [`RunAs::Pool`].
    User(String),
    /// The agent's own user, without limits and without private directories.
    Agent,
}

crate::enumeration! {
    /// The cgroup hierarchies of a machine.
    pub enum CgroupLayout {
        1 => None = "none",
        2 => V1 = "v1",
        3 => V2 = "v2",
        /// Version 1 hierarchies, and a version 2 hierarchy beside them.
        4 => Hybrid = "hybrid",
    }

    /// A resource whose use a node can limit for each job.
    pub enum ResourceLimit {
        1 => Cpu = "cpu",
        2 => Memory = "memory",
        3 => Processes = "processes",
        4 => Disk = "disk",
    }
}

crate::message! {
    /// What an agent can isolate. All values are texts, so that those of later releases decode.
    #[derive(Default)]
    pub struct NodeIsolation {
        /// The agent's own [`RunAs`]; empty for the site's default.
        1 => run_as: String,
        /// Why the agent runs all jobs as its own user, whatever is configured; empty if it can
        /// switch users.
        2 => obstacle: String,
        /// A [`CgroupLayout`].
        3 => cgroups: String,
        /// The [`ResourceLimit`]s that the agent enforces unless jobs run as [`RunAs::Agent`].
        4 => limits: Vec<String>,
        /// Why a limit is missing from `limits`; empty if none is.
        5 => limits_obstacle: String,
        /// Isolated jobs have their work folder at [`WORK_FOLDER`](crate::job::files::WORK_FOLDER).
        /// False from earlier releases, and below `ClusterVersion::STORES`.
        6 => has_fixed_work_folder: bool,
        /// None from earlier releases, and below `ClusterVersion::TENANT_SEPARATION`.
        400 => network: Option<network::NodeNetwork>,
        /// The NVLink cluster in which its attempts need IMEX channels. Empty if they need none, and
        /// below `ClusterVersion::V35`.
        2000 => nvlink_cluster: String,
    }
}

impl NodeIsolation {
    /// The user that the node runs jobs as, at a site with that default.
    #[must_use]
    pub fn effective_run_as(&self, site_default: &RunAs) -> RunAs {
        if !self.obstacle.is_empty() {
            return RunAs::Agent;
        }
        self.run_as.parse().unwrap_or_else(|_| site_default.clone())
    }

    /// True if jobs on the node have their own user and all limits.
    #[must_use]
    pub fn isolates(&self, site_default: &RunAs) -> bool {
        self.effective_run_as(site_default) != RunAs::Agent
            && ResourceLimit::ALL.iter().all(|limit| self.enforces(*limit))
    }

    /// Why the node cannot separate the networks of jobs.
    #[must_use]
    pub fn network_obstacle(&self, site_default: &RunAs) -> Option<&str> {
        if self.effective_run_as(site_default) == RunAs::Agent {
            return Some("jobs run as `agent`");
        }
        let Some(network) = &self.network else {
            return Some("its agent is of an earlier release");
        };
        Some(network.obstacle.as_str()).filter(|why| !why.is_empty())
    }

    #[must_use]
    pub fn enforces(&self, limit: ResourceLimit) -> bool {
        self.limits.iter().any(|name| name == limit.as_str())
    }
}

impl FromStr for RunAs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "pool" => return Ok(Self::Pool),
            "submitter" => return Ok(Self::Submitter),
            "agent" => return Ok(Self::Agent),
            _ => {}
        }
        let Some(name) = text.strip_prefix("user:") else {
            return Err(format!("`{text}` is not pool, submitter, user:NAME or agent"));
        };
        if name == "root" {
            return Err("jobs cannot be isolated as root; use `agent` for that".into());
        }
        if !is_user_name(name) {
            let valid = UnixName::similar_to(name).filter(|it| is_user_name(it.as_str()));
            return Err(format!(
                "`{name}` cannot be the name of a Unix user (1 to {USER_NAME_BYTES_MAX} characters \
                 other than spaces, ':' and '/'); try `user:{}`",
                valid.as_ref().map_or("lab", UnixName::as_str)
            ));
        }
        Ok(Self::User(name.into()))
    }
}

impl fmt::Display for RunAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pool => f.write_str("pool"),
            Self::Submitter => f.write_str("submitter"),
            Self::User(name) => write!(f, "user:{name}"),
            Self::Agent => f.write_str("agent"),
        }
    }
}

/// Directory services allow names such as `ada@example.org` and `LAB\ada`.
fn is_user_name(name: &str) -> bool {
    (1..=USER_NAME_BYTES_MAX).contains(&name.len())
        && !name.chars().any(|c| c.is_whitespace() || c.is_control() || matches!(c, ':' | '/'))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn run_as_round_trips_and_rejects_other_texts() {
        for text in ["pool", "submitter", "agent", "user:lab", "user:ada@example.org"] {
            assert_eq!(text.parse::<RunAs>().unwrap().to_string(), text);
        }
        for text in ["", "Pool", "root", "user:", "user:root", "user:a b", "user:a:b"] {
            assert!(text.parse::<RunAs>().is_err(), "{text}");
        }
    }

    #[test]
    fn node_isolates_only_with_its_own_users_and_all_limits() {
        let limits = ResourceLimit::ALL.iter().map(ToString::to_string).collect();
        let node = NodeIsolation { limits, ..NodeIsolation::default() };
        assert!(node.isolates(&RunAs::Pool));
        assert!(!node.isolates(&RunAs::Agent));
        let configured = NodeIsolation { run_as: "submitter".into(), ..node.clone() };
        assert!(configured.isolates(&RunAs::Agent));
        let unprivileged = NodeIsolation { obstacle: "it is not root".into(), ..configured };
        assert_eq!(unprivileged.effective_run_as(&RunAs::Pool), RunAs::Agent);
        assert!(!NodeIsolation { limits: Vec::new(), ..node }.isolates(&RunAs::Pool));
    }
}
