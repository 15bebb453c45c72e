//! Errors in the form in which users see them.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;

use specs::fault::{Fault, FaultCode};

/// Converts an I/O error into a fault that names the attempted action.
pub fn disk<'a>(action: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> Fault + 'a {
    move |error| {
        let message = format!("cannot {action} {}: {error}", path.display());
        if error.kind() == io::ErrorKind::StorageFull {
            return Fault::new(FaultCode::DiskFull, message);
        }
        if error.kind() == io::ErrorKind::PermissionDenied {
            return Fault::new(FaultCode::Forbidden, message)
                .with_hint("run the agent as the owner of the directory");
        }
        Fault::new(FaultCode::Internal, message)
    }
}

pub fn invalid_argument(message: impl Into<String>) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}

pub fn internal(error: impl fmt::Display) -> Fault {
    Fault::new(FaultCode::Internal, error.to_string())
}

pub fn not_connected() -> Fault {
    Fault::new(FaultCode::Unreachable, "no controller is connected")
}

/// Prints a fault and its hint.
///
/// # Errors
/// Writing to `out` fails.
pub fn print_fault(fault: &Fault, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "error[{}]: {}", fault.code, fault.message)?;
    if !fault.hint.is_empty() {
        writeln!(out, "  hint: {}", fault.hint)?;
    }
    Ok(())
}
