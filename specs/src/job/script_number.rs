//! The numbers of jobs, written as Slurm's commands write them: `100000031` and `100000031_7`.

use core::fmt;

/// The numbers begin above this one, and so above 67,043,328, the highest job id of a Slurm cluster.
/// A script therefore never truncates the `slurm-%j.out` of an earlier Slurm job.
pub const NUMBER_BLOCK: u64 = 100_000_000;

crate::message! {
    /// A job's `SLURM_JOB_ID`, or an array's `SLURM_ARRAY_JOB_ID`.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct ScriptNumber {
        /// Without an index, the number of an array means all its elements.
        1 => number: u64,
        /// The `SLURM_ARRAY_TASK_ID` of one element.
        2 => index: Option<u32>,
    }
}

impl ScriptNumber {
    /// Reads `N` or `N_INDEX`. Returns none for any other text, and for a number that no site assigns.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // The beginning of a job id has a leading zero.
        if text.starts_with('0') || text.contains('+') {
            return None;
        }
        let (number, index) = match text.split_once('_') {
            Some((number, index)) => (number, Some(index.parse().ok()?)),
            None => (text, None),
        };
        let number = number.parse().ok()?;
        (number > NUMBER_BLOCK).then_some(Self { number, index })
    }
}

impl fmt::Display for ScriptNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}_{index}", self.number),
            None => write!(f, "{}", self.number),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn names_and_beginnings_of_ids_are_not_numbers() {
        for text in ["100000001", "100000031_0"] {
            assert_eq!(ScriptNumber::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "7", "0197000000001", "+100000001", "100000001_", "100000001_a", "_1"] {
            assert_eq!(ScriptNumber::parse(text), None, "{text}");
        }
    }
}
