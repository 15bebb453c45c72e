//! The directory in which a container is assembled, and the overlay of its image there.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, chown, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, umount2};
use rustix::fs::Mode;

use super::id_map::IdMap;
use super::mount_tree::MountTree;
use super::root::{ContainerRoot, FileKind, NodeFiles};
use crate::isolation::mount_calls::{PathHandle, cover, mount_new};

/// Each container has its own tmpfs here, in a mount namespace of its own.
const STAGE: &str = "/run/spillway-container";
/// With these options, the writable layer has all the content of what a job writes or renames. The
/// agent reads outputs and checkpoints from that layer.
const COMPLETE_UPPER: &str = "redirect_dir=off,metacopy=off";

/// The bundle for the runtime. The runtime reads it with the id of the job's user.
pub(super) struct Stage {
    pub(super) node_files: NodeFiles,
}

impl Stage {
    /// Changes the calling thread's umask and working directory.
    pub(super) fn create() -> io::Result<Self> {
        rustix::process::umask(Mode::from_raw_mode(0o022));
        fs::create_dir_all(STAGE)?;
        cover(Path::new(STAGE))?;
        rustix::process::chdir(STAGE)?;
        Ok(Self { node_files: NodeFiles::read() })
    }

    pub(super) fn path(&self) -> &Path {
        Path::new(STAGE)
    }

    pub(super) fn root(&self) -> PathBuf {
        self.path().join("rootfs")
    }

    pub(super) fn directory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.path().join(name);
        fs::create_dir(&path)?;
        Ok(path)
    }

    /// Mounts the layers, the topmost first, at [`Stage::root`]. The writable layer is `upper`, or
    /// else it is created in `private`.
    pub(super) fn mount_image(
        &self,
        layers_directory: &Path,
        layers: &[String],
        private: &Path,
        upper: Option<&Path>,
        ids: Option<&IdMap>,
    ) -> io::Result<()> {
        if layers.is_empty() {
            return Err(io::Error::other("the image has no layers"));
        }
        let storage = self.directory("layers")?;
        let mut tree = MountTree::of_path(layers_directory)?.restrict(true)?;
        if let Some(ids) = ids {
            tree = tree.map_ids(ids.namespace.as_fd())?;
        }
        tree.attach_at(&storage)?;
        // The options of a mount have to fit into a page, so they name short links.
        let mut lower = Vec::new();
        for (number, layer) in layers.iter().enumerate() {
            symlink(storage.join(layer).join("diff"), number.to_string())?;
            lower.push(number.to_string());
        }
        for name in ["upper", "overlay-work"] {
            DirBuilder::new().mode(0o755).create(private.join(name))?;
        }
        symlink(upper.unwrap_or(&private.join("upper")), "upper")?;
        symlink(private.join("overlay-work"), "overlay-work")?;
        if let Some(ids) = ids {
            chown(private.join("upper"), Some(ids.uids.root), Some(ids.gids.root))?;
        }
        // Without `volatile`, the end of each container would sync the whole disk. Without
        // `redirect_dir`, directories of the image could not be renamed.
        let lower = lower.join(":");
        let features = if upper.is_some() { COMPLETE_UPPER } else { "redirect_dir=on" };
        let options = format!(
            "lowerdir={lower},upperdir=upper,workdir=overlay-work,index=off,{features},volatile"
        );
        fs::create_dir(self.root())?;
        mount_new("overlay", &self.root(), MsFlags::MS_NODEV, &options)?;
        // The storage has other images too.
        Ok(umount2(&storage, MntFlags::MNT_DETACH)?)
    }

    /// Makes `work` the writable layer of a directory of the image, and returns a path of the result.
    pub(super) fn mount_workdir(
        &self,
        root: &ContainerRoot<'_>,
        workdir: &Path,
        work: &Path,
        private: &Path,
    ) -> io::Result<PathBuf> {
        let lower = PathHandle::from(root.create(workdir, FileKind::Directory)?);
        DirBuilder::new().mode(0o755).create(private.join("workdir-work"))?;
        symlink(lower.path(), "workdir-lower")?;
        symlink(work, "workdir-upper")?;
        symlink(private.join("workdir-work"), "workdir-work")?;
        let options = format!(
            "lowerdir=workdir-lower,upperdir=workdir-upper,workdir=workdir-work,index=off,\
             {COMPLETE_UPPER},volatile"
        );
        let merged = self.directory("workdir")?;
        mount_new("overlay", &merged, MsFlags::MS_NODEV, &options)?;
        root.attach(MountTree::of_path(&merged)?, workdir, FileKind::Directory)?;
        Ok(merged)
    }
}
