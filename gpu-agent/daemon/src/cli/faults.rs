//! Errors of the command line.

use std::path::Path;

use specs::fault::{Fault, FaultCode};

/// The fault for a file or directory that the user named.
pub(crate) fn file_fault(action: &str, path: &Path, error: &dyn std::fmt::Display) -> Fault {
    Fault::new(FaultCode::InvalidArgument, format!("cannot {action} {}: {error}", path.display()))
}

pub(crate) fn internal(action: &str, error: &dyn std::error::Error) -> Fault {
    Fault::new(FaultCode::Internal, format!("cannot {action}: {error}"))
}
