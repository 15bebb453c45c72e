//! The texts that released programs parse or replicate. Only this module writes and reads them.
//!
//! Decisions use types. An earlier release sends only a text, and drops the typed field from a
//! fault that it forwards or a file that it rewrites. A writer therefore emits both, and a reader
//! falls back to the text. The replicated state holds only the text, because replicas of all
//! releases must compute the same bytes.
//!
//! # Invariants
//! * No text that is sent or stored ever changes. `specs/tests/released.rs` has a copy of each.

pub mod first_exit;
pub mod gpu;
pub mod reason;

use alloc::format;

use crate::fault::{Fault, FaultCode, FaultDetail, Redirect, RefusedCall};
use crate::unit::Millis;

/// Begins the close reason of a connection whose certificate is no longer trusted.
pub const REVOKED: &str = "revoked: ";
/// The message of a web server that does not have the requested route.
pub const NO_SUCH_ROUTE: &str = "there is no such route";

const LEADER: &str = "leader=";
const CONTROLLER: &str = " controller=";
const RETRY_AFTER: &str = "retry-after-ms=";
const STALE_REPORT: &str = "a later report was taken in";
const MAY_NOT_CALL: &str = " may not call ";
const NO_ACCOUNT: &str = "the job names no account, and ";
const NO_DEFAULT: &str = " has no default account";

/// True for the answer of a controller that cancels only one job at a time, to a request for
/// several. It reads only the field for a single job, which is empty.
#[must_use]
pub fn lacks_batch_cancel(fault: &Fault) -> bool {
    fault.message == "there is no job ``"
}

pub(crate) fn write_detail(fault: &mut Fault, detail: &FaultDetail) {
    match detail {
        FaultDetail::Redirect(Redirect { id, addresses }) => {
            let id = id.map(|id| format!("{CONTROLLER}{id}")).unwrap_or_default();
            fault.hint = format!("{LEADER}{addresses}{id}");
        }
        FaultDetail::RetryAfter(pause) => fault.hint = format!("{RETRY_AFTER}{}", pause.0),
        FaultDetail::StaleReport(()) => fault.message = STALE_REPORT.into(),
        FaultDetail::RefusedCall(RefusedCall { caller, method }) => {
            fault.message = format!("{caller}{MAY_NOT_CALL}{method}");
        }
        FaultDetail::NoDefaultAccount(user) => {
            fault.message = format!("{NO_ACCOUNT}{user}{NO_DEFAULT}");
            fault.hint = format!(
                "name one with --account, or let an admin run `federation user set {user} \
                 --account A`"
            );
        }
        FaultDetail::NoAnswer(()) => {}
    }
}

pub(crate) fn read_detail(fault: &Fault) -> Option<FaultDetail> {
    if let Some(rest) = fault.hint.strip_prefix(LEADER) {
        return read_redirect(rest).map(FaultDetail::Redirect);
    }
    if let Some(pause) = fault.hint.strip_prefix(RETRY_AFTER) {
        return pause.parse().ok().map(Millis).map(FaultDetail::RetryAfter);
    }
    if fault.code == FaultCode::Conflict && fault.message == STALE_REPORT {
        return Some(FaultDetail::StaleReport(()));
    }
    if fault.code == FaultCode::Forbidden {
        let (caller, method) = fault.message.split_once(MAY_NOT_CALL)?;
        let call = RefusedCall { caller: caller.into(), method: method.into() };
        return (!method.contains(' ')).then_some(FaultDetail::RefusedCall(call));
    }
    let user = fault.message.strip_prefix(NO_ACCOUNT)?.strip_suffix(NO_DEFAULT)?;
    Some(FaultDetail::NoDefaultAccount(user.into()))
}

fn read_redirect(text: &str) -> Option<Redirect> {
    let addresses = text.split([' ', ';']).next().filter(|it| !it.is_empty())?;
    let id = text.split_once(CONTROLLER).and_then(|(_, id)| id.split([' ', ',', ';']).next());
    Some(Redirect { id: id.and_then(|id| id.parse().ok()), addresses: addresses.into() })
}
