//! The parts of a sandbox that an idle supervisor creates before it knows its next attempt.
//!
//! No task has used any of them, and they serve one attempt at most. The attempt adds its user and
//! its GPUs.

use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use specs::unit::Millis;

use super::cgroup::AttemptCgroups;
use super::file_version::FileVersion;
use super::mounts::{MountPlan, UnassignedMounts, source_versions};
use super::sandbox::create_private_directories;
use super::user::JobUser;
use super::user_databases::{ETC, EtcTemplate};
use crate::files::{self, Attempts};
use crate::protocol::{Assignment, AttemptLimits, CgroupParent, CpusetPlan};
use crate::system::directory_tree;

/// A spare sandbox that is not used within this time is removed.
pub(crate) const SPARE_SPAN: Millis = Millis(1_000);

/// What an attempt has to share with the previous one to take its spare.
#[derive(PartialEq, Eq)]
pub(crate) struct SandboxKind {
    user_name: Option<String>,
    limits: AttemptLimits,
    cpuset: Option<CpusetPlan>,
    has_gpus: bool,
    has_own_imex_channel: bool,
    has_private_network: bool,
    cgroup_parents: Vec<CgroupParent>,
}

/// Dropping it removes all parts. The agent removes those of a supervisor that was killed.
pub(crate) struct SpareSandbox {
    pub(super) cgroups: AttemptCgroups,
    pub(super) mounts: UnassignedMounts,
    sources: Vec<FileVersion>,
    listener: Option<UnixListener>,
    /// Dropped last, because it has the record of the cgroups.
    directory: SpareDirectory,
}

/// An attempt takes the directory by renaming it.
struct SpareDirectory(PathBuf);

impl SandboxKind {
    /// None for an attempt that is not isolated, or needs mounts of its own: for an image, for a
    /// work folder with the job's files, or for the remote shell of a gang.
    pub(crate) fn of(assignment: &Assignment) -> Option<Self> {
        let plan = assignment.isolation.as_ref()?;
        let spec = &assignment.launch.spec;
        let is_gang = spec.nodes > 1 || !assignment.launch.gang_key.0.is_empty();
        if spec.container.is_some() || spec.files.is_some() || is_gang {
            return None;
        }
        Some(Self {
            user_name: plan.user_name.clone(),
            limits: plan.limits,
            cpuset: plan.cpuset.clone(),
            has_gpus: plan.has_gpus,
            has_own_imex_channel: plan.imex.is_some(),
            has_private_network: plan.has_private_network(),
            cgroup_parents: plan.cgroup_parents.clone(),
        })
    }
}

impl SpareSandbox {
    /// Prepares for an attempt of the same [`SandboxKind`] as the one that has ended. None after an
    /// error, which the next attempt reports if it persists. The caller keeps `etc` for the next call.
    pub(crate) fn after(
        attempts: &Attempts,
        ended: &Assignment,
        user: &JobUser,
        etc: &mut Option<EtcTemplate>,
    ) -> Option<Self> {
        let plan = ended.isolation.as_ref()?;
        let path = attempts.spare(ended.supervisor_pid);
        files::create_blank(&path).ok()?;
        let directory = SpareDirectory(path.clone());
        files::create_empty_files(&path).ok()?;
        let listener = Some(files::listen_for_agent(&path).ok()?);
        create_private_directories(&path).ok()?;
        let cgroups = AttemptCgroups::create(plan, &plan.spare_cgroup_name, &path).ok()?;
        let sources = source_versions();
        let earlier = etc.take();
        // A template shows the node's `/etc` at a second path, where it would not be covered.
        if user.home.is_none() && !attempts.directory().starts_with(ETC) {
            *etc = Some(EtcTemplate::renew(earlier).ok()?);
        }
        let mounts = MountPlan {
            plan,
            user,
            attempts,
            cgroups: &cgroups,
            directory: &path,
            shared: &[],
            cache: None,
            upload_path: None,
            etc: etc.as_ref(),
        };
        let mounts = mounts.build().ok()?;
        Some(Self { cgroups, mounts, sources, listener, directory })
    }

    /// False if the node has changed, or if an operator has removed a part.
    pub(crate) fn is_current(&self) -> bool {
        self.cgroups.exist() && self.directory().is_dir() && self.sources == source_versions()
    }

    /// The socket in its directory by which the agent's next process adopts the attempt.
    pub(crate) fn take_listener(&mut self) -> Option<UnixListener> {
        self.listener.take()
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory.0
    }
}

impl Drop for SpareDirectory {
    fn drop(&mut self) {
        // The agent tries again when the supervisor has exited.
        let _ = directory_tree::remove(&self.0);
    }
}
