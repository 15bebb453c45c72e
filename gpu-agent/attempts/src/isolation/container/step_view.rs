//! A copy of a container's mount namespace with the mounts of one step. Steps with different mounts
//! can thus share a named container, and the runtime never sees files that a task may be changing.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Mode, OFlags, openat};
use rustix::process::{chroot, fchdir, umask};
use rustix::thread::move_into_link_name_space;
use specs::job::container::Mount;
use specs::job::files::WORK_FOLDER;

use super::job_mounts::{self, JobMount};
use super::root::{ContainerRoot, FileKind};
use crate::isolation::data_sets;
use crate::isolation::entry::Namespaces;
use crate::isolation::mount_calls::{PathHandle, in_private_namespace};
use crate::isolation::user::JobUser;
use crate::protocol::DataSetPlan;

pub(in crate::isolation) struct ViewBuilder<'a> {
    pub container: &'a Namespaces,
    pub user: &'a JobUser,
    pub mounts: &'a [String],
    pub allowed_mounts: &'a [String],
    /// The attempt's work folder on the node.
    pub work: &'a Path,
    pub data_sets: &'a [DataSetPlan],
    pub workdir: &'a Path,
}

impl ViewBuilder<'_> {
    pub(in crate::isolation) fn create(&self) -> io::Result<Namespaces> {
        in_private_namespace(|| self.build())
    }

    fn build(&self) -> io::Result<Namespaces> {
        data_sets::mount_in(self.work, self.data_sets)?;
        let mounts = self.open_mounts()?;
        // The container's paths are not trusted.
        let thread = File::open("/proc/thread-self")?;
        umask(Mode::from_raw_mode(0o022));
        move_into_link_name_space(self.container.mount.as_fd(), None)?;
        fchdir(&self.container.root)?;
        chroot(c".")?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        let fd = PathHandle::open("/")?.into_fd();
        let root = ContainerRoot { fd, user: self.user, is_mapped: self.container.user.is_some() };
        for JobMount { tree, target, kind } in mounts {
            root.attach(tree, &target, kind)?;
        }
        let created = root.create(self.workdir, FileKind::Directory);
        created.and_then(|_| root.check_entry(self.workdir)).map_err(|error| {
            io::Error::other(format!("cannot enter `{}`: {error}", self.workdir.display()))
        })?;
        Ok(Namespaces {
            mount: openat(thread, "ns/mnt", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?,
            ipc: self.container.ipc.try_clone()?,
            root: root.fd,
            uts: None,
            user: self.container.user.as_ref().map(OwnedFd::try_clone).transpose()?,
        })
    }

    fn open_mounts(&self) -> io::Result<Vec<JobMount>> {
        let mut opened = Vec::new();
        let mut of_node = Vec::new();
        for text in self.mounts {
            let mount: Mount = text.parse().map_err(io::Error::other)?;
            if Path::new(&mount.source).starts_with(WORK_FOLDER) {
                opened.push(job_mounts::open_in_work(&mount, self.work, self.user)?);
            } else {
                of_node.push(text.clone());
            }
        }
        opened.extend(job_mounts::open(&of_node, self.allowed_mounts, self.user)?);
        opened.sort_by(|one, other| one.target.cmp(&other.target));
        Ok(opened)
    }
}
