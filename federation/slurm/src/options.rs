//! The options of `sbatch` and `srun`, and what Spillway does with each.

mod table;

use std::collections::BTreeMap;

use crate::getopt::{self, Flag, Given, Order, Parsed};
use crate::variables::{Input, SBATCH_INPUTS, SRUN_INPUTS};
pub use table::OPTIONS;

/// Scripts abbreviate these options of `sbatch` further than Slurm allows, such as `--node`.
const PREFERRED: &str = "account array chdir constraint cpus-per-gpu cpus-per-task error exclusive \
    export gpus gpus-per-node gpus-per-task gres job-name mail-type mail-user mem mem-per-cpu \
    mem-per-gpu no-requeue nodes ntasks ntasks-per-node open-mode output partition qos requeue \
    signal time wait-all-nodes";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Sbatch,
    Srun,
}

/// What becomes of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// The text names the differences from Slurm, and may be empty.
    Honoured(&'static str),
    /// A Slurm engine gives the option to its cluster. The text may be empty.
    Passed(&'static str),
    /// The text says why the result is the same.
    Ignored(&'static str),
    /// The text says what to do.
    Refused(&'static str),
}

/// An option, with its treatment by each program that has it.
#[derive(Debug, Clone, Copy)]
pub struct OptionRow {
    pub flag: Flag,
    pub sbatch: Option<Treatment>,
    pub srun: Option<Treatment>,
}

impl OptionRow {
    fn of(&self, program: Program) -> Option<Treatment> {
        match program {
            Program::Sbatch => self.sbatch,
            Program::Srun => self.srun,
        }
    }
}

/// Reads a command line. The caller looks up the [`treatment`] of each option.
#[must_use]
pub fn parse(program: Program, words: &[String]) -> Parsed {
    getopt::parse(&flags(program), words, Order::OptionsFirst)
}

/// The options that the program's input variables stand for. A later one has precedence.
#[must_use]
pub fn from_variables(program: Program, environment: &BTreeMap<String, String>) -> Vec<Given> {
    with_variable_names(program, environment).map(|(_, given)| given).collect()
}

/// `name` is the canonical name of an option.
#[must_use]
pub fn treatment(program: Program, name: &str) -> Treatment {
    let found = find(program, name).and_then(|row| row.of(program));
    found.unwrap_or(Treatment::Refused("remove it"))
}

pub(crate) fn with_variable_names(
    program: Program,
    environment: &BTreeMap<String, String>,
) -> impl Iterator<Item = (&'static str, Given)> {
    let inputs = match program {
        Program::Sbatch => SBATCH_INPUTS,
        Program::Srun => SRUN_INPUTS,
    };
    inputs.iter().filter_map(move |(variable, input)| {
        let Input::Sets(option) = input else { return None };
        let text = environment.get(*variable)?;
        Some((*variable, find(program, option)?.flag.of_variable(text)?))
    })
}

pub(crate) fn flags(program: Program) -> Vec<Flag> {
    let mut flags = Vec::new();
    for OptionRow { flag, .. } in OPTIONS.iter().filter(|row| row.of(program).is_some()) {
        let is_preferred =
            program == Program::Sbatch && PREFERRED.split(' ').any(|name| name == flag.name());
        flags.push(if is_preferred { flag.preferred() } else { *flag });
    }
    flags
}

fn find(program: Program, name: &str) -> Option<&'static OptionRow> {
    OPTIONS.iter().find(|row| row.flag.name() == name && row.of(program).is_some())
}

#[cfg(test)]
mod tests;
