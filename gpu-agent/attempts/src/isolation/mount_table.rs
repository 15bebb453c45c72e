//! The mounts of the calling thread. Reading them touches no file system, so it cannot hang.

use std::fs;
use std::path::{Path, PathBuf};

/// A line of `mountinfo`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MountEntry {
    /// The directory of the file system that is visible at the mount point.
    pub(crate) root: String,
    pub(crate) point: PathBuf,
    /// The type of the file system.
    pub(crate) kind: String,
    /// The options of the file system, separated by commas.
    pub(crate) options: String,
}

/// A later entry covers an earlier one with the same mount point.
pub(crate) fn read() -> Vec<MountEntry> {
    parse(&String::from_utf8_lossy(&fs::read("/proc/thread-self/mountinfo").unwrap_or_default()))
}

pub(super) fn parse(mountinfo: &str) -> Vec<MountEntry> {
    mountinfo.lines().filter_map(parse_line).collect()
}

/// The mount that has a path without symbolic links.
pub(crate) fn containing<'a>(table: &'a [MountEntry], path: &Path) -> Option<&'a MountEntry> {
    let above = table.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

fn parse_line(line: &str) -> Option<MountEntry> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mut fields = mount.split(' ').skip(3);
    let root = unescape(fields.next()?);
    let point = unescape(fields.next()?).into();
    let mut fields = file_system.split(' ');
    Some(MountEntry { root, point, kind: fields.next()?.into(), options: fields.nth(1)?.into() })
}

fn unescape(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_belongs_to_the_deepest_and_latest_mount() {
        let table = parse(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
             2 1 0:5 / /my\\040data rw shared:2 - autofs systemd-1 rw,direct\n\
             3 2 0:6 / /my\\040data rw - lustre 10.0.0.1@o2ib:/fs rw,flock\n",
        );
        let kinds = ["/my data/a", "/my database"].map(|path| containing(&table, Path::new(path)));
        assert_eq!(kinds.map(|mount| mount.unwrap().kind.as_str()), ["lustre", "ext4"]);
    }
}
