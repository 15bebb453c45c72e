//! The site version, which all controllers of a site support. It gates the commands of the site's
//! log and has no effect between sites.

use alloc::vec::Vec;
use core::fmt;

use crate::codec::{DecodeError, Reader, Value, Wire};
use crate::fault::{Fault, FaultCode};

/// The hint of a request that fails because the site's version is too old.
pub const UPGRADE_HINT: &str = "upgrade the controllers, then run `federation upgrade finalize`";

/// The version of a site's log and state. Each version includes the previous one. A site's version
/// only increases, by one, once all its controllers support the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The initial version of a site, and the version of a controller that reports none.
    pub const FIRST: Self = Self(1);
    /// Accounts and quota: `specs/decisions/queueing.md`.
    pub const QUEUEING: Self = Self(2);
    /// The health of GPUs: `specs/decisions/gpu-health.md`.
    pub const HEALTH: Self = Self(3);
    /// Jobs that are stopped for others: `specs/decisions/queueing.md`.
    pub const PREEMPTION: Self = Self(4);
    /// Burn-ins that a site agrees on: `specs/decisions/gpu-health.md`.
    pub const BURN_INS: Self = Self(5);
    /// Costs of places, and more requirements of jobs:
    /// `specs/decisions/placement.md`.
    pub const SITES: Self = Self(6);
    /// Job requirements beyond a GPU count, at home and at peers: the tier and age of proofs, CPU
    /// and memory on loans, and reservations.
    pub const DEMANDS: Self = Self(7);
    /// Proofs of GPUs that peers show each other: `specs/decisions/gpu-health.md`.
    pub const PEER_PROOFS: Self = Self(8);
    /// Why attempts ended, arrays whose elements share one spec and are cancelled as one, and whether GPUs are taken
    /// out of service by comparison.
    /// Older agents end their jobs when they stop.
    pub const ENDINGS: Self = Self(9);
    /// Jobs that start on, or end with, their first node; the job features that nodes support; ports that no other job on a
    /// node has.
    /// Older agents and hosts set no defaults for launchers such as `torchrun`.
    pub const FEATURES: Self = Self(10);
    /// Jobs that start after other jobs, write their output to files or name a reservation; job names with capitals; reboots
    /// and new names of nodes.
    /// This version also divides GPU classes by memory size, which older peers do not see.
    pub const WORKFLOWS: Self = Self(11);
    /// Users, roles, recorded keys and the audit log: `specs/decisions/access.md`.
    /// Older agents and peers hold no revocation list.
    pub const USERS: Self = Self(12);
    /// Unix users and limits of jobs, and jobs without GPUs:
    /// `specs/decisions/isolation.md`.
    /// Older agents isolate nothing, so they lend nothing under `--guests isolated`.
    pub const ISOLATION: Self = Self(13);
    /// Container images and registry logins: `specs/decisions/isolation.md`.
    pub const IMAGES: Self = Self(14);
    /// Recalls of guests, and the management of peers: `specs/decisions/leases.md`.
    /// Older homes ignore the notice, and their recalled jobs end if they have no retries. They
    /// are not told that a site has left them, and list it as suspected.
    pub const RECALLS: Self = Self(15);
    /// Stores, and the files of jobs: `specs/decisions/files.md`.
    /// Older agents also keep the timing of a small site, and send whole reports.
    pub const FILES: Self = Self(16);
    /// Built-in stores, log patterns of checkpoints, the results of lost attempts, and the fixed
    /// path of work folders: `specs/decisions/files.md`.
    pub const STORES: Self = Self(17);
    /// Complete purges of accounts, owners of data sets, Unix names of users, and the expiry of cost
    /// figures: `specs/decisions/access.md`.
    pub const TENANTS: Self = Self(18);
    /// Jobs that wait for a new registry login: `specs/decisions/isolation.md`.
    pub const LOGIN_WAITS: Self = Self(19);
    /// Single sign-on: `specs/decisions/access.md`.
    pub const SIGN_ON: Self = Self(20);
    /// Engines, their temporary nodes, and Slurm scripts: `specs/decisions/engines.md`.
    /// This version also reads Kubernetes Job files. Older peers borrow nothing from engines.
    pub const ENGINES: Self = Self(21);
    /// Sessions in running jobs, and interactive jobs: `specs/decisions/sessions.md`.
    /// A job that an older agent has started admits no sessions, even after that agent's upgrade.
    pub const SESSIONS: Self = Self(22);
    /// Usage records and budgets: `specs/decisions/usage.md`.
    /// Older agents measure no energy, and older peers sign no usage records.
    pub const USAGE: Self = Self(23);
    /// Repairs of gangs, faults of GPUs, stalls, restarts and goodput:
    /// `specs/decisions/gangs.md`.
    /// Older hosts blame no GPU or node, and may give claimed GPUs to another home.
    pub const REPAIRS: Self = Self(24);
    /// Two copies of each folder, logs in stores, and restores that keep newer results:
    /// `specs/decisions/files.md`.
    /// Older agents and hosts deliver only the last MiB of a task's output, at its end.
    pub const COPIES: Self = Self(25);
    /// Separate networks and secrets for jobs: `specs/decisions/isolation.md` and
    /// `specs/decisions/secrets.md`.
    /// Older agents separate no networks, so they lend nothing at a site that separates them and
    /// has `--guests isolated`.
    pub const TENANT_SEPARATION: Self = Self(26);
    /// Engines that keep their users apart: `specs/decisions/engines.md`.
    /// An older home counts as one account on engines, and is billed the time that agents report.
    pub const SHARED_ENGINES: Self = Self(27);
    /// Slurm's commands, and its meaning of resources: `specs/decisions/batch-scripts.md`.
    /// Older agents and hosts run scripts whose tasks share all GPUs, and relay no commands.
    pub const SLURM_COMMANDS: Self = Self(28);
    /// Kubernetes workloads and passed pod fields: `specs/decisions/kubernetes.md`.
    /// Older agents and hosts treat a request as a limit.
    pub const WORKLOADS: Self = Self(29);
    /// Data sets with content, buckets and setup steps: `specs/decisions/inputs.md`.
    pub const DATA: Self = Self(30);
    /// Elastic gangs, network checks and the failure history of nodes:
    /// `specs/decisions/gangs.md`.
    /// Older agents run no network check, and older hosts run an elastic job only at full size.
    pub const ELASTIC: Self = Self(31);
    /// Rotation of the site key, several identity providers, and rights that end with their groups:
    /// `specs/decisions/certificates.md` and `specs/decisions/access.md`.
    /// Older agents, peers and clients store no hash of the next key, so a rotation cuts them off.
    pub const KEY_ROTATION: Self = Self(32);
    /// Held GPUs, hard budgets, tenant prices, closed months and notifications:
    /// `specs/decisions/usage.md`.
    /// Older peers close no month, and take no job of a home that withholds names.
    pub const BILLING: Self = Self(33);
    /// Addresses of jobs, their keys, and notebooks: `specs/decisions/endpoints.md`.
    pub const ENDPOINTS: Self = Self(34);
    /// The unreleased version. All changes until the next release share it.
    /// It brings numbers for all jobs, default results, outputs that follow a job, the write-back
    /// of a script's files, placement by architecture, IMEX channels, highest prices, site files,
    /// members files, corrected countries and shared addresses. Older agents and hosts restore no
    /// outputs and send no default results, which the job reports as a gap.
    pub const V35: Self = Self(35);
    /// The version after that. Only a build that rehearses an upgrade supports it.
    pub const REHEARSAL: Self = Self(Self::V35.0 + 1);

    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Checks that a site of this version has a feature. `feature` is a singular noun phrase.
    ///
    /// # Errors
    /// `conflict` if this version is below `needed`.
    pub fn require(self, needed: Self, feature: &str) -> Result<(), Fault> {
        self.require_as(FaultCode::Conflict, needed, feature)
    }

    /// As [`Self::require`], for the requests that were released with another code. The code
    /// decides the exit code and the HTTP status, so it cannot change.
    ///
    /// # Errors
    /// `code` if this version is below `needed`.
    pub fn require_as(self, code: FaultCode, needed: Self, feature: &str) -> Result<(), Fault> {
        if self >= needed {
            return Ok(());
        }
        let message = alloc::format!(
            "{feature} needs site version {needed}, but the site is at version {self}"
        );
        Err(Fault::new(code, message).with_hint(UPGRADE_HINT))
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The first version is not encoded, so that it matches data from before versions existed.
impl Value for ClusterVersion {
    const WIRE: Wire = Wire::Varint;
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }
    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u32::get(reader)? {
            0 => Err(DecodeError::Range),
            number => Ok(Self(number)),
        }
    }
    fn is_default(&self) -> bool {
        *self == Self::FIRST
    }
    fn absent() -> Option<Self> {
        Some(Self::FIRST)
    }
}

/// The versions that a build knows, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Versions {
    pub oldest: ClusterVersion,
    pub newest: ClusterVersion,
}

impl Versions {
    #[must_use]
    pub fn has(self, version: ClusterVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            return write!(f, "version {}", self.newest);
        }
        write!(f, "versions {} to {}", self.oldest, self.newest)
    }
}
