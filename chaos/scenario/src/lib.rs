//! Fault scenarios, the history that a run records, and the checks on that history.
//!
//! ```text
//!   file ──▶ Scenario ──▶ timeline(seed) ──▶ a run, elsewhere ──▶ History ──▶ judge ──▶ Judgement
//! ```
//!
//! Deliberately absent: running anything. A runner records the history, and this crate judges it
//! from the records that the jobs themselves wrote.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod chance;
mod check;
pub mod fault;
pub mod history;
pub mod judge;
pub mod live;
pub mod mix;
pub mod scenario;
