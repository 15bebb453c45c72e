//! A write-ahead log of opaque records in one directory. It never loses an acknowledged record
//! silently: after a crash it returns all of them, or it refuses to open and reports why.
//!
//! ```text
//!  append ──┐                       ┌─ write ── fdatasync ── done, done, done
//!  append ──┼── bounded queue ── writer thread
//!  append ──┘                       └─ roll: fdatasync ── next segment ── sync the directory
//!                                                             ▲
//!                      preparing thread: zeros ── fdatasync ──┘ ◀── released segments
//!
//!  00000000000000000007.wal   opening | batch | batch | batch ...           (full, may be released)
//!  00000000000000000008.wal   opening | batch | batch | seal | 0 0 0 0 ...  (the active segment)
//!  spare                      0 0 0 0 ...                                   (space for segment 9)
//!  released-5                 stale bytes, or zeros already                 (space for a later one)
//!  LOCK                       held by the process that has the log open
//! ```
//!
//! A batch is one write and at most one `fdatasync`, regardless of the number of callers. The next
//! batch accumulates in the meantime. A batch's header *attests* up to which record the log was
//! durable before it. With that, recovery distinguishes a torn tail, which it truncates, from
//! corruption, which it refuses. [`mod@format`] defines the bytes, and [`Recovery`] the rule.
//!
//! # Invariants
//!
//! - Records are numbered from 1 without gaps, across batches and segments, in the order of
//!   [`Wal::append`]; `done` is called in that order.
//! - A header attests only records that an `fdatasync` has covered.
//! - A segment gets its name when all earlier segments and its own opening are durable. So only the
//!   newest segment may have a torn tail, and only a spare or a released one may be incomplete.
//! - A segment starts as durable zeros, even if it is a recycled one: it is renamed, the directory
//!   is synced, and its bytes are zeroed in place and synced. So "only zeros follow" always marks a
//!   clean end, which stale bytes would hide. Zeroing writes no data, because the space only
//!   becomes preallocated again. If a disk does not support that, the file is created again.
//! - Space is allocated before it is used. A full disk is detected at a roll, where nothing is
//!   partly written. Any other disk error ends the log permanently.
//! - A failed sync is never retried: the kernel may have dropped the pages that it could not write.
//! - The records that recovery returns are durable, and attested by a seal, before [`Wal::open`]
//!   returns. Recovery only rewrites a segment with its own bytes; it replaces a torn one by a
//!   copy.
//!
//! # Deliberately absent
//!
//! - The meaning of records. Votes, truncations and purges are records of the owner like any other.
//! - Reading while the log is open: the owner retains the records that it may need again.
//! - Any repair of corruption. Peers have the data; the owner rejoins them under a new identity.
//!
//! # Damage that the log cannot detect
//!
//! - *A corrupt last batch* that no later header attests looks like a torn one, and is truncated.
//!   [`Recovered::truncated_tail`] reports it: the member should not vote before it has caught up.
//!   A seal closes the gap after [`IDLE_SEAL`] and on a clean stop. The sector that a batch shares
//!   with the one before it is such a case until a third batch is written.
//! - *A suffix of the newest segment that has become zeros*, seals included, looks like a clean
//!   end. The peers hold more of the log than this member, which cannot win an election against a
//!   majority that has the rest. They cannot detect a vote in the lost part, so a disk that does
//!   this must be replaced.
//! - *A newest segment whose file is gone* is the same case.
//! - *An oldest segment whose file is gone* looks like a release. The owner compares the first
//!   record with its snapshot.
//! - *A whole directory restored from an earlier time* is intact. The peers hold more, as above.
//! - *A checksum collision*: a 32-bit checksum misses one in four billion random damages.
//!
//! All other damage to acknowledged bytes is refused: any flipped bit, sectors that are lost,
//! zeroed or misdirected, and missing segments between others. [`oracle`] checks this for the tests
//! and for the fuzz targets in `fuzz/`. Run them in this directory with `cargo +nightly fuzz run
//! damage` and `cargo +nightly fuzz run decode`.

#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may stop at the first surprise"))]

mod disk;
pub mod format;
pub mod hooked_disk;
mod inspect;
pub mod oracle;
mod prepare;
mod queue;
mod recover;
pub mod sim_disk;
mod tail;
#[cfg(test)]
mod tests;
mod wal;
mod writer;

pub use disk::{DirectoryLock, Disk, DiskFile, LOCK_FILE, RealDisk};
pub use format::Seq;
pub use inspect::{InspectError, Report, TornTail, inspect};
pub use prepare::RECYCLED_SEGMENTS;
pub use queue::{QUEUE_BYTES, QUEUE_RECORDS};
pub use recover::{Evidence, RecoverError, Recovery, Scan, SegmentSpan, Visit};
pub use tail::has_torn_tail;
pub use wal::{
    BATCH_BYTES, Clock, Config, Done, Durability, Environment, IDLE_SEAL, MAX_RECORD_BYTES,
    MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES, NoRoom, OnFatal, OpenError, Recovered, Refusal,
    SEGMENT_BYTES, Salts, Spawn, Task, Wal, WriteError,
};
