//! The request for one check of one GPU, and its answer, between an agent and its child process.

use gpu_agent_core::burn_in::counters::Counters;
use gpu_agent_core::burn_in::links::Links;
use gpu_agent_core::burn_in::memory::Numbers;
use gpu_agent_core::burn_in::vote::Round;
use gpu_agent_core::burn_in::wave::Wave;
use serde::{Deserialize, Serialize};

use super::cuda::{DeviceInfo, Failure};
use super::nvml_counters;

/// One check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    /// Lists the GPUs.
    Devices,
    /// All GPUs of the machine in bus order, also with a driver that is too old for a burn-in.
    Order,
    Units,
    Tensor,
    /// The architecture-specific tensor instructions.
    Own,
    /// The small training step.
    Golden,
    /// The same on operands that follow the request.
    Replay,
    Memory,
    /// Copies between the host and the GPU.
    Links,
    /// Copies to other GPUs.
    Peers,
    /// A load that is switched on and off.
    Wave,
    /// NVML's counters.
    Counters,
    /// NVML's counters and gauges.
    Watch,
}

impl Check {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Devices => "devices",
            Self::Order => "order",
            Self::Units => "units",
            Self::Tensor => "tensor",
            Self::Own => "tensor-own",
            Self::Golden => "golden",
            Self::Replay => "replay",
            Self::Memory => "memory",
            Self::Links => "links",
            Self::Peers => "peers",
            Self::Wave => "wave",
            Self::Counters => "counters",
            Self::Watch => "watch",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub check: Check,
    pub gpu: u16,
    pub uuid: String,
    pub seed: u64,
    /// The seed of the first round of each vote, if it differs from `seed`.
    #[serde(default)]
    pub first: Option<u64>,
    pub passes: u32,
    /// The total time for all votes; each is taken at least twice.
    pub seconds: u32,
    /// Counts the checks on an idle GPU.
    #[serde(default)]
    pub turn: u32,
    /// How long memory is left untouched between writing and checking, in an extra pass; 0 for no
    /// such pass.
    #[serde(default)]
    pub hold_seconds: u32,
    /// True for an extra pass that reads rows of memory alternately.
    #[serde(default)]
    pub rows: bool,
    /// A file of operands to replay, which follows the line.
    #[serde(skip)]
    pub dump: Vec<u8>,
    /// The UUIDs of the other GPUs to copy to; none for all.
    #[serde(default)]
    pub peers: Option<Vec<String>>,
    /// The load uses only instructions that all GPUs have.
    #[serde(default)]
    pub plain: bool,
}

/// The number of votes that share the time: units, caches, tensor cores, their power load, and the
/// training step.
const VOTES: u64 = 25;

impl Request {
    /// A request without parameters besides the GPU.
    pub(super) fn of(check: Check, uuid: &str) -> Self {
        Self {
            check,
            gpu: 0,
            uuid: uuid.to_owned(),
            seed: 0,
            first: None,
            passes: 0,
            seconds: 0,
            turn: 0,
            hold_seconds: 0,
            rows: false,
            dump: Vec::new(),
            peers: None,
            plain: false,
        }
    }

    /// The seed of a round of a vote.
    pub(super) fn seed_of(&self, round: u64) -> u64 {
        let drawn = self.seed.wrapping_add(round.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.first.filter(|_| round == 0).unwrap_or(drawn)
    }

    /// The time for one vote.
    pub(super) fn nanos_each(&self) -> u64 {
        u64::from(self.seconds) * 1_000_000_000 / VOTES
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum CheckAnswer {
    Devices(Vec<DeviceInfo>),
    Votes(Vec<Round>),
    Memory(Numbers),
    Links(Links),
    Wave(Wave, Vec<Round>),
    Counters(Counters, nvml_counters::DriverInfo),
    Watch(Box<nvml_counters::GpuSample>),
    Failed(Failure),
}
