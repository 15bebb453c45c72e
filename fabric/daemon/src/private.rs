//! Directories that only their owner can access.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Creates a directory that only its owner can enter. Missing parents are created traversable for
/// all, whatever the umask, because other accounts may have files in them.
///
/// # Errors
/// It cannot be made, or is a file.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let above: Vec<&Path> = dir.ancestors().skip(1).collect();
    for parent in above.into_iter().rev().filter(|it| !it.as_os_str().is_empty()) {
        match fs::create_dir(parent) {
            Ok(()) => fs::set_permissions(parent, Permissions::from_mode(0o755))?,
            // The parent may exist although the error reports a missing permission.
            Err(_) if parent.is_dir() => {}
            Err(error) => return Err(error),
        }
    }
    DirBuilder::new().mode(0o700).recursive(true).create(dir)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parents_are_traversable_and_the_directory_is_private() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("lib/spillway/agent");
        let parent = root.path().join("lib/spillway");
        create_dir(&own).unwrap();
        create_dir(&own).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&own), mode(&parent)), (0o700, 0o755));
        // What was there stays as it was.
        fs::set_permissions(&parent, Permissions::from_mode(0o750)).unwrap();
        create_dir(&parent.join("controller")).unwrap();
        assert_eq!(mode(&parent), 0o750);
        fs::write(root.path().join("file"), "").unwrap();
        assert!(create_dir(&root.path().join("file/agent")).is_err());
    }
}
