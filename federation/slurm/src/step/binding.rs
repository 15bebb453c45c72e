//! `--gpu-bind`: which of a step's GPUs each task sees.

use std::str::FromStr;

use crate::values;

/// The most repetitions of an entry that are kept. No node has more tasks.
const REPETITIONS_MAX: u32 = 4_096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum GpuBinding {
    None,
    /// Tasks are not bound to cores, so all GPUs are equally close.
    Closest,
    PerTask(u32),
    /// This many consecutive tasks share one GPU.
    Single(u32),
    /// The list has one bit mask for each task of a node, and repeats.
    Masks(Vec<u64>),
}

impl GpuBinding {
    /// The task's part of the step's GPUs on its node. It is empty if the step has too few.
    pub(super) fn select(&self, gpus: &[u32], local_rank: u32) -> Vec<u32> {
        let count = u32::try_from(gpus.len()).unwrap_or(u32::MAX);
        let selected = (0..count).zip(gpus).filter(|(position, _)| match self {
            Self::None | Self::Closest => true,
            Self::PerTask(each) => position / each == local_rank,
            Self::Single(tasks) => local_rank / tasks % count == *position,
            Self::Masks(masks) => {
                let mask = masks[local_rank as usize % masks.len()];
                mask.checked_shr(*position).is_some_and(|bits| bits & 1 == 1)
            }
        });
        selected.map(|(_, gpu)| *gpu).collect()
    }
}

impl FromStr for GpuBinding {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let binding = text.trim_start_matches("verbose").trim_start_matches(',');
        match binding.split_once(':').unwrap_or((binding, "")) {
            ("none", "") => Ok(Self::None),
            ("closest" | "", "") => Ok(Self::Closest),
            ("per_task", count) => values::count(count).map(Self::PerTask),
            ("single", count) => values::count(count).map(Self::Single),
            ("map_gpu", list) => masks(list, |gpu| 1_u64.checked_shl(gpu.parse().ok()?)),
            ("mask_gpu", list) => {
                masks(list, |mask| u64::from_str_radix(mask.trim_start_matches("0x"), 16).ok())
            }
            _ => Err(format!(
                "`{text}` is not none, closest, per_task:N, single:N, map_gpu:LIST or mask_gpu:LIST"
            )),
        }
    }
}

fn masks(list: &str, read: fn(&str) -> Option<u64>) -> Result<GpuBinding, String> {
    let mut masks = Vec::new();
    for entry in list.split(',') {
        let (value, times) = entry.split_once('*').unwrap_or((entry, "1"));
        let mask = read(value).ok_or_else(|| format!("`{value}` does not name GPUs"))?;
        masks.extend((0..values::count(times)?.min(REPETITIONS_MAX)).map(|_| mask));
    }
    Ok(GpuBinding::Masks(masks))
}
