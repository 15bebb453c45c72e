//! The faults that the control file can plant in an emulated GPU.

use serde::{Deserialize, Serialize};

use crate::ptx::Class;

/// One planted fault. Addresses are bytes from the beginning of the device's memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// A bit of the word of 32 bits at `address` that always reads the same.
    StuckBit { address: u64, bit: u32, one: bool },
    /// The same bit of every 16 bytes of a row.
    StuckRow { address: u64, bytes: u64, bit: u32, one: bool },
    /// Accesses to `address` go to `to`.
    Alias { address: u64, to: u64, bytes: u64 },
    /// A bit of the word at `address` that decays to `one` after `millis` of idle time without an
    /// access.
    Leak { address: u64, bit: u32, one: bool, millis: u64 },
    /// A bit of the word at `address` that flips to `one` when the adjacent rows were opened
    /// `times` times since its own. `row` is the size of a row.
    Disturbed { address: u64, bit: u32, one: bool, row: u64, times: u64 },
    /// One SM reads a wrong bit about once in `every` reads. A repeated read is correct.
    TransientRead { sm: u32, every: u64, seed: u64 },
    /// Writes by one SM that never arrive, about once in `every`.
    WriteDrop { sm: u32, every: u64, seed: u64 },
    /// Results of one SM's unit with one wrong bit, about once in `every` operations of a warp.
    FlakySm { sm: u32, unit: UnitKind, bit: u32, every: u64, seed: u64 },
    /// The same, only in kernels whose names have this prefix: a fault that depends on the
    /// workload.
    FlakyUnder { kernel: String, sm: u32, unit: UnitKind, bit: u32, every: u64, seed: u64 },
    /// The same on all SMs alike: they agree, and are all wrong.
    WrongUnder { kernel: String, unit: UnitKind, bit: u32, every: u64, seed: u64 },
    /// Reads by any SM through one of the `sets` sets of the second-level cache have a wrong bit,
    /// about once in `every`. A repeated read is correct.
    FlakySet { set: u32, sets: u32, bit: u32, every: u64, seed: u64 },
    /// An SM that takes this many thousandths of its normal cycles.
    SlowSm { sm: u32, permille: u64 },
    /// The same for all SMs. Only a comparison with other GPUs finds this.
    SlowGpu { permille: u64 },
    /// Lanes of the link to the host that came up.
    PcieWidth { lanes: u32 },
    /// The generation of the link to the host that came up.
    PcieGeneration { generation: u32 },
    /// One wrong bit in each large copy in this direction.
    LinkFlip { way: CopyDirection, byte: u64, bit: u32 },
    /// The recovery action that the management library recommends once the GPU has worked.
    Recovery { action: u32 },
    /// An event that the management library reports once the GPU has worked.
    Event { code: u32 },
    /// Kernels with this name prefix never end.
    Hang { kernel: String },
    /// The device falls off the bus when such a kernel is launched.
    Lost { kernel: String },
    /// Such a kernel corrupts its context, and all later calls in the process fail.
    Sticky { kernel: String },
    /// A counter that grows when the GPU works.
    Counter { counter: Counter, by: u64 },
    /// A throttle reason that is reported once the GPU has worked.
    Throttle { reason: Throttle },
    /// The management library hangs.
    HungManagement,
    /// The driver's version, as CUDA counts: 12,040 is 12.4.
    Release { version: i32 },
    /// The error of the driver's initialization: 34 is a stub library, 803 a version mismatch.
    Refusal { code: u32 },
}

/// The direction of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyDirection {
    HostToDevice,
    DeviceToHost,
    /// From this GPU to another.
    Peer,
}

/// Parts of an SM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnitKind {
    Integer,
    Float,
    Special,
    Tensor,
    Shared,
    Shuffle,
    FirstLevel,
    Constant,
}

/// Counters of the management library.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Counter {
    EccCorrected,
    EccUncorrected,
    RemappedCorrectable,
    RemappedUncorrectable,
    RemapPending,
    RemapFailed,
    PcieReplay,
    NvlinkCrc,
    NvlinkReplay,
    NvlinkRecovery,
    /// Errors of caches have passed the maker's limit.
    SramExceeded,
}

/// Reasons for low clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Throttle {
    /// Normal at full load.
    PowerCap,
    HardwareSlowdown,
    HardwareThermal,
    PowerBrake,
}

impl UnitKind {
    pub(crate) fn class(self) -> Class {
        match self {
            Self::Integer => Class::Integer,
            Self::Float => Class::Float,
            Self::Special => Class::Special,
            Self::Tensor => Class::Tensor,
            Self::Shared => Class::Shared,
            Self::Shuffle => Class::Shuffle,
            Self::FirstLevel => Class::Cached,
            Self::Constant => Class::Constant,
        }
    }
}

/// Fires at random, on average once in `every` times, and at least once in twice as many.
#[derive(Debug, Clone)]
pub(crate) struct Trigger {
    left: u64,
    every: u64,
    state: u64,
}

impl Trigger {
    pub(crate) fn new(every: u64, seed: u64) -> Self {
        let mut it = Self { left: 0, every: every.max(1), state: seed };
        it.left = it.draw() % (2 * it.every);
        it
    }

    /// Returns a random number if it fires.
    #[inline]
    pub(crate) fn fire(&mut self) -> Option<u64> {
        if self.left > 0 {
            self.left -= 1;
            return None;
        }
        self.left = self.draw() % (2 * self.every);
        Some(self.draw())
    }

    fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ z >> 31
    }
}

/// A unit of an SM that computes wrong results.
#[derive(Debug, Clone)]
pub(crate) struct Unit {
    pub class: Class,
    pub bit: u32,
    pub trigger: Trigger,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_fires_at_its_configured_rate() {
        let mut it = Trigger::new(100, 7);
        let fired = (0..100_000).filter(|_| it.fire().is_some()).count();
        assert!((800..1_200).contains(&fired), "{fired}");
        let mut always = Trigger::new(1, 7);
        assert!((0..2).any(|_| always.fire().is_some()));
    }
}
