//! The user namespace of a container. Root inside is the job's user, and the other ids are a range
//! that belongs to this user for good, because files on mounts keep their owners.

#![expect(unsafe_code, reason = "a user namespace is created with a process")]

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::Path;

use gpu_agent_machine::data_dir::atomic_file;
use nix::sched::{CloneFlags, clone};
use nix::sys::signal::{Signal, kill};
use rustix::process::{
    Pid, WaitOptions, getpid, getppid, set_parent_process_death_signal, waitpid,
};

use crate::isolation::user::JobUser;

/// The first id of the ranges. They lie above every pool, and above the ranges that earlier
/// releases gave to one account after another.
const FIRST_ID: u32 = 1 << 31;
const RANGE_IDS: u32 = 65_536;
/// A user's id selects one of these ranges, so that all nodes agree. The number is a prime, so that
/// pools that begin at round numbers begin at different ranges.
const REGULAR_RANGES: u32 = 31_991;
/// These ranges are for users whose regular range belongs to another user of the node.
const OVERFLOW_RANGES: u32 = 773;
const STACK_BYTES: usize = 64 << 10;

pub(super) struct IdMap {
    pub(super) namespace: OwnedFd,
    pub(super) uids: IdMapping,
    pub(super) gids: IdMapping,
}

/// The ids on the node for the users or the groups of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IdMapping {
    /// For the id 0.
    pub(super) root: u32,
    /// For the ids from 1 on.
    pub(super) others: IdRange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IdRange {
    pub(super) first: u32,
    pub(super) count: u32,
}

impl IdMap {
    /// The directory `owners` records which user each range belongs to.
    pub(super) fn create(user: &JobUser, owners: &Path) -> io::Result<Self> {
        let uid = user.uid.as_raw();
        let gid = user.gid.as_raw();
        if let Some(uids) = subordinate_ids("/etc/subuid", user).filter(|it| !it.contains(uid))
            && let Some(gids) = subordinate_ids("/etc/subgid", user).filter(|it| !it.contains(gid))
        {
            let uids = IdMapping { root: uid, others: uids };
            return Self::new(uids, IdMapping { root: gid, others: gids });
        }
        let range = range_of(owners, uid, gid)?;
        let uids = IdMapping { root: uid, others: range };
        Self::new(uids, IdMapping { root: gid, others: range })
    }

    /// A map that no process ever uses.
    pub(super) fn for_probe() -> io::Result<Self> {
        let mapping = IdMapping { root: FIRST_ID, others: range(0) };
        Self::new(mapping, mapping)
    }

    fn new(uids: IdMapping, gids: IdMapping) -> io::Result<Self> {
        let mut stack = vec![0; STACK_BYTES];
        let parent = getpid();
        let sleep = Box::new(|| {
            // An orphan would keep its parent's descriptors, such as the lock of the directory.
            let _ = set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
            while getppid() == Some(parent) {
                nix::unistd::pause();
            }
            0
        });
        // SAFETY: the child has a copy of this memory, and only makes system calls until it is killed.
        let child = unsafe {
            clone(sleep, &mut stack, CloneFlags::CLONE_NEWUSER, Some(Signal::SIGCHLD as i32))?
        };
        let process = Path::new("/proc").join(child.to_string());
        let namespace = fs::write(process.join("uid_map"), uids.text())
            .and_then(|()| fs::write(process.join("gid_map"), gids.text()))
            .and_then(|()| File::open(process.join("ns/user")));
        kill(child, Signal::SIGKILL)?;
        // The supervisor's main thread may reap it first.
        let _ = waitpid(Pid::from_raw(child.as_raw()), WaitOptions::empty());
        Ok(Self { namespace: namespace?.into(), uids, gids })
    }
}

impl IdMapping {
    fn text(self) -> String {
        format!("0 {} 1\n1 {} {}\n", self.root, self.others.first, self.others.count)
    }
}

impl IdRange {
    fn contains(self, id: u32) -> bool {
        id.checked_sub(self.first).is_some_and(|offset| offset < self.count)
    }
}

fn range(number: u32) -> IdRange {
    IdRange { first: FIRST_ID + number * RANGE_IDS + 1, count: RANGE_IDS - 1 }
}

fn range_of(owners: &Path, uid: u32, gid: u32) -> io::Result<IdRange> {
    fs::create_dir_all(owners)?;
    let first = uid % OVERFLOW_RANGES;
    let overflow = (first..OVERFLOW_RANGES).chain(0..first).map(|it| REGULAR_RANGES + it);
    for number in [uid % REGULAR_RANGES].into_iter().chain(overflow) {
        let range = range(number);
        if !range.contains(uid) && !range.contains(gid) && claim(owners, number, uid)? {
            return Ok(range);
        }
    }
    Err(io::Error::other("the node has no range of user ids left; set `spec.run.user: self`"))
}

/// False if the range belongs to another user. The record is a link, which is created atomically.
fn claim(owners: &Path, number: u32, uid: u32) -> io::Result<bool> {
    let record = owners.join(number.to_string());
    let owner = uid.to_string();
    match symlink(&owner, &record) {
        Ok(()) => atomic_file::sync(owners).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Ok(fs::read_link(record)? == Path::new(&owner))
        }
        Err(error) => Err(error),
    }
}

/// The range that the node's operator has given to a named user.
fn subordinate_ids(file: &str, user: &JobUser) -> Option<IdRange> {
    user.home.as_ref()?;
    find_range(&fs::read_to_string(file).ok()?, &user.name, user.uid.as_raw())
}

fn find_range(text: &str, name: &str, uid: u32) -> Option<IdRange> {
    text.lines().find_map(|line| {
        let [owner, first, count] = line.trim().split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        let range = IdRange { first: first.parse().ok()?, count: count.parse().ok()? };
        ((owner == name || owner.parse() == Ok(uid)) && range.count > 0).then_some(range)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subordinate_ids_are_found_by_name_or_id() {
        let text = "# ada:1:1\nbob:100000:65536\nada:x:1\nada:165536:65536\n1002:231072:10\n";
        assert_eq!(find_range(text, "ada", 1001), Some(IdRange { first: 165_536, count: 65_536 }));
        assert_eq!(find_range(text, "eve", 1002), Some(IdRange { first: 231_072, count: 10 }));
        assert_eq!(find_range(text, "ad", 1003), None);
    }

    #[test]
    fn ranges_end_below_the_invalid_id() {
        let last = range(REGULAR_RANGES + OVERFLOW_RANGES - 1);
        assert!(last.first.checked_add(last.count).is_some());
    }

    #[test]
    fn nodes_agree_on_ranges_whatever_the_order_of_their_jobs() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let ranges = [5_000, 5_001].map(|uid| range_of(one.path(), uid, uid).unwrap());
        assert_ne!(ranges[0], ranges[1]);
        assert_eq!(range_of(other.path(), 5_001, 5_001).unwrap(), ranges[1]);
    }

    #[test]
    fn user_is_refused_rather_than_given_the_range_of_another() {
        let owners = tempfile::tempdir().unwrap();
        for number in (REGULAR_RANGES..REGULAR_RANGES + OVERFLOW_RANGES).chain([5_000]) {
            symlink("1", owners.path().join(number.to_string())).unwrap();
        }
        let error = range_of(owners.path(), 5_000, 5_000).unwrap_err();
        assert!(error.to_string().contains("no range of user ids left"), "{error}");
    }
}
