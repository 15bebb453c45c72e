//! Follows the changes at a checkpoint's path and the job's announcements with inotify. Both arrive
//! in one queue, so their order is exact, whereas file times advance in ticks.
//!
//! Whatever is missed here makes the copy stricter, and never makes it wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fabric_files::directory::Directory;
use fabric_files::path;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{Dir, FileType};
use specs::job::files::CheckpointSpec;

use super::checkpoint::is_log;
use super::history::{AnnouncedFiles, Damage, History, keys_below};
use super::mappings::{FileWriters, WriterHistory};

/// Most directories that one attempt watches. All attempts of a node share the kernel's limit.
const WATCHES_MAX: usize = 4_096;
/// Most entries that are followed, which bounds the agent's memory.
const ENTRIES_MAX: usize = 200_000;
/// Most events of one pass. A job may cause them faster than they are read.
const EVENTS_MAX: usize = 100_000;
const BUFFER_BYTES: usize = 16 << 10;
/// How often the directory of the announcements is looked for, until the supervisor has created it.
const START_POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
const STOP_POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };
/// The kernel merges the writes to one file during this pause.
const WRITE_PAUSE: Duration = Duration::from_millis(1);

/// Its thread ends when this is dropped.
pub(super) struct CheckpointWatcher {
    shared: Arc<WatcherThread>,
}

/// What a watcher follows.
pub(super) struct WatchedPaths {
    pub(super) work: Directory,
    pub(super) spec: CheckpointSpec,
    /// The file that the job touches. Its directory need not exist yet.
    pub(super) announcement: PathBuf,
    /// The job has not started, so the files are those of an earlier checkpoint.
    pub(super) is_fresh: bool,
}

struct WatcherThread {
    inotify: Arc<OwnedFd>,
    is_stopped: AtomicBool,
    watches: Mutex<Watches>,
}

struct Watches {
    inotify: Arc<OwnedFd>,
    paths: WatchedPaths,
    history: History,
    writers: FileWriters,
    announcement_watch: Option<i32>,
    by_path: BTreeMap<Vec<u8>, i32>,
    by_descriptor: BTreeMap<i32, Vec<u8>>,
    /// Directories whose watch may be younger than events in the queue.
    unsettled: BTreeSet<Vec<u8>>,
    /// There were too many entries.
    is_abandoned: bool,
}

impl CheckpointWatcher {
    /// Lists the checkpoint's path. Blocks on the disk.
    pub(super) fn start(paths: WatchedPaths) -> io::Result<Self> {
        let inotify = Arc::new(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?);
        let mut watches = Watches {
            inotify: inotify.clone(),
            paths,
            history: History::new(),
            writers: FileWriters::default(),
            announcement_watch: None,
            by_path: BTreeMap::new(),
            by_descriptor: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            is_abandoned: false,
        };
        if watches.paths.is_fresh {
            watches.add_tree(Vec::new());
        }
        watches.history.begin();
        if !watches.paths.is_fresh {
            watches.add_tree(Vec::new());
        }
        watches.read_events();
        let watches = Mutex::new(watches);
        let shared = Arc::new(WatcherThread { inotify, is_stopped: false.into(), watches });
        let thread = shared.clone();
        std::thread::Builder::new().name("checkpoint-watch".into()).spawn(move || thread.run())?;
        Ok(Self { shared })
    }

    /// The checkpoint of the last announcement up to this moment. Blocks on the disk.
    pub(super) fn announced(&self) -> AnnouncedFiles {
        let mut watches = self.shared.watches.lock();
        if !watches.read_events().is_complete || watches.is_abandoned {
            return AnnouncedFiles::default();
        }
        watches.history.announced()
    }

    /// The damage of that checkpoint up to this moment. Blocks on the disk.
    pub(super) fn damage_of(&self, announced: &AnnouncedFiles) -> Option<Damage> {
        let mut watches = self.shared.watches.lock();
        watches.read_events();
        watches.history.damage_in(announced.generation)
    }

    /// What is known of a file's writers up to this moment. Remembers that it `is_mapped`.
    pub(super) fn writers_of(&self, path: &[u8], is_mapped: bool) -> WriterHistory {
        let mut watches = self.shared.watches.lock();
        watches.read_events();
        if is_mapped {
            watches.writers.handle_mapping(path);
        }
        watches.writers.of(path)
    }
}

impl Drop for CheckpointWatcher {
    /// The thread closes the descriptor, which takes milliseconds.
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// The result of one pass over the queue.
struct EventBatch {
    is_complete: bool,
    has_only_writes: bool,
}

impl WatcherThread {
    fn run(&self) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            let has_started = self.watches.lock().announcement_watch.is_some();
            let timeout = if has_started { STOP_POLL } else { START_POLL };
            let _ = poll(&mut [PollFd::new(&self.inotify, PollFlags::IN)], Some(&timeout));
            let batch = self.watches.lock().read_events();
            if batch.has_only_writes || !batch.is_complete {
                std::thread::sleep(WRITE_PAUSE);
            }
        }
    }
}

impl Watches {
    fn read_events(&mut self) -> EventBatch {
        self.watch_announcements();
        let inotify = self.inotify.clone();
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = inotify::Reader::new(&*inotify, &mut buffer);
        let mut kinds = ReadFlags::empty();
        for _ in 0..EVENTS_MAX {
            let Ok(event) = reader.next() else {
                for path in std::mem::take(&mut self.unsettled) {
                    self.history.handle_watched(&path);
                }
                return EventBatch {
                    is_complete: true,
                    has_only_writes: kinds == ReadFlags::MODIFY,
                };
            };
            kinds |= event.events();
            let name = event.file_name().map_or(&[][..], |name| name.to_bytes());
            self.handle_event(event.wd(), event.events(), name);
        }
        EventBatch { is_complete: false, has_only_writes: false }
    }

    fn watch_announcements(&mut self) {
        let announcement = &self.paths.announcement;
        let Some(directory) = announcement.parent().filter(|_| self.announcement_watch.is_none())
        else {
            return;
        };
        let flags =
            WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVED_TO;
        self.announcement_watch = inotify::add_watch(&*self.inotify, directory, flags).ok();
        if self.announcement_watch.is_some() && announcement.symlink_metadata().is_ok() {
            self.start_over();
        }
    }

    fn handle_event(&mut self, descriptor: i32, kind: ReadFlags, name: &[u8]) {
        if kind.contains(ReadFlags::QUEUE_OVERFLOW) {
            return self.start_over();
        }
        if Some(descriptor) == self.announcement_watch {
            if self.paths.announcement.file_name().is_some_and(|it| it.as_encoded_bytes() == name) {
                self.writers.handle_announcement(&self.paths.work);
                self.history.handle_announcement();
            }
            return;
        }
        let parent = self.by_descriptor.get(&descriptor).filter(|_| !name.is_empty());
        let Some(path) = parent.map(|parent| path::join(parent, name)) else { return };
        let is_gone = kind.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM);
        if kind.contains(ReadFlags::ISDIR) {
            if is_gone {
                self.remove_tree(&path);
            } else if kind.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
                self.add_tree(path);
            }
        } else if kind.contains(ReadFlags::CLOSE_WRITE) {
            self.writers.handle_close(&path);
        } else if self.follows_file(&path) && is_gone {
            self.writers.handle_deletion(&path);
            self.history.handle_deletion(&path);
        } else if self.follows_file(&path) {
            self.writers.handle_write(&path);
            self.history.handle_write(&path);
        }
        self.check_size();
    }

    fn follows_file(&self, path: &[u8]) -> bool {
        let spec = &self.paths.spec;
        path::below(path, spec.path.as_bytes()).is_some() && !is_log(spec, path)
    }

    /// The checkpoint's path, and the directories above and below it.
    fn follows_directory(&self, path: &[u8]) -> bool {
        if self.paths.work.is_hidden(path) {
            return false;
        }
        let checkpoint = self.paths.spec.path.as_bytes();
        path::below(path, checkpoint).is_some() || path::below(checkpoint, path).is_some()
    }

    fn add_tree(&mut self, top: Vec<u8>) {
        let mut unlisted = vec![top];
        while let Some(path) = unlisted.pop() {
            if !self.follows_directory(&path) || self.is_abandoned {
                continue;
            }
            self.history.handle_new_directory(&path);
            if self.by_path.len() < WATCHES_MAX && self.add_directory(&path, &mut unlisted).is_ok()
            {
                self.unsettled.insert(path);
            }
            self.check_size();
        }
    }

    /// The watch comes first, so that no entry is missed.
    fn add_directory(&mut self, path: &[u8], unlisted: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let handle = self.paths.work.open_directory(path)?;
        let flags = WatchFlags::CREATE
            | WatchFlags::MODIFY
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::EXCL_UNLINK;
        let link = format!("/proc/thread-self/fd/{}", handle.as_raw_fd());
        let descriptor = inotify::add_watch(&*self.inotify, link, flags)?;
        if let Some(earlier) = self.by_descriptor.insert(descriptor, path.to_vec()) {
            self.by_path.remove(&earlier);
        }
        self.by_path.insert(path.to_vec(), descriptor);
        for entry in Dir::read_from(&handle)?.take(ENTRIES_MAX + 3) {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name == b"." || name == b".." {
                continue;
            }
            let child = path::join(path, name);
            let kind = entry.file_type();
            let may_be_directory = kind == FileType::Unknown;
            if kind == FileType::Directory
                || (may_be_directory && self.paths.work.open_directory(&child).is_ok())
            {
                unlisted.push(child);
            } else if self.follows_file(&child) {
                self.writers.handle_write(&child);
                self.history.handle_write(&child);
            }
        }
        Ok(())
    }

    fn remove_tree(&mut self, folder: &[u8]) {
        if !self.follows_directory(folder) {
            return;
        }
        self.history.handle_directory_deletion(folder);
        self.remove_watches(folder);
    }

    fn remove_watches(&mut self, folder: &[u8]) {
        self.writers.handle_deletion(folder);
        for path in keys_below(&self.by_path, folder) {
            self.unsettled.remove(&path);
            let Some(descriptor) = self.by_path.remove(&path) else { continue };
            self.by_descriptor.remove(&descriptor);
            // The kernel has removed the watch of a deleted directory.
            let _ = inotify::remove_watch(&*self.inotify, descriptor);
        }
    }

    /// Events were missed, so nothing is known until the next announcement.
    fn start_over(&mut self) {
        self.remove_watches(b"");
        self.history.forget();
        self.add_tree(Vec::new());
    }

    fn check_size(&mut self) {
        if self.history.len() > ENTRIES_MAX {
            self.is_abandoned = true;
            self.start_over();
        }
    }
}
