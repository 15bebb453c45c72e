//! The user namespace of a container. Root inside is the job's user, and the other ids are a range
//! that no other running attempt has.

#![expect(unsafe_code, reason = "a user namespace is created with a process")]

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sched::{CloneFlags, clone};
use nix::sys::signal::{Signal, kill};
use rustix::process::{
    Pid, WaitOptions, getpid, getppid, set_parent_process_death_signal, waitpid,
};

use crate::attempt::image::store::try_lock;
use crate::attempt::isolation::user::JobUser;

/// The first id of the ranges for attempts. They lie above the ids that SSSD and FreeIPA assign,
/// and below the default pool of a site.
const FIRST_ID: u32 = 0x7750_0000;
const RANGE_IDS: u32 = 65_536;
const RANGES: u32 = 1_024;
/// The locks of the ranges, which all agents of a machine share.
const LOCKS: &str = "/run/spillway-id-ranges";
const STACK_BYTES: usize = 64 << 10;

pub(super) struct IdMap {
    pub(super) namespace: OwnedFd,
    pub(super) uids: IdMapping,
    pub(super) gids: IdMapping,
    _range_lock: Option<File>,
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

struct ReservedRange {
    range: IdRange,
    lock: File,
}

impl IdMap {
    /// `seed` selects the first range to try, so that consecutive attempts get different ones.
    pub(super) fn create(user: &JobUser, seed: u64) -> io::Result<Self> {
        let uid = user.uid.as_raw();
        let gid = user.gid.as_raw();
        if let Some(uids) = subordinate_ids("/etc/subuid", user).filter(|it| !it.contains(uid))
            && let Some(gids) = subordinate_ids("/etc/subgid", user).filter(|it| !it.contains(gid))
        {
            let uids = IdMapping { root: uid, others: uids };
            return Self::new(uids, IdMapping { root: gid, others: gids }, None);
        }
        let ReservedRange { range, lock } = reserve(seed, [uid, gid])?;
        let uids = IdMapping { root: uid, others: range };
        Self::new(uids, IdMapping { root: gid, others: range }, Some(lock))
    }

    /// A map that no process ever uses.
    pub(super) fn for_probe() -> io::Result<Self> {
        let mapping = IdMapping { root: FIRST_ID, others: range(0) };
        Self::new(mapping, mapping, None)
    }

    fn new(uids: IdMapping, gids: IdMapping, range_lock: Option<File>) -> io::Result<Self> {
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
        waitpid(Pid::from_raw(child.as_raw()), WaitOptions::empty())?;
        Ok(Self { namespace: namespace?.into(), uids, gids, _range_lock: range_lock })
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

fn reserve(seed: u64, own_ids: [u32; 2]) -> io::Result<ReservedRange> {
    fs::create_dir_all(LOCKS)?;
    let first = u32::try_from(seed % u64::from(RANGES)).unwrap_or(0);
    for number in (first..RANGES).chain(0..first) {
        let range = range(number);
        if !own_ids.iter().any(|id| range.contains(*id))
            && let Some(lock) = try_lock(&Path::new(LOCKS).join(number.to_string()))?
        {
            return Ok(ReservedRange { range, lock });
        }
    }
    Err(io::Error::other(format!("{RANGES} containers run on the machine, which is the limit")))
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
    use specs::site::UidRange;

    use super::*;

    #[test]
    fn subordinate_ids_are_found_by_name_or_id() {
        let text = "# ada:1:1\nbob:100000:65536\nada:x:1\nada:165536:65536\n1002:231072:10\n";
        assert_eq!(find_range(text, "ada", 1001), Some(IdRange { first: 165_536, count: 65_536 }));
        assert_eq!(find_range(text, "eve", 1002), Some(IdRange { first: 231_072, count: 10 }));
        assert_eq!(find_range(text, "ad", 1003), None);
    }

    #[test]
    fn ranges_end_below_the_default_pool() {
        let last = range(RANGES - 1);
        assert!(last.first + last.count <= UidRange::DEFAULT.first);
    }
}
