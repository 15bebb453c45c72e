//! The file system under a directory.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use fabric_quic::env::Env;
use specs::unit::{Instant, Millis};

use crate::locks::lock;
use crate::shared::Shared;

/// Kinds that do not keep what a restart of the machine or of a container must not lose.
const VOLATILE: [(u64, &str); 3] =
    [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs"), (0x794c_7630, "overlay")];
/// Kinds whose syncs say little of a disk.
const REMOTE: [(u64, &str); 3] = [(0x6969, "nfs"), (0xff53_4d42, "cifs"), (0x6573_5546, "fuse")];

/// How far a file system can be relied on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileSystemKind {
    Usual,
    Volatile(&'static str),
    Remote(&'static str),
}

/// Bytes that may still be written; none if nobody knows.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let facts = rustix::fs::statvfs(dir).ok()?;
    Some(facts.f_bavail.saturating_mul(facts.f_frsize))
}

/// Names the file system that the path lies on, and the machine since its start; empty if nobody knows.
/// Identifiers of machines and disks would not do: clones of one image share them.
#[must_use]
pub fn disk_name(path: &Path) -> String {
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    match (boot_id, std::fs::metadata(path)) {
        (Ok(boot_id), Ok(facts)) => format!("{}/{}", boot_id.trim(), facts.dev()),
        _ => String::new(),
    }
}

const SAMPLE_EVERY: Millis = Millis(600_000);
/// Older samples say nothing of today's pace.
const SAMPLES_MAX: usize = 144;
/// A shorter time says nothing either.
const PACE_SPAN_MIN: Millis = Millis(3_600_000);

/// The free space on a controller's disk, over a day.
#[derive(Debug, Default)]
pub(crate) struct FreeSpaceHistory(Mutex<VecDeque<(Instant, u64)>>);

impl FreeSpaceHistory {
    fn note(&self, now: Instant, free: u64) {
        let mut samples = lock(&self.0);
        samples.push_back((now, free));
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
    }

    /// How long the disk lasts if it fills as it did; none if it does not, or nobody knows yet.
    pub(crate) fn lasts(&self, now: Instant, free: u64) -> Option<Millis> {
        let (since, before) = *lock(&self.0).front()?;
        let span = now.since(since);
        let used = before.checked_sub(free).filter(|used| *used > 0)?;
        let left = u128::from(free) * u128::from(span.0) / u128::from(used);
        (span >= PACE_SPAN_MIN).then(|| Millis(u64::try_from(left).unwrap_or(u64::MAX)))
    }
}

/// Looks at the disk for as long as the controller runs.
pub(crate) async fn follow(shared: Arc<Shared>) {
    loop {
        if let Some(free) = free_bytes(&shared.about.dir) {
            shared.pace.note(shared.env.clock.now(), free);
        }
        shared.env.sleep(SAMPLE_EVERY).await;
    }
}

pub(crate) fn kind(dir: &Path) -> io::Result<FileSystemKind> {
    let number = u64::try_from(rustix::fs::statfs(dir)?.f_type).unwrap_or(0);
    let named = |kinds: &[(u64, &'static str)]| {
        kinds.iter().find(|(known, _)| *known == number).map(|(_, name)| *name)
    };
    Ok(match (named(&VOLATILE), named(&REMOTE)) {
        (Some(name), _) => FileSystemKind::Volatile(name),
        (None, Some(name)) => FileSystemKind::Remote(name),
        (None, None) => FileSystemKind::Usual,
    })
}

/// How long syncs take: the middle one and the longest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncTimes {
    pub(crate) middle: Millis,
    pub(crate) longest: Millis,
}

/// Writes and syncs a small file that nobody can name, `rounds` times.
pub(crate) fn sync_times(env: &Env, dir: &Path, rounds: u32) -> io::Result<SyncTimes> {
    let mut file = unnamed(dir)?;
    let mut spans = Vec::new();
    for _ in 0..rounds.max(1) {
        let begun = env.clock.now();
        file.write_all(&[0; 512])?;
        file.sync_data()?;
        spans.push(env.clock.now().since(begun));
    }
    spans.sort_unstable();
    let middle = spans.get(spans.len() / 2).copied().unwrap_or_default();
    Ok(SyncTimes { middle, longest: spans.last().copied().unwrap_or_default() })
}

/// A file without a name goes away by itself, even if this process is killed.
fn unnamed(dir: &Path) -> io::Result<File> {
    use rustix::fs::{CWD, Mode, OFlags};
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match rustix::fs::openat(CWD, dir, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => Ok(file.into()),
        // Not every file system can: a name that is removed at once will do.
        Err(_) => {
            let path = dir.join(format!(".doctor-{}", std::process::id()));
            let file = OpenOptions::new().write(true).create_new(true).open(&path)?;
            std::fs::remove_file(&path)?;
            Ok(file)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_lasts_as_long_as_it_fills_as_before() {
        const HOUR: u64 = 3_600_000;
        let pace = FreeSpaceHistory::default();
        assert_eq!(pace.lasts(Instant(5), 900), None, "nothing is known");
        pace.note(Instant(0), 1_000);
        assert_eq!(pace.lasts(Instant(HOUR / 2), 900), None, "that is too soon to tell");
        assert_eq!(pace.lasts(Instant(2 * HOUR), 900), Some(Millis(18 * HOUR)));
        assert_eq!(pace.lasts(Instant(2 * HOUR), 1_100), None, "it empties");
        for nth in 1..=SAMPLES_MAX as u64 {
            pace.note(Instant(nth * SAMPLE_EVERY.0), 500);
        }
        assert_eq!(
            pace.lasts(Instant(48 * HOUR), 500),
            None,
            "what is older than a day is forgotten"
        );
    }
}
