//! Checks the mounts of a job against the folders that the node allows, and opens their sources.

use std::fmt;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat2};
use specs::job::container::Mount;
use specs::job::files::WORK_FOLDER;

use super::mount_tree::MountTree;
use super::root::FileKind;
use crate::isolation::mount_calls::PathHandle;
use crate::isolation::mount_table;
use crate::isolation::user::JobUser;

/// A folder that jobs may mount, with all that is below it: `PATH` or `PATH:ro`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedMount {
    path: PathBuf,
    is_read_only: bool,
}

/// A mount that is ready to be attached.
pub(super) struct JobMount {
    pub(super) tree: MountTree,
    pub(super) target: PathBuf,
    pub(super) kind: FileKind,
}

impl FromStr for AllowedMount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Mount { source, target, is_read_only } = text.parse()?;
        if source != target {
            return Err(format!(
                "`{text}` is not PATH or PATH:ro; each job chooses its own target"
            ));
        }
        if ["/", "/run", "/var/run"].contains(&source.as_str()) {
            return Err(format!(
                "`{source}` has sockets through which a job could leave its limits"
            ));
        }
        Ok(Self { path: source.into(), is_read_only })
    }
}

impl fmt::Display for AllowedMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.path.display(), if self.is_read_only { ":ro" } else { "" })
    }
}

/// Returns the mounts with each parent before the mounts below it.
pub(super) fn open(
    mounts: &[String],
    allowed: &[String],
    user: &JobUser,
) -> io::Result<Vec<JobMount>> {
    let rules: Vec<AllowedMount> = allowed.iter().filter_map(|text| text.parse().ok()).collect();
    let mut opened = Vec::new();
    for text in mounts {
        let mount: Mount = text.parse().map_err(io::Error::other)?;
        opened.push(open_one(&mount, &rules, user).map_err(|error| {
            let list = if allowed.is_empty() { "no mounts".to_owned() } else { allowed.join(", ") };
            io::Error::other(format!("cannot mount `{text}`: {error}; the node allows {list}"))
        })?);
    }
    opened.sort_by(|one, other| one.target.cmp(&other.target));
    Ok(opened)
}

fn open_one(mount: &Mount, rules: &[AllowedMount], user: &JobUser) -> io::Result<JobMount> {
    let source = Path::new(&mount.source);
    if !rules.iter().any(|rule| source.starts_with(&rule.path)) {
        return Err(io::Error::other("it is not in an allowed folder"));
    }
    let handle = open_as(user, source).map_err(|error| {
        let error = user.explain(source, &error);
        io::Error::other(format!("the Unix user `{}` cannot open it: {error}", user.name))
    })?;
    // The handle is what gets mounted, so a link that changes later has no effect.
    let resolved = handle.resolved()?;
    let real_rules = resolve(rules, source);
    let containing = real_rules.iter().filter(|rule| resolved.starts_with(&rule.path));
    let Some(nearest) = containing.max_by_key(|rule| (&rule.path, rule.is_read_only)) else {
        return Err(io::Error::other("a symbolic link leads out of the allowed folder"));
    };
    let mut below = real_rules.iter().filter(|rule| rule.path.starts_with(&resolved));
    let read_only =
        below.find(|rule| rule.is_read_only).or(Some(nearest).filter(|it| it.is_read_only));
    if let Some(rule) = read_only.filter(|_| !mount.is_read_only) {
        return Err(io::Error::other(format!(
            "`{}` is read-only, so add `:ro`",
            rule.path.display()
        )));
    }
    trigger_automounts(user, &resolved)?;
    clone_tree(&handle.into_fd(), mount)
}

/// Opens a part of the attempt's work folder, which every container has anyway.
pub(super) fn open_in_work(mount: &Mount, work: &Path, user: &JobUser) -> io::Result<JobMount> {
    let below = Path::new(&mount.source).strip_prefix(WORK_FOLDER).map_err(io::Error::other)?;
    let work = PathHandle::open(work)?.into_fd();
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let rights = user.assume_rights()?;
    let opened = openat2(work, Path::new(".").join(below), flags, Mode::empty(), resolve);
    drop(rights);
    let why = match opened {
        Ok(fd) => return clone_tree(&fd, mount),
        Err(rustix::io::Errno::XDEV) => "a symbolic link leads out of the work folder".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("cannot mount `{mount}`: {why}")))
}

fn clone_tree(fd: &OwnedFd, mount: &Mount) -> io::Result<JobMount> {
    let is_directory = FileType::from_raw_mode(fstat(fd)?.st_mode) == FileType::Directory;
    Ok(JobMount {
        tree: MountTree::of(fd.as_fd())?.restrict(mount.is_read_only)?,
        target: mount.target.clone().into(),
        kind: if is_directory { FileKind::Directory } else { FileKind::File },
    })
}

/// A job's mount receives no later mounts of the node, so automounts in it would fail with `ELOOP`.
/// Mounts those that have a fixed path, and refuses a source that is itself a map of folders.
fn trigger_automounts(user: &JobUser, source: &Path) -> io::Result<()> {
    let points = pending_automounts(source);
    for point in &points {
        // The job may not need a folder that cannot be opened.
        let _ = open_as(user, point);
    }
    if !points.iter().any(|point| point == source) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "`{0}` is an autofs directory, whose folders cannot be mounted later in a container; name \
         each folder that the job needs, such as `{0}/NAME`",
        source.display()
    )))
}

/// The autofs directories at or below `source` that no other mount covers.
fn pending_automounts(source: &Path) -> Vec<PathBuf> {
    let table = mount_table::read();
    let automounts = table.iter().filter(|it| it.kind == "autofs" && it.point.starts_with(source));
    let pending = automounts.filter(|it| mount_table::containing(&table, &it.point) == Some(*it));
    pending.map(|it| it.point.clone()).collect()
}

/// Opening a directory through `.` also triggers its automount.
fn open_as(user: &JobUser, path: &Path) -> io::Result<PathHandle> {
    let _rights = user.assume_rights()?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_MAGICLINKS;
    match openat2(CWD, path.join("."), flags, Mode::empty(), resolve) {
        Err(rustix::io::Errno::NOTDIR) => {
            Ok(openat2(CWD, path, flags, Mode::empty(), resolve)?.into())
        }
        other => Ok(other?.into()),
    }
}

/// The rules, in which those that the source is related to have their real paths. An allowed folder
/// may itself be a link. Other folders are not touched, because their file systems may hang.
fn resolve(rules: &[AllowedMount], source: &Path) -> Vec<AllowedMount> {
    let mut resolved = rules.to_vec();
    let Some(outermost) = rules.iter().map(|it| &it.path).filter(|it| source.starts_with(it)).min()
    else {
        return resolved;
    };
    let Ok(real) = outermost.canonicalize() else { return resolved };
    for rule in &mut resolved {
        // Only the outermost link is the operator's own. Users may create links below it.
        if let Ok(rest) = rule.path.strip_prefix(outermost) {
            rule.path = real.join(rest);
        }
    }
    resolved
}
