//! A simulated disk whose writes and syncs a test can intercept: to delay them, to fail them, or to
//! acknowledge them falsely.

use std::io;
use std::sync::Arc;

use crate::disk::{DirectoryLock, Disk, DiskFile};
use crate::sim_disk::SimDisk;

/// The call of the disk itself.
pub type Call<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// Intercepts calls to the disk. The default methods pass each call through.
pub trait DiskHook: Send + Sync + 'static {
    /// Intercepts [`DiskFile::write_at`].
    ///
    /// # Errors
    /// The error that the writer should see.
    fn write(&self, _bytes: &[u8], call: Call<'_>) -> io::Result<()> {
        call()
    }

    /// Intercepts [`DiskFile::sync_data`].
    ///
    /// # Errors
    /// The error that the writer should see.
    fn sync(&self, call: Call<'_>) -> io::Result<()> {
        call()
    }

    /// Intercepts [`Disk::sync_directory`].
    ///
    /// # Errors
    /// The error that the writer should see.
    fn sync_directory(&self, call: Call<'_>) -> io::Result<()> {
        call()
    }
}

/// A handle to one simulated directory with a hook; clones share both.
pub struct HookedDisk<H> {
    /// The underlying disk.
    pub disk: SimDisk,
    /// The test's hook.
    pub hook: Arc<H>,
}

impl<H> HookedDisk<H> {
    /// A disk with this hook.
    pub fn new(disk: SimDisk, hook: H) -> Self {
        Self { disk, hook: Arc::new(hook) }
    }
}

impl<H: DiskHook> HookedDisk<H> {
    fn hooked(&self, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(HookedFile { file, hook: self.hook.clone() })
    }
}

impl<H> Clone for HookedDisk<H> {
    fn clone(&self) -> Self {
        Self { disk: self.disk.clone(), hook: self.hook.clone() }
    }
}

impl<H: DiskHook> Disk for HookedDisk<H> {
    fn lock(&self) -> io::Result<DirectoryLock> {
        self.disk.lock()
    }
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }
    fn create(&self, name: &str, bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        Ok(self.hooked(self.disk.create(name, bytes)?))
    }
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(self.hooked(self.disk.open(name)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }
    fn sync_directory(&self) -> io::Result<()> {
        self.hook.sync_directory(&mut || self.disk.sync_directory())
    }
}

struct HookedFile<H> {
    file: Box<dyn DiskFile>,
    hook: Arc<H>,
}

impl<H: DiskHook> DiskFile for HookedFile<H> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = &mut self.file;
        self.hook.write(bytes, &mut || file.write_at(offset, bytes))
    }
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, bytes)
    }
    fn len(&mut self) -> io::Result<u64> {
        self.file.len()
    }
    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        self.file.resize(bytes)
    }
    fn zero(&mut self) -> io::Result<()> {
        self.file.zero()
    }
    fn sync_data(&mut self) -> io::Result<()> {
        let file = &mut self.file;
        self.hook.sync(&mut || file.sync_data())
    }
}
