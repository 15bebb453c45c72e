//! Parses PTX and lowers it to the interpreter's instructions.

mod lower;
mod op;
mod parser;

pub(crate) use lower::{Kernel, Special, lower};
pub(crate) use op::{
    AtomKind, Bin32, Bin64, Class, Compare, Float, Fragments, Half, Instruction, Logic, MmaKind,
    Op, ShuffleSource, Space, Un32, Un64, Width,
};
pub(crate) use parser::parse;

use thiserror::Error;

/// Why a text is not a module that can run here.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {what}")]
pub(crate) struct PtxError {
    /// Counted from 1.
    pub line: usize,
    pub what: String,
}

impl PtxError {
    pub(crate) fn new(line: usize, what: impl Into<String>) -> Self {
        Self { line, what: what.into() }
    }
}

/// The kernels of a module.
pub(crate) struct Module {
    /// Its target: the compute capability in tenths, and whether it is specific to that one.
    pub target: (u32, bool),
    pub kernels: Vec<Kernel>,
}

impl Module {
    /// True if a GPU of this compute capability runs it.
    pub(crate) fn runs_on(&self, major: u32, minor: u32) -> bool {
        let (target, is_own) = self.target;
        let has = major * 10 + minor;
        if is_own { has == target } else { has >= target }
    }

    /// # Errors
    /// The text is not PTX, or uses an unsupported feature.
    pub(crate) fn load(text: &str) -> Result<Self, PtxError> {
        let entries = parse(text)?;
        let kernels: Result<Vec<Kernel>, PtxError> = entries.iter().map(lower).collect();
        Ok(Self { target: parser::target(text), kernels: kernels? })
    }
}
