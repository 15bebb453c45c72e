//! Looks up the states of many jobs with as few requests as the site's controllers allow.

use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{self, Terminal};
use specs::fault::Fault;

/// Prints each error, and exits with the code of the first.
pub(super) fn report(faults: Vec<Fault>, terminal: Terminal) -> Outcome<()> {
    let Some(first) = faults.first() else { return Ok(()) };
    let code = first.code.exit_code();
    for fault in faults {
        output::failure(&fault.into(), terminal);
    }
    Err(Failure::Exit(code))
}
