//! The container of an attempt: the namespaces of its sandbox, built from an image.
//! `specs/decisions/isolation.md` has the reasons.
//!
//! ```text
//!   1 id_map     a user namespace: root is the job's user, other ids are a range of that user
//!   2 overlay    the image's layers with mapped ids, below the attempt's writable layer
//!                (an image's own command may get the work folder as that layer of its `WORKDIR`)
//!   3 runtime    `runc create` adds /proc, /sys, /dev and the CDI edits, and runs the CDI hooks
//!   4 root       the job's mounts, its work folder, and the files that the node provides in /etc
//! ```
//!
//! The runtime's own process is killed before it executes anything. Tasks join its namespaces as
//! they join those of any sandbox, so they are children of the supervisor, in the attempt's cgroups.
//!
//! # Invariants
//! * All mounts exist only in namespaces that the supervisor holds, and the runtime can create no
//!   cgroup. Nothing is left when the supervisor is killed.
//! * The runtime and its hooks never see a mount of the job, nor the image's environment.
//! * As root, the supervisor writes only to the writable layer.

pub mod cdi;
pub mod host;
mod id_map;
pub mod job_mounts;
mod mount_tree;
mod overlay;
mod pod_volumes;
pub mod remote_shell_files;
mod root;
mod runtime;
pub(super) mod step_view;

use std::fs::{self, File, Permissions};
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::thread::move_into_link_name_space;
use specs::job::batch_script::is_system_folder;
use specs::job::container::ContainerSpec;
use specs::job::files::WORK_FOLDER;
use specs::job::platform::OWN_ARCHITECTURE;
use specs::job::pod::mpi::MPI_FOLDER;
use specs::job::setup::CACHE_FOLDER;
use specs::wire::agent::Cause;

use super::cgroup::AttemptCgroups;
use super::data_sets;
use super::devices;
use super::entry::Namespaces;
use super::mount_calls::{PathHandle, bind, in_private_namespace};
use super::mounts::show_attempt_files;
use super::user::JobUser;
use crate::files::{self, Attempts, ContainerRecord};
use crate::image::store::{HeldImage, StoredImage};
use crate::kubernetes::mpi_job::MpiJob;
use crate::kubernetes::pod_hosts::PodHosts;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::{Assignment, ContainerPlan, IsolationPlan};
use crate::task::architecture;
use crate::task::secrets;
use cdi::{CdiEdits, CdiRegistry};
use id_map::IdMap;
use job_mounts::JobMount;
use mount_tree::MountTree;
use overlay::Stage;
use root::{ContainerRoot, FileKind, NodeFiles};

/// What the tasks need to know of their container. Its image is kept while this exists.
pub(crate) struct Container {
    pub(crate) command: Vec<String>,
    /// `NAME=VALUE`, from the image and then from the CDI files.
    pub(crate) env: Vec<String>,
    /// The tasks have the id 0 inside.
    pub(crate) is_root: bool,
    pub(super) image: HeldImage,
    ids: Option<IdMap>,
}

impl Container {
    /// The ids on the node of its users other than root.
    pub(super) fn other_uids(&self) -> Option<RangeInclusive<u32>> {
        let range = self.ids.as_ref()?.uids.others;
        Some(range.first..=range.first.saturating_add(range.count - 1))
    }
}

/// The parts of a sandbox that a container provides.
pub(super) struct CreatedContainer {
    pub(super) container: Container,
    pub(super) namespaces: Namespaces,
    pub(super) home: PathBuf,
    pub(super) workdir: PathBuf,
}

/// Describes the container of one attempt.
pub(super) struct ContainerBuilder<'a> {
    pub(super) attempts: &'a Attempts,
    pub(super) assignment: &'a Assignment,
    pub(super) isolation: &'a IsolationPlan,
    pub(super) plan: &'a ContainerPlan,
    pub(super) spec: &'a ContainerSpec,
    pub(super) user: &'a JobUser,
    pub(super) cgroups: &'a AttemptCgroups,
    /// The directory for its writable layer and the runtime's state.
    pub(super) private: &'a Path,
    /// The account's cache folder on the node.
    pub(super) cache: Option<&'a Path>,
}

impl ContainerBuilder<'_> {
    pub(super) fn create(&self, image: HeldImage) -> Result<CreatedContainer, Refusal> {
        check_architecture(&image.image, &self.spec.image)?;
        let command = self.command(&image.image)?;
        in_private_namespace(|| self.build(image, command)).map_err(|error| {
            let why = format!("cannot create the container on {}: {error}", self.assignment.node);
            Refusal::new(Refusal::cause_in_container(&error), why)
        })
    }

    fn command(&self, image: &StoredImage) -> Result<Vec<String>, Refusal> {
        let own = &self.assignment.launch.spec.command;
        let pod = self.assignment.launch.spec.pod.as_ref();
        if pod.is_some_and(|pod| pod.keeps_entry_point) && !own.is_empty() {
            let why = "an earlier release has pulled this image; add its entry point as `command`";
            let count = image.entry_words.ok_or_else(|| Refusal::new(Cause::Container, why))?;
            return Ok(image.command.iter().take(count as usize).chain(own).cloned().collect());
        }
        let command = if own.is_empty() { &image.command } else { own };
        if command.is_empty() {
            let why = format!("`{}` has no entry point; add `spec.run.command`", self.spec.image);
            return Err(Refusal::new(Cause::Image, why));
        }
        Ok(command.clone())
    }

    /// Runs on a thread with a mount namespace of its own.
    fn build(&self, image: HeldImage, command: Vec<String>) -> io::Result<CreatedContainer> {
        let mut mounts = job_mounts::open(&self.spec.mounts, &self.plan.allowed_mounts, self.user)?;
        mounts.splice(..0, self.udev_mount()?);
        let edits = self.cdi_edits()?;
        let has_map = self.plan.maps_ids && !self.spec.keeps_user;
        let owners = self.attempts.directory().with_file_name("id-ranges");
        let ids = has_map.then(|| IdMap::create(self.user, &owners)).transpose()?;

        let mut stage = Stage::create()?;
        let uts = self.set_host_names(&mut stage.node_files)?;
        if has_map {
            self.open_to_all_users()?;
        }
        let work = self.mount_image(&stage, &image, ids.as_ref())?;
        let dev = stage.directory("dev")?;
        devices::PrivateDev::mount(&dev, self.isolation)?.add_imex_channel(self.isolation)?;
        edits.create_devices(&dev, has_map.then_some(self.user))?;
        self.stage_sys(&stage)?;
        let attempt_files = self.stage_attempt_files(&stage, &work)?;
        let launch = &self.assignment.launch;
        pod_volumes::add(&mut mounts, launch, &stage, self.private, self.user.uid.as_raw())?;
        mounts.extend(self.cache_mount()?);
        mounts.extend(self.stage_secrets(&stage, has_map)?);
        mounts.extend(self.stage_mpi_files(&stage)?);
        let work_mounts = self.open_work_mounts(&image.image, &work, &mounts)?;
        let work = MountTree::of_path(&work)?;
        let ipc: OwnedFd = File::open("/proc/thread-self/ns/ipc")?.into();
        let created =
            runtime::create(&self.plan.runtime, &stage, self.private, &edits, ids.as_ref())?;

        move_into_link_name_space(created.mount_namespace.as_fd(), None)?;
        let root = ContainerRoot { fd: created.root, user: self.user, is_mapped: has_map };
        root.add_system_files(&stage.node_files, Path::new(WORK_FOLDER))?;
        self.attach(&root, mounts, attempt_files)?;
        root.attach(work, Path::new(WORK_FOLDER), FileKind::Directory)?;
        for JobMount { tree, target, kind } in work_mounts {
            root.attach(tree, &target, kind)?;
        }
        let home = if has_map { root_home(&root, &image.image) } else { None };
        let workdir = self.workdir(&root, &image.image)?;
        let user = ids.as_ref().map(|ids| ids.namespace.try_clone()).transpose()?;
        Ok(CreatedContainer {
            container: Container {
                command,
                env: image.image.env.iter().chain(&edits.env).cloned().collect(),
                is_root: has_map || self.user.uid.is_root(),
                image,
                ids,
            },
            namespaces: Namespaces {
                mount: created.mount_namespace,
                ipc,
                root: root.fd,
                user,
                uts,
            },
            home: home.unwrap_or(WORK_FOLDER.into()),
            workdir,
        })
    }

    /// The image's `WORKDIR`, if its own command starts there although the job sends files home. The
    /// work folder is then the writable layer of that directory, so both paths show the same files.
    fn overlaid_workdir(&self, image: &StoredImage) -> Option<PathBuf> {
        let spec = &self.assignment.launch.spec;
        let path = Path::new("/").join(&image.workdir);
        let is_own = spec.sends_files_from_image() && !image.workdir.is_empty();
        (is_own && !path.starts_with(WORK_FOLDER)).then_some(path)
    }

    /// Returns the path of what the tasks get as their work folder.
    fn mount_image(
        &self,
        stage: &Stage,
        image: &HeldImage,
        ids: Option<&IdMap>,
    ) -> io::Result<PathBuf> {
        let lease = self.assignment.lease;
        let work = self.attempts.work(lease);
        let workdir = self.overlaid_workdir(&image.image);
        let others = ids.map(|ids| ids.uids.others);
        let record = ContainerRecord {
            workdir: workdir.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            first_uid: others.map_or(0, |range| range.first),
            uid_count: others.map_or(0, |range| range.count),
        };
        // The container of an earlier step may have left files of its other users.
        if self.attempts.container(lease).is_none_or(|earlier| earlier.uid_count == 0) {
            self.attempts.write_container(lease, &record)?;
        }
        let is_root = workdir.as_ref().is_some_and(|path| path.parent().is_none());
        let upper = is_root.then_some(work.as_path());
        stage.mount_image(
            &image.layers_directory,
            &image.image.layers,
            self.private,
            upper,
            ids,
        )?;
        match workdir {
            None => Ok(work),
            Some(_) if is_root => Ok(stage.root()),
            Some(workdir) => {
                let fd = PathHandle::open(stage.root())?.into_fd();
                let root = ContainerRoot { fd, user: self.user, is_mapped: ids.is_some() };
                stage.mount_workdir(&root, &workdir, &work, self.private)
            }
        }
    }

    /// Returns the namespace with the host name of a Kubernetes pod.
    fn set_host_names(&self, node_files: &mut NodeFiles) -> io::Result<Option<OwnedFd>> {
        let Some(hosts) = PodHosts::of(self.assignment) else { return Ok(None) };
        let name = hosts.host_name();
        node_files.set_host_names(&name, &hosts.entries()?);
        unshare(CloneFlags::CLONE_NEWUTS)?;
        rustix::system::sethostname(name.as_bytes())?;
        Ok(Some(File::open("/proc/thread-self/ns/uts")?.into()))
    }

    fn cdi_edits(&self) -> io::Result<CdiEdits> {
        if self.plan.cdi_devices.is_empty() {
            return Ok(CdiEdits::default());
        }
        let mut edits =
            CdiRegistry::read(&self.plan.cdi_directories).edits(&self.plan.cdi_devices)?;
        if self.isolation.imex.is_some() {
            edits.remove_below(&Path::new("/dev").join(devices::IMEX_CHANNELS));
        }
        Ok(edits)
    }

    /// An entry point may switch to another user. On the node, only the agent reaches these folders.
    fn open_to_all_users(&self) -> io::Result<()> {
        let attempt = self.attempts.path(self.assignment.lease);
        for name in [files::WORK, files::PRIVATE_CHECKPOINTS] {
            fs::set_permissions(attempt.join(name), Permissions::from_mode(0o777))?;
        }
        Ok(())
    }

    /// A read-only `/sys` with the attempt's cgroups.
    fn stage_sys(&self, stage: &Stage) -> io::Result<()> {
        let sys = stage.directory("sys")?;
        MountTree::of_path(Path::new("/sys"))?.restrict(true)?.attach_at(&sys)?;
        self.cgroups.mount_below(stage.path())
    }

    /// The part of the attempt's directory that tasks see.
    fn stage_attempt_files(&self, stage: &Stage, work: &Path) -> io::Result<MountTree> {
        let source = self.attempts.path(self.assignment.lease);
        let target = stage.directory("attempt")?;
        show_attempt_files(&source, work, &target)?;
        if source.join(files::GANG).exists() {
            bind(&source.join(files::GANG), &target.join(files::GANG))?;
            remote_shell_files::create(&target, &source)?;
        }
        MountTree::of_path(&target)
    }

    /// The stage is a tmpfs, so no value reaches the writable layer.
    fn stage_secrets(&self, stage: &Stage, has_map: bool) -> io::Result<Option<JobMount>> {
        let launch = &self.assignment.launch;
        if !secrets::has_files(launch) {
            return Ok(None);
        }
        let folder = stage.directory("secrets")?;
        // An entry point may switch users. `ssh` accepts a readable key that is not its user's own.
        secrets::write_files(launch, &folder, (!has_map).then_some(self.user.uid.as_raw()))?;
        let tree = MountTree::of_path(&folder)?.restrict(true)?;
        Ok(Some(JobMount {
            tree,
            target: secrets::SANDBOX_FOLDER.into(),
            kind: FileKind::Directory,
        }))
    }

    /// Each data set is mounted at each path of the work folder.
    fn open_work_mounts(
        &self,
        image: &StoredImage,
        work: &Path,
        own: &[JobMount],
    ) -> io::Result<Vec<JobMount>> {
        let mut folders = vec![self.attempts.work(self.assignment.lease), WORK_FOLDER.into()];
        folders.extend(self.overlaid_workdir(image));
        let mut mounts = Vec::new();
        if let Some(target) = self.upload_path(own) {
            folders.push(target.clone());
            mounts.push(JobMount {
                tree: MountTree::of_path(work)?,
                target,
                kind: FileKind::Directory,
            });
        }
        for folder in folders {
            for data_set in &self.isolation.data_sets {
                let tree = MountTree::of_path(&data_sets::files_of(data_set)?)?.restrict(true)?;
                let target = folder.join(&data_set.to);
                mounts.push(JobMount { tree, target, kind: FileKind::Directory });
            }
        }
        Ok(mounts)
    }

    /// Where a batch script also finds its work folder, unless the container has something there.
    fn upload_path(&self, own: &[JobMount]) -> Option<PathBuf> {
        let path = self.assignment.launch.spec.upload_path().filter(|it| !is_system_folder(it))?;
        let path = Path::new(path);
        let mut taken = own.iter().map(|it| it.target.as_path()).chain([self.attempts.directory()]);
        let overlaps = taken.any(|other| other.starts_with(path) || path.starts_with(other));
        (!overlaps).then(|| path.to_owned())
    }

    /// GPUDirect Storage reads the properties of disks from udev's database.
    fn udev_mount(&self) -> io::Result<Option<JobMount>> {
        let folder = Path::new("/run/udev/data");
        if !self.isolation.has_gpus || !folder.is_dir() {
            return Ok(None);
        }
        let tree = MountTree::of_path(folder)?.restrict(true)?;
        Ok(Some(JobMount { tree, target: folder.into(), kind: FileKind::Directory }))
    }

    fn cache_mount(&self) -> io::Result<Option<JobMount>> {
        let Some(folder) = self.cache else { return Ok(None) };
        let tree = MountTree::of_path(folder)?.restrict(false)?;
        Ok(Some(JobMount { tree, target: CACHE_FOLDER.into(), kind: FileKind::Directory }))
    }

    fn stage_mpi_files(&self, stage: &Stage) -> io::Result<Option<JobMount>> {
        let Some(job) = MpiJob::of(self.assignment) else { return Ok(None) };
        let folder = stage.directory("mpi")?;
        job.write_files(&folder, &self.attempts.path(self.assignment.lease))?;
        let tree = MountTree::of_path(&folder)?.restrict(true)?;
        Ok(Some(JobMount { tree, target: MPI_FOLDER.into(), kind: FileKind::Directory }))
    }

    /// The attempt's files come last, so that no mount of the job covers them.
    fn attach(
        &self,
        root: &ContainerRoot<'_>,
        mounts: Vec<JobMount>,
        attempt_files: MountTree,
    ) -> io::Result<()> {
        for JobMount { tree, target, kind } in mounts {
            root.attach(tree, &target, kind)?;
        }
        root.attach(attempt_files, &self.attempts.path(self.assignment.lease), FileKind::Directory)
    }

    /// As in Docker and Kubernetes, a missing working directory is created.
    fn workdir(&self, root: &ContainerRoot<'_>, image: &StoredImage) -> io::Result<PathBuf> {
        let spec = &self.assignment.launch.spec;
        let default = if spec.pod.is_some() { "/" } else { "" };
        let named = [&spec.workdir, &image.workdir, default].into_iter().find(|it| !it.is_empty());
        // A job with files starts where they are.
        let has_files_there = spec.files.is_none() || self.overlaid_workdir(image).is_some();
        let Some(path) = named.filter(|_| has_files_there) else {
            return Ok(WORK_FOLDER.into());
        };
        let path = Path::new("/").join(path);
        root.create(&path, FileKind::Directory).and_then(|_| root.check_entry(&path)).map_err(
            |error| io::Error::other(format!("cannot enter `{}`: {error}", path.display())),
        )?;
        Ok(path)
    }
}

/// The image's `HOME`, where it may have installed programs and settings.
fn root_home(root: &ContainerRoot<'_>, image: &StoredImage) -> Option<PathBuf> {
    let named = image.env.iter().rev().find_map(|entry| entry.strip_prefix("HOME="));
    let home = PathBuf::from(named.filter(|path| path.starts_with('/')).unwrap_or("/root"));
    root.create(&home, FileKind::Directory).ok().map(|_| home)
}

fn check_architecture(image: &StoredImage, name: &str) -> Result<(), Refusal> {
    if ["", OWN_ARCHITECTURE].contains(&image.architecture.as_str()) || architecture::is_emulated()
    {
        return Ok(());
    }
    let why = format!(
        "the image {name} is for {}, and the node is {OWN_ARCHITECTURE}; build it with `--platform linux/{OWN_ARCHITECTURE}`",
        image.architecture
    );
    Err(Refusal::new(Cause::Platform, why))
}
