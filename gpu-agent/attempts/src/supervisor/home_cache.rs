//! Decides whether the account's cache folder replaces `~/.cache`.

use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use specs::job::JobSpec;
use specs::job::container::Mount;
use specs::job::files::{WORK_FOLDER, is_within};

use crate::isolation::sandbox::Sandbox;

pub(super) const VARIABLE: &str = "XDG_CACHE_HOME";
const CACHE: &str = ".cache";
/// The build of an image leaves these entries behind, and no job depends on them.
const LEFTOVERS: [&str; 6] = [".", "..", "conda", "fontconfig", "pip", "uv"];

/// True if `~/.cache` ends with the attempt, and neither the job nor its image has files there.
/// `work` is the work folder on the node.
pub(super) fn is_replaceable(
    spec: &JobSpec,
    sandbox: Option<&Sandbox>,
    home: &Path,
    work: &Path,
) -> bool {
    if spec.env.contains_key("HOME") || spec.env.contains_key(VARIABLE) {
        return false;
    }
    if home == work || home == Path::new(WORK_FOLDER) {
        return !travels(spec) && work.join(CACHE).symlink_metadata().is_err();
    }
    let Some(root) = sandbox.and_then(Sandbox::container_root) else { return false };
    let cache = home.join(CACHE);
    !has_mount_below(spec, &cache) && has_only_leftovers(root, &cache)
}

fn travels(spec: &JobSpec) -> bool {
    let Some(files) = &spec.files else { return false };
    let checkpoint = files.checkpoint.iter().map(|checkpoint| &checkpoint.path);
    files.outputs.iter().chain(checkpoint).any(|path| is_within(path, CACHE))
}

fn has_mount_below(spec: &JobSpec, folder: &Path) -> bool {
    let mounts = spec.container.iter().flat_map(|container| &container.mounts);
    mounts
        .flat_map(|text| text.parse::<Mount>())
        .any(|it| Path::new(&it.target).starts_with(folder))
}

/// False if the folder is on a mount.
fn has_only_leftovers(root: BorrowedFd<'_>, folder: &Path) -> bool {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    match openat2(root, folder, flags, Mode::empty(), resolve).and_then(Dir::new) {
        Ok(entries) => entries
            .map_while(Result::ok)
            .all(|entry| entry.file_name().to_str().is_ok_and(|name| LEFTOVERS.contains(&name))),
        Err(error) => error == Errno::NOENT,
    }
}
