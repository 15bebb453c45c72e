//! Several cases of one scenario, side by side.

use serde::Serialize;

use crate::read::Progress;
use crate::simulate::error::SimulateError;
use crate::simulate::file::Simulation;
use crate::simulate::report::Report;
use crate::simulate::simulate;

/// The result of one case.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CaseReport {
    pub case: String,
    #[serde(flatten)]
    pub report: Report,
}

/// The results of all cases, in the order of the file.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    pub name: String,
    /// The sites are the same in all.
    pub cases: Vec<CaseReport>,
}

/// Runs each case.
///
/// # Errors
/// As for [`simulate`], with the name of the case.
pub fn compare(
    simulation: &Simulation,
    progress: &mut dyn Progress,
) -> Result<Comparison, SimulateError> {
    let mut cases = Vec::new();
    for case in &simulation.cases {
        let report = simulate(&case.scenario, progress).map_err(|fault| SimulateError::Case {
            case: case.name.clone(),
            fault: Box::new(fault),
        })?;
        cases.push(CaseReport { case: case.name.clone(), report });
    }
    Ok(Comparison { name: simulation.name.clone(), cases })
}
