//! How much a store may hold: in all, and as the inputs of guests.

use std::path::Path;

use specs::fault::{Fault, FaultCode};
use specs::job::files::size_text;

/// The share of a store for the inputs of guests, unless another is configured.
pub const GUEST_PERCENT_DEFAULT: u8 = 50;
/// The default reserve is a quarter of the disk, within these bounds. The lower one is two segments
/// of a controller's log.
const RESERVE_MIN: u64 = 128 << 20;
const RESERVE_MAX: u64 = 2 << 30;
/// A limit that follows the disk's free space keeps this many leading bits, so that it rarely changes.
const LIMIT_BITS: u32 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceLimits {
    pub max_bytes: u64,
    /// The free space of the disk that the store leaves to others; none if it has the disk to itself.
    pub reserve_bytes: Option<u64>,
    pub guest_percent: u8,
}

/// The size of a file system, and its space that is free for ordinary users.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl DiskSpace {
    /// None if the file system does not report its size.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(Self {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    /// The reserve for a controller on this disk.
    #[must_use]
    pub fn default_reserve(self) -> u64 {
        (self.total_bytes / 4).clamp(RESERVE_MIN, RESERVE_MAX)
    }
}

impl SpaceLimits {
    /// The most that the store may hold at present, if `stored_bytes` are on its disk.
    pub(crate) fn capacity(self, stored_bytes: u64, disk: Option<DiskSpace>) -> u64 {
        let (Some(reserve), Some(disk)) = (self.reserve_bytes, disk) else { return self.max_bytes };
        stored_bytes.saturating_add(disk.free_bytes).saturating_sub(reserve).min(self.max_bytes)
    }

    /// The most that the inputs of guests may use of that capacity.
    pub(crate) fn guest_bytes_max(self, capacity: u64) -> u64 {
        let share = u128::from(capacity) * u128::from(self.guest_percent) / 100;
        let share = u64::try_from(share).unwrap_or(u64::MAX);
        if capacity == self.max_bytes {
            return share;
        }
        let dropped = (u64::BITS - share.leading_zeros()).saturating_sub(LIMIT_BITS);
        share >> dropped << dropped
    }

    /// Refuses a write that would take space from the reserve. Others fill the disk too, so the space
    /// that was free when a folder was offered may be gone.
    pub(crate) fn check_reserve(self, directory: &Path, bytes: u64) -> Result<(), Fault> {
        let Some(reserve) = self.reserve_bytes else { return Ok(()) };
        if DiskSpace::of(directory).is_none_or(|it| it.free_bytes >= reserve.saturating_add(bytes))
        {
            return Ok(());
        }
        Err(self.explain(Fault::new(FaultCode::DiskFull, "the store's disk is full")))
    }

    /// Adds the reserve to a fault about space, because the disk does not look full.
    pub(crate) fn explain(self, fault: Fault) -> Fault {
        let Some(reserve) = self.reserve_bytes.filter(|_| fault.code == FaultCode::DiskFull) else {
            return fault;
        };
        let message =
            format!("{}; it leaves {} free for its controller", fault.message, size_text(reserve));
        Fault::new(FaultCode::DiskFull, message).with_hint(
            "delete the files of ended jobs (`federation job files rm JOB`), or ask an admin to \
             free space on that disk or to start a separate store",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: SpaceLimits =
        SpaceLimits { max_bytes: 9_000, reserve_bytes: Some(1_000), guest_percent: 50 };

    fn disk(free_bytes: u64) -> DiskSpace {
        DiskSpace { total_bytes: 10_000, free_bytes }
    }

    #[test]
    fn the_capacity_follows_the_disk_and_leaves_the_reserve() {
        assert_eq!(SHARED.capacity(0, Some(disk(10_000))), 9_000);
        assert_eq!(SHARED.capacity(2_000, Some(disk(1_500))), 2_500);
        assert_eq!(SHARED.capacity(2_000, Some(disk(400))), 1_400);
        assert_eq!(SHARED.capacity(0, Some(disk(400))), 0);
        let separate = SpaceLimits { reserve_bytes: None, ..SHARED };
        assert_eq!(separate.capacity(0, Some(disk(400))), 9_000);
    }

    #[test]
    fn guests_get_at_most_their_share_of_the_present_capacity() {
        assert_eq!(SHARED.guest_bytes_max(9_000), 4_500);
        assert_eq!(SHARED.guest_bytes_max(2_500), 1_216);
        assert_eq!(SHARED.guest_bytes_max(2_510), 1_216);
    }
}
