//! What the archive's index knows of numbered jobs, and the searches that it answers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use federation_state::state::Job;
use federation_state::state::scripts::NumberSet;
use specs::unit::Timestamp;

/// The size of an encoded [`ScriptEntry`].
pub(super) const SCRIPT_BYTES: u32 = 28;

/// The archived jobs with a number that match all that is given.
#[derive(Debug, Clone, Default)]
pub struct ScriptSearch {
    pub numbers: Option<NumberSet>,
    /// The [`name_hash`] of any of these names. Names can share a hash, so the caller compares them.
    pub name_hashes: Vec<u32>,
    pub ended_since: Timestamp,
    /// The lowest script number.
    pub from: u64,
    /// The `archived` of the caller's state. Later jobs are still in that state.
    pub archived: u64,
    /// Only this many are returned, those with the lowest numbers.
    pub most: usize,
}

/// The result of a [`ScriptSearch`].
#[derive(Debug, Default)]
pub struct FoundScripts {
    /// The jobs by the numbers of their scripts.
    pub jobs: BTreeMap<u64, Job>,
    /// The first number that was not searched, if the search has reached its limit.
    pub next: Option<u64>,
}

/// It is all zero for a job without a number. Only a batch script has an end and a name here, so
/// that searches by time or name pass over other jobs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ScriptEntry {
    pub(super) number: u64,
    pub(super) array: u64,
    pub(super) ended_at: Timestamp,
    pub(super) name_hash: u32,
}

/// The bounds of the scripts in a chunk of the index.
pub(super) struct ScriptBounds {
    /// The range includes the numbers of their arrays.
    pub(super) numbers: RangeInclusive<u64>,
    last_end: Timestamp,
}

/// The hash under which the archive finds a name.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    crc32c::crc32c(name.as_bytes())
}

impl ScriptSearch {
    pub(super) fn matches(&self, entry: &ScriptEntry) -> bool {
        entry.number >= self.from.max(1)
            && entry.ended_at >= self.ended_since
            && (self.name_hashes.is_empty() || self.name_hashes.contains(&entry.name_hash))
            && self.numbers.as_ref().is_none_or(|numbers| {
                numbers.jobs.contains(&entry.number) || numbers.arrays.contains(&entry.array)
            })
    }

    pub(super) fn may_match(&self, bounds: &ScriptBounds) -> bool {
        *bounds.numbers.end() >= self.from
            && bounds.last_end >= self.ended_since
            && self.numbers.as_ref().is_none_or(|numbers| {
                let sets = [&numbers.jobs, &numbers.arrays];
                sets.iter().any(|set| set.range(bounds.numbers.clone()).next().is_some())
            })
    }
}

impl ScriptEntry {
    pub(super) fn of(job: &Job) -> Self {
        let number = job.number().unwrap_or_default();
        let array = job.array_number().unwrap_or_default();
        let Some(name) = job.script_name() else {
            return Self { number, array, ..Self::default() };
        };
        let ended_at = job.ended_at().unwrap_or_default();
        Self { number, array, ended_at, name_hash: name_hash(&name) }
    }

    pub(super) fn put(&self, bytes: &mut impl BufMut) {
        bytes.put_u64_le(self.number);
        bytes.put_u64_le(self.array);
        bytes.put_u64_le(self.ended_at.0);
        bytes.put_u32_le(self.name_hash);
    }

    pub(super) fn get(bytes: &mut impl Buf) -> Self {
        Self {
            number: bytes.get_u64_le(),
            array: bytes.get_u64_le(),
            ended_at: Timestamp(bytes.get_u64_le()),
            name_hash: bytes.get_u32_le(),
        }
    }
}

impl ScriptBounds {
    /// Returns none if no entry is a script.
    pub(super) fn of(entries: impl Iterator<Item = ScriptEntry> + Clone) -> Option<Self> {
        let scripts = entries.filter(|entry| entry.number != 0);
        let first = scripts.clone().map(|entry| entry.array).min()?;
        let last = scripts.clone().map(|entry| entry.number).max()?;
        Some(Self { numbers: first..=last, last_end: scripts.map(|entry| entry.ended_at).max()? })
    }
}
