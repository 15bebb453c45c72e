//! The mount and IPC namespaces of an attempt. Tasks see the node's file systems, except:
//!
//! | path | content |
//! | --- | --- |
//! | `/dev` | see [`super::devices`] |
//! | `/tmp`, `/var/tmp` | the attempt's own, on the agent's disk |
//! | `/run` | only [`RUN_PATHS`], so no socket of D-Bus, systemd or a container engine |
//! | `/run/secrets` | the job's secret files, in the tmpfs of `/run` |
//! | `/sys/fs/cgroup` | the attempt's cgroups, read-only |
//! | [`WORK_FOLDER`] | the attempt's work folder, with its data sets read-only |
//! | the folder that a script has uploaded | the same, see [`super::upload_path`] |
//! | [`CACHE_FOLDER`] | the cache folder of its account |
//! | [`HIDDEN_DIRECTORIES`] | empty |
//! | the agent's directory | only the attempt's work folder and the files for launchers |
//! | `/etc` | for a user from the pool, see [`super::user_databases`] |

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use gpu_agent_machine::THIS_PROGRAM;
use rustix::fs::Mode;
use specs::job::files::WORK_FOLDER;
use specs::job::setup::CACHE_FOLDER;
use specs::wire::agent::Launch;

use super::cgroup::AttemptCgroups;
use super::data_sets;
use super::devices::PrivateDev;
use super::entry::Namespaces;
use super::file_version::FileVersion;
use super::mount_calls::{MountNamespace, PathHandle, bind, bind_read_only, cover, in_copy_of};
use super::upload_path::UploadMount;
use super::user::JobUser;
use super::user_databases::{self, EtcTemplate, UserDatabases};
use crate::cache::account_cache::AccountCaches;
use crate::files::{self, Attempts};
use crate::protocol::IsolationPlan;
use crate::slurm::command_files;
use crate::task::secrets;

const TEMPORARY_DIRECTORIES: [[&str; 2]; 2] =
    [[files::PRIVATE_TMP, "/tmp"], [files::PRIVATE_VAR_TMP, "/var/tmp"]];
/// What name resolution, logging and the GPU driver need below `/run`.
const RUN_PATHS: [&str; 13] = [
    "NetworkManager",
    "netconfig",
    "resolvconf",
    "nslcd",
    "samba/winbindd",
    "systemd/journal",
    "systemd/resolve",
    "systemd/userdb",
    "udev/data",
    "nvidia-fabricmanager",
    "nvidia-persistenced",
    "nvidia-topologyd",
    "opengl-driver",
];
/// The name service cache would deny that a user from the pool exists.
const RUN_PATH_OF_NAMED_USERS: &str = "nscd";
/// Sockets and spool directories outside `/run` of services that start processes.
const HIDDEN_DIRECTORIES: [&str; 7] = [
    "/var/run",
    "/var/spool/at",
    "/var/spool/atjobs",
    "/var/spool/cron",
    "/var/lib/incus",
    "/var/lib/lxd",
    "/var/snap/lxd",
];
const LOCK_DIRECTORY: &str = "/run/lock";

/// Describes the mounts of a sandbox.
pub(super) struct MountPlan<'a> {
    pub(super) plan: &'a IsolationPlan,
    /// All users from the pool get the same mounts.
    pub(super) user: &'a JobUser,
    pub(super) attempts: &'a Attempts,
    pub(super) cgroups: &'a AttemptCgroups,
    /// The directory of the attempt, or of a spare sandbox.
    pub(super) directory: &'a Path,
    /// Resolved directories that stay visible even if they are below a temporary directory.
    pub(super) shared: &'a [PathBuf],
    /// The account's cache folder on the node.
    pub(super) cache: Option<&'a Path>,
    pub(super) upload_path: Option<&'a Path>,
    /// Only for a user from the pool.
    pub(super) etc: Option<&'a EtcTemplate>,
}

/// Namespaces with all mounts, but without the GPUs and the user of an attempt.
pub(super) struct UnassignedMounts {
    namespace: MountNamespace,
    supervisor_namespace: MountNamespace,
    ipc: OwnedFd,
    dev: PrivateDev,
    /// The directory of all cache folders, which has no path in the namespace.
    account_caches: Option<PathHandle>,
    /// None for a named user.
    user_databases: Option<UserDatabases>,
    /// See [`MountPlan::directory`].
    directory: PathBuf,
}

pub(super) enum MountError {
    /// The job's user cannot enter its working directory in the namespace.
    Workdir(io::Error),
    Node(io::Error),
}

/// A directory of the node that is mounted at its own path.
struct SharedDirectory {
    handle: PathHandle,
    path: PathBuf,
}

/// The versions of the node's paths on which the mounts depend.
pub(super) fn source_versions() -> Vec<FileVersion> {
    let mut paths = vec![PathBuf::from("/dev"), Path::new("/run").join(RUN_PATH_OF_NAMED_USERS)];
    paths.extend(RUN_PATHS.map(|name| Path::new("/run").join(name)));
    paths.extend(HIDDEN_DIRECTORIES.map(PathBuf::from));
    paths.into_iter().filter_map(FileVersion::of).chain(user_databases::source_versions()).collect()
}

/// True for a path of the node that the attempt's own temporary directories cover.
pub(super) fn is_below_temporary_directory(path: &Path) -> bool {
    TEMPORARY_DIRECTORIES.iter().any(|[_, target]| path.starts_with(target) && path != *target)
}

impl MountPlan<'_> {
    pub(super) fn build(&self) -> io::Result<UnassignedMounts> {
        let supervisor_namespace = MountNamespace::current()?;
        in_copy_of(self.etc.map(|etc| &etc.namespace), || self.mount_all(supervisor_namespace))
    }

    /// Completes namespaces for this plan's attempt. Another plan may have built them.
    pub(super) fn assign(
        &self,
        mounts: UnassignedMounts,
        workdir: &Path,
        launch: &Launch,
    ) -> Result<Namespaces, MountError> {
        let hosts = fs::read(self.directory.join(files::HOSTS)).ok();
        let assigned = mounts.namespace.run(&mounts.supervisor_namespace, || {
            self.add_attempt(&mounts, hosts).map_err(MountError::Node)?;
            self.add_secrets(launch).map_err(MountError::Node)?;
            let _rights = self.user.assume_rights().map_err(MountError::Node)?;
            PathHandle::enter(self.directory).map_err(MountError::Node)?;
            PathHandle::enter(workdir).map_err(MountError::Workdir)
        });
        assigned.map_err(MountError::Node)??;
        let MountNamespace { handle, root } = mounts.namespace;
        Ok(Namespaces { mount: handle, ipc: mounts.ipc, root, user: None, uts: None })
    }

    fn add_attempt(&self, mounts: &UnassignedMounts, hosts: Option<Vec<u8>>) -> io::Result<()> {
        // Renames the directory in the namespace's tmpfs, not the one on the node's disk.
        fs::rename(&mounts.directory, self.directory)?;
        if let Some(hosts) = hosts {
            fs::write(self.directory.join(files::HOSTS), hosts)?;
        }
        mounts.dev.add_gpus(self.plan)?;
        mounts.dev.add_imex_channel(self.plan)?;
        chown(LOCK_DIRECTORY, Some(self.user.uid.as_raw()), None)?;
        if let Some(databases) = &mounts.user_databases {
            databases.add(self.user, Path::new(WORK_FOLDER))?;
        }
        self.add_cache(mounts)
    }

    fn add_cache(&self, mounts: &UnassignedMounts) -> io::Result<()> {
        let Some(cache) = self.cache else { return Ok(()) };
        let all = mounts.account_caches.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let below = cache.strip_prefix(AccountCaches::beside(self.attempts).directory());
        bind(&all.path().join(below.map_err(io::Error::other)?), Path::new(CACHE_FOLDER))
    }

    /// The mount is read-only, because the job owns the files and could otherwise fill `/run`.
    fn add_secrets(&self, launch: &Launch) -> io::Result<()> {
        if !secrets::has_files(launch) {
            return Ok(());
        }
        let folder = Path::new(secrets::SANDBOX_FOLDER);
        secrets::write_files(launch, folder, Some(self.user.uid.as_raw()))?;
        bind_read_only(folder, folder)
    }

    fn mount_all(&self, supervisor_namespace: MountNamespace) -> io::Result<UnassignedMounts> {
        data_sets::mount_in(&self.directory.join(files::WORK), &self.plan.data_sets)?;
        // The sources of mounts are opened before the mounts below cover them.
        let attempt = PathHandle::open(self.directory)?;
        let shared = self.open_shared()?;
        let account_caches =
            PathHandle::open(AccountCaches::beside(self.attempts).directory()).ok();
        let is_gang = attempt.contains(files::GANG);
        let program = is_gang.then(open_program).flatten();

        // This precedes the new `/run`, because `/dev/log` may be a link into the old one.
        let dev = PrivateDev::mount(Path::new("/dev"), self.plan)?;
        for [name, target] in TEMPORARY_DIRECTORIES {
            if Path::new(target).is_dir() {
                bind(&attempt.path().join(name), Path::new(target))?;
            }
        }
        for directory in shared {
            bind(&directory.handle.path(), &directory.path)?;
        }
        self.replace_run()?;
        self.cgroups.mount_below(Path::new("/"))?;
        for directory in HIDDEN_DIRECTORIES {
            if fs::symlink_metadata(directory).is_ok_and(|it| it.is_dir()) {
                cover(Path::new(directory))?;
            }
        }
        self.cover_agent_directory()?;
        self.show_attempt(&attempt.path(), program.as_ref())?;
        self.show_upload()?;
        let user_databases = self.mount_user_databases()?;
        Ok(UnassignedMounts {
            namespace: MountNamespace::current()?,
            supervisor_namespace,
            ipc: File::open("/proc/thread-self/ns/ipc")?.into(),
            dev,
            account_caches,
            user_databases,
            directory: self.directory.to_owned(),
        })
    }

    fn mount_user_databases(&self) -> io::Result<Option<UserDatabases>> {
        if self.user.home.is_some() {
            return Ok(None);
        }
        if self.etc.is_none() {
            user_databases::replace_etc()?;
        }
        UserDatabases::mount().map(Some)
    }

    /// Opens the shared directories as the job's user. One that was replaced by a link since it was
    /// resolved is left out.
    fn open_shared(&self) -> io::Result<Vec<SharedDirectory>> {
        let mut opened: Vec<SharedDirectory> = Vec::new();
        let mut paths = self.shared.to_vec();
        paths.sort();
        for path in paths {
            if opened.iter().any(|outer| path.starts_with(&outer.path)) {
                continue;
            }
            let rights = self.user.assume_rights()?;
            let handle = PathHandle::enter(&path);
            drop(rights);
            if let Ok(handle) = handle
                && handle.resolved()? == path
            {
                opened.push(SharedDirectory { handle, path });
            }
        }
        Ok(opened)
    }

    fn replace_run(&self) -> io::Result<()> {
        let run = Path::new("/run");
        let node_run = PathHandle::open(run)?;
        cover(run)?;
        let for_named_user = self.user.home.is_some().then_some(RUN_PATH_OF_NAMED_USERS);
        for name in RUN_PATHS.into_iter().chain(for_named_user) {
            if node_run.contains(name) {
                bind(&node_run.path().join(name), &run.join(name))?;
            }
        }
        DirBuilder::new().mode(0o700).create(LOCK_DIRECTORY)
    }

    /// Covers the agent's directory, or the first directory above it that the user cannot enter. So
    /// the attempt's files have the same paths inside and outside.
    fn cover_agent_directory(&self) -> io::Result<()> {
        let agent_directory = self.attempts.directory().parent().unwrap_or(Path::new("/"));
        let rights = self.user.assume_rights()?;
        let closed = agent_directory.ancestors().filter(|it| PathHandle::enter(it).is_err()).last();
        drop(rights);
        let covered = closed.unwrap_or(agent_directory);
        // It is missing if it is below a directory that is covered already.
        fs::create_dir_all(covered)?;
        cover(covered)
    }

    fn show_upload(&self) -> io::Result<()> {
        let Some(path) = self.upload_path else { return Ok(()) };
        let agent_directory = self.attempts.directory().parent().unwrap_or(Path::new("/"));
        let work = Path::new(WORK_FOLDER);
        UploadMount { path, work, user: self.user, agent_directory }.mount(|directory| {
            TEMPORARY_DIRECTORIES.iter().any(|[_, own]| directory.starts_with(own))
                && !self.shared.iter().any(|shared| directory.starts_with(shared))
        })
    }

    fn show_attempt(&self, source: &Path, program: Option<&PathHandle>) -> io::Result<()> {
        let target = self.directory;
        let work = source.join(files::WORK);
        show_attempt_files(source, &work, target)?;
        bind(&work, Path::new(WORK_FOLDER))?;
        if !source.join(files::GANG).exists() {
            return Ok(());
        }
        bind(&source.join(files::GANG), &target.join(files::GANG))?;
        show_program(program, &target.join(files::REMOTE_SHELL))
    }
}

/// Shows the work folder, the checkpoint file and the host files of an attempt at `target`.
pub(super) fn show_attempt_files(source: &Path, work: &Path, target: &Path) -> io::Result<()> {
    bind(work, &target.join(files::WORK))?;
    bind(&source.join(files::PRIVATE_CHECKPOINTS), &target.join(files::PRIVATE_CHECKPOINTS))?;
    if source.join(command_files::FOLDER).exists() {
        command_files::write(target)?;
    }
    for name in [files::HOSTS, files::MPICH_HOSTS] {
        if let Ok(hosts) = fs::read(source.join(name)) {
            fs::write(target.join(name), hosts)?;
        }
    }
    Ok(())
}

/// Shows the result of [`open_program`] at `target`, or else a copy of this program.
pub(super) fn show_program(program: Option<&PathHandle>, target: &Path) -> io::Result<()> {
    if let Some(program) = program {
        return bind(&program.path(), target);
    }
    fs::copy(THIS_PROGRAM, target)?;
    Ok(rustix::fs::chmod(target, Mode::from_raw_mode(0o755))?)
}

/// This program's file, or the later release that has replaced it. None if there is no such file
/// that all users may execute.
pub(super) fn open_program() -> Option<PathHandle> {
    let link = fs::read_link(THIS_PROGRAM).ok()?;
    let path = link.to_str()?.trim_end_matches(" (deleted)");
    fs::metadata(path).ok().filter(|file| file.mode() & 0o001 != 0)?;
    PathHandle::open(path).ok()
}
