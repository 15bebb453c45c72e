//! The sandbox of one attempt, as its supervisor creates and watches it.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fabric_quic::env::Env;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use specs::job::files::WORK_FOLDER;
use specs::wire::agent::{Cause, Outcome};

use super::cgroup::AttemptCgroups;
use super::container::{Container, ContainerBuilder, CreatedContainer};
use super::data_sets;
use super::disk_limit::{DiskLimit, DiskMeter};
use super::entry::{Namespaces, SandboxEntry};
use super::mount_calls::PathHandle;
use super::mounts::{MountError, MountPlan, UnassignedMounts, is_below_temporary_directory};
use super::network::job_network::{JobNetwork, SocketOwner};
use super::spare::SpareSandbox;
use super::user::JobUser;
use super::user_cache::{ResolvedUser, UserCache};
use crate::cache::account_cache::{AccountCaches, HeldCache};
use crate::cache::input_cache::directory::HeldEntry;
use crate::files::{self, Attempts};
use crate::image::store::HeldImage;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::{Assignment, IsolationPlan};

/// If the node runs out of memory, the kernel kills jobs without GPUs first and services last.
const OOM_SCORE_WITH_GPUS: &str = "500";
const OOM_SCORE_WITHOUT_GPUS: &str = "900";
/// A job that may exceed its requested memory comes before both.
const OOM_SCORE_WITH_BURST: &str = "1000";

/// Dropping it removes the cgroups. The agent deletes the temporary directories.
pub(crate) struct Sandbox {
    entry: Arc<SandboxEntry>,
    pub(super) cgroups: Arc<AttemptCgroups>,
    disk: DiskLimit,
    pub(crate) cache: Option<Arc<HeldCache>>,
    home: PathBuf,
    search_path: OsString,
    /// None for the node's network without a filter.
    pub(crate) network: Option<JobNetwork>,
    /// None if the tasks see the file systems of the node.
    container: Option<Container>,
    _data_sets: Vec<HeldEntry>,
}

/// What a supervisor already has when it creates a sandbox.
pub(crate) struct SandboxSources<'a> {
    pub(crate) users: &'a mut UserCache,
    pub(crate) image: Option<HeldImage>,
    /// Its directory has to be the attempt's directory by now.
    pub(crate) spare: Option<SpareSandbox>,
    /// That of the supervisor's previous attempt.
    pub(crate) network: Option<JobNetwork>,
}

/// The file systems as the tasks see them.
struct SandboxView {
    namespaces: Namespaces,
    home: PathBuf,
    workdir: PathBuf,
    container: Option<Container>,
}

/// The directories of the node that a job starts with.
struct JobDirectories {
    home: PathBuf,
    workdir: PathBuf,
    /// See [`MountPlan::shared`].
    shared: Vec<PathBuf>,
}

impl Sandbox {
    /// May block on disks and on the name service. The attempt's directory has to be complete.
    pub(crate) fn create(
        env: &Env,
        attempts: &Attempts,
        assignment: &Assignment,
        plan: &IsolationPlan,
        sources: SandboxSources<'_>,
    ) -> Result<Self, Refusal> {
        let SandboxSources { users, image, spare, network } = sources;
        let lease = assignment.lease;
        let node = &assignment.node;
        let resolved = match image {
            Some(_) => ResolvedUser::for_container(plan),
            None => users.resolve(env.clock.now(), plan),
        };
        let ResolvedUser { user, search_path } = resolved
            .map_err(|why| Refusal::new(Cause::User, format!("cannot run on {node}: {why}")))?;
        let held = data_sets::hold(&plan.data_sets).map_err(cannot_isolate)?;
        let directory = attempts.path(lease);
        let (mut cgroups, mounts) = match spare {
            Some(spare) => (spare.cgroups, Some(spare.mounts)),
            None => {
                create_private_directories(&directory).map_err(no_private_directories)?;
                let created = AttemptCgroups::create(plan, &plan.cgroup_name, &directory);
                (created.map_err(cannot_isolate)?, None)
            }
        };
        cgroups.deny_gpus(&plan.other_gpu_minors).map_err(cannot_isolate)?;
        transfer_to_user(&directory, &user)
            .map_err(|error| untransferred(assignment, &user, error))?;
        let cache =
            AccountCaches::beside(attempts).hold(env, assignment, user.uid, user.gid).map(Arc::new);
        let cached = cache.as_ref().map(|cache| cache.files.as_path());
        let SandboxView { namespaces, home, workdir, container } = match image {
            Some(image) => {
                SandboxView::of_image(attempts, assignment, plan, &user, &cgroups, cached, image)?
            }
            None => {
                SandboxView::of_node(attempts, assignment, plan, &user, &cgroups, cached, mounts)?
            }
        };
        let network = plan.network.as_ref().map(|plan| {
            if plan.is_private {
                return JobNetwork::private(env, assignment, plan, network);
            }
            let owner = socket_owner(&cgroups, &user, container.as_ref())?;
            JobNetwork::host(env, assignment, plan, &owner)
        });
        let network = network.transpose().map_err(cannot_isolate)?;
        let disk = DiskLimit::new(attempts, assignment, plan.limits.share_ppm, cache.clone());
        let entry = SandboxEntry {
            cgroups: cgroups.take_membership_files(),
            namespaces,
            network: network.as_ref().and_then(JobNetwork::namespace),
            user,
            workdir: CString::new(workdir.as_os_str().as_bytes())
                .map_err(|error| cannot_isolate(error.into()))?,
            oom_score_adjustment: oom_score_adjustment(plan),
            unlimits_locked_memory: container.is_some(),
            seccomp_filter: assignment.container.as_ref().and_then(|it| it.seccomp_filter.clone()),
        };
        let cgroups = Arc::new(cgroups);
        let entry = Arc::new(entry);
        Ok(Self {
            entry,
            cgroups,
            disk,
            cache,
            home,
            search_path,
            network,
            container,
            _data_sets: held,
        })
    }

    pub(crate) fn entry(&self) -> Arc<SandboxEntry> {
        self.entry.clone()
    }

    pub(crate) fn user(&self) -> &JobUser {
        &self.entry.user
    }

    pub(crate) fn home(&self) -> &Path {
        &self.home
    }

    pub(crate) fn container(&self) -> Option<&Container> {
        self.container.as_ref()
    }

    /// The root directory of the container, if there is one.
    pub(crate) fn container_root(&self) -> Option<BorrowedFd<'_>> {
        self.container.as_ref().map(|_| self.entry.namespaces.root.as_fd())
    }

    /// See [`ResolvedUser::search_path`].
    pub(crate) fn search_path(&self) -> &OsStr {
        &self.search_path
    }

    pub(crate) fn disk_meter(&self) -> Arc<DiskMeter> {
        self.disk.meter()
    }

    /// Starts the thread that enforces the disk limit.
    pub(crate) fn watch_disk(&mut self, env: &Env) -> io::Result<()> {
        self.disk.watch(env)
    }

    /// The outcome of an attempt that has exceeded a limit. Never blocks.
    pub(crate) fn violation(&self) -> Option<Outcome> {
        let of_cgroups = self.cgroups.violation().or_else(|| self.cgroups.burst_violation());
        of_cgroups.or_else(|| self.disk.violation())
    }

    /// The same when all processes have ended. May block on the disk.
    pub(crate) fn final_violation(&self) -> Option<Outcome> {
        self.cgroups.violation().or_else(|| self.disk.final_violation())
    }

    pub(crate) fn memory_peak_mib(&self) -> Option<u64> {
        self.cgroups.memory_peak_mib()
    }
}

impl SandboxView {
    fn of_node(
        attempts: &Attempts,
        assignment: &Assignment,
        plan: &IsolationPlan,
        user: &JobUser,
        cgroups: &AttemptCgroups,
        cache: Option<&Path>,
        spare: Option<UnassignedMounts>,
    ) -> Result<Self, Refusal> {
        let JobDirectories { home, workdir, shared } = JobDirectories::find(assignment, user)?;
        let directory = attempts.path(assignment.lease);
        let own = MountPlan {
            plan,
            user,
            attempts,
            cgroups,
            directory: &directory,
            shared: &shared,
            cache,
            upload_path: assignment.launch.spec.upload_path().map(Path::new),
            etc: None,
        };
        // Spare mounts may lead through a directory that only the previous user can enter.
        if let Some(mounts) = spare.filter(|_| shared.is_empty())
            && let Ok(namespaces) = own.assign(mounts, &workdir, &assignment.launch)
        {
            return Ok(Self { namespaces, home, workdir, container: None });
        }
        let mounts = own.build().map_err(cannot_isolate)?;
        let namespaces =
            own.assign(mounts, &workdir, &assignment.launch).map_err(|error| match error {
                MountError::Workdir(error) => closed_workdir(assignment, user, &error),
                MountError::Node(error) => cannot_isolate(error),
            })?;
        Ok(Self { namespaces, home, workdir, container: None })
    }

    fn of_image(
        attempts: &Attempts,
        assignment: &Assignment,
        isolation: &IsolationPlan,
        user: &JobUser,
        cgroups: &AttemptCgroups,
        cache: Option<&Path>,
        image: HeldImage,
    ) -> Result<Self, Refusal> {
        let (Some(plan), Some(spec)) = (&assignment.container, &assignment.launch.spec.container)
        else {
            return Err(Refusal::new(None, "the agent has planned no container"));
        };
        let private = &attempts.private(assignment.lease);
        let builder = ContainerBuilder {
            attempts,
            assignment,
            isolation,
            plan,
            spec,
            user,
            cgroups,
            private,
            cache,
        };
        let CreatedContainer { container, namespaces, home, workdir } = builder.create(image)?;
        Ok(Self { namespaces, home, workdir, container: Some(container) })
    }
}

impl JobDirectories {
    fn find(assignment: &Assignment, user: &JobUser) -> Result<Self, Refusal> {
        let work = PathBuf::from(WORK_FOLDER);
        let mut found = Self { home: work.clone(), workdir: work, shared: Vec::new() };
        let workdir = &assignment.launch.spec.workdir;
        if user.home.is_none() && workdir.is_empty() {
            return Ok(found);
        }
        let _rights = user.assume_rights().map_err(cannot_isolate)?;
        if let Some(home) = &user.home
            && accessat(CWD, home, Access::WRITE_OK, AtFlags::EACCESS).is_ok()
            && let Ok(home) = found.share(home)
        {
            found.home = home;
        }
        if !workdir.is_empty() {
            found.workdir = found
                .share(Path::new(workdir))
                .map_err(|error| closed_workdir(assignment, user, &error))?;
        }
        Ok(found)
    }

    /// Keeps a directory visible in the sandbox, and returns its path there.
    fn share(&mut self, directory: &Path) -> io::Result<PathBuf> {
        let resolved = PathHandle::enter(directory)?.resolved()?;
        if is_below_temporary_directory(&resolved) {
            self.shared.push(resolved.clone());
            return Ok(resolved);
        }
        // A link below `/tmp` does not exist in the sandbox.
        Ok(if is_below_temporary_directory(directory) { resolved } else { directory.to_owned() })
    }
}

fn socket_owner(
    cgroups: &AttemptCgroups,
    user: &JobUser,
    container: Option<&Container>,
) -> io::Result<SocketOwner> {
    let mut users = Vec::from_iter(container.and_then(Container::other_uids));
    users.push(user.uid.as_raw()..=user.uid.as_raw());
    Ok(SocketOwner { cgroup: cgroups.unified_id()?, users })
}

pub(super) fn create_private_directories(attempt: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder.create(attempt.join(files::PRIVATE))?;
    builder.create(attempt.join(files::PRIVATE_CHECKPOINTS))?;
    for name in [files::PRIVATE_TMP, files::PRIVATE_VAR_TMP] {
        builder.create(attempt.join(name))?;
        fs::set_permissions(attempt.join(name), Permissions::from_mode(0o1777))?;
    }
    Ok(())
}

/// Makes the user the owner of what it may write in an attempt's directory.
fn transfer_to_user(attempt: &Path, user: &JobUser) -> io::Result<()> {
    for name in [files::WORK, files::PRIVATE_CHECKPOINTS, files::GANG] {
        match chown(attempt.join(name), Some(user.uid.as_raw()), Some(user.gid.as_raw())) {
            // Only gangs have the socket.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
    }
    Ok(())
}

fn closed_workdir(assignment: &Assignment, user: &JobUser, error: &io::Error) -> Refusal {
    let workdir = &assignment.launch.spec.workdir;
    let node = &assignment.node;
    if workdir.is_empty() {
        return Refusal::new(Cause::Start, format!("cannot enter the work folder: {error}"));
    }
    let why = if error.kind() == io::ErrorKind::NotFound {
        format!("there is no directory `{workdir}` on {node}")
    } else {
        let error = user.explain(Path::new(workdir), error);
        format!("the Unix user `{}` cannot enter `{workdir}` on {node}: {error}", user.name)
    };
    Refusal::new(Cause::Directory, why)
}

fn untransferred(assignment: &Assignment, user: &JobUser, error: io::Error) -> Refusal {
    if error.kind() != io::ErrorKind::InvalidInput {
        return no_private_directories(error);
    }
    let why = format!("the agent's container on {} has no user id {}", assignment.node, user.uid);
    Refusal::new(Cause::User, why)
}

fn no_private_directories(error: io::Error) -> Refusal {
    Refusal::new(Cause::Disk, format!("cannot create `/tmp`: {error}"))
}

fn cannot_isolate(error: io::Error) -> Refusal {
    Refusal::new(Cause::Start, format!("cannot isolate the job: {error}"))
}

fn oom_score_adjustment(plan: &IsolationPlan) -> &'static str {
    if plan.limits.memory_mib_max() > plan.limits.memory_mib {
        return OOM_SCORE_WITH_BURST;
    }
    if plan.has_gpus { OOM_SCORE_WITH_GPUS } else { OOM_SCORE_WITHOUT_GPUS }
}
