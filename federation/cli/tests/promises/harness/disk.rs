//! Small file systems for tests of full disks.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

/// A small tmpfs that is unmounted on drop.
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// None where mounting is not permitted.
    pub(crate) fn mount(path: PathBuf, size: &str) -> Option<Self> {
        fs::create_dir_all(&path).unwrap();
        let options = format!("size={size}");
        let args = ["-t", "tmpfs", "-o", &options, "tmpfs", path.to_str().unwrap()];
        let mounted = Command::new("mount").args(args).output();
        if mounted.is_ok_and(|it| it.status.success()) {
            return Some(Self(path));
        }
        federation_harness::skip("needs root");
        None
    }

    pub(crate) fn resize(&self, size: &str) {
        let options = format!("remount,size={size}");
        let status = Command::new("mount").args(["-o", &options]).arg(&self.0).status();
        assert!(status.unwrap().success());
    }

    pub(crate) fn fill(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        let block = vec![0; 1 << 20];
        while file.write_all(&block).is_ok() {}
    }

    /// Uses up more space.
    pub(crate) fn write(&self, bytes: usize) {
        let file = File::options().create(true).append(true).open(self.0.join("filler"));
        file.unwrap().write_all(&vec![0; bytes]).unwrap();
    }

    pub(crate) fn empty(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
