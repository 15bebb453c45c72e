//! The advertised address of this controller. The controller announces it at every start, so that
//! its site learns of a change.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::ControllerMove;
use specs::wire::method::Method;

use crate::data_dir::layout::{Config, write_durably};
use crate::error::ControllerError;
use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::request::ClientRequest;
use crate::service::answer_or_forward;
use crate::shared::Shared;

/// Stores the [`OwnAddresses`] of the last start.
const FILE: &str = "reached-at";
/// The delay before an unconfirmed announcement is repeated.
const RETRY_DELAY: Millis = Millis(1_000);
/// The timeout of one announcement.
const ANNOUNCE_TIMEOUT: Millis = Millis(5_000);
/// After this long without a call from the leader, the controller may have been displaced.
const SILENCE: Millis = Millis(2_000);
/// A refusal expires after several elections, and no sooner than this, unless a leader repeats it.
const REFUSAL_MIN: Millis = Millis(10_000);
/// The interval at which a refusal is logged.
const LOG_INTERVAL: Millis = Millis(600_000);

/// The addresses in `controller.toml`, and the effective address that results from them.
#[derive(Debug, PartialEq, Eq)]
struct OwnAddresses {
    listen: String,
    advertise: String,
    address: String,
}

impl OwnAddresses {
    fn read(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(str::to_owned);
        Some(Self { listen: lines.next()?, advertise: lines.next()?, address: lines.next()? })
    }

    /// Founding a site also writes `listen` into `advertise`. If only `listen` has changed since,
    /// the effective address follows it.
    fn next(last: Option<&Self>, listen: &str, advertise: &str, is_unspecified: bool) -> Self {
        let address = match last {
            Some(last) if last.advertise != advertise => advertise,
            Some(last) if last.address == last.listen && !is_unspecified => listen,
            Some(last) => &last.address,
            None => advertise,
        };
        Self { listen: listen.into(), advertise: advertise.into(), address: address.into() }
    }
}

/// Determines and stores the effective address. Also returns the previous one if it differs.
///
/// # Errors
/// The directory cannot be written.
pub(crate) fn settle(
    dir: &Path,
    config: &Config,
) -> Result<(String, Option<String>), ControllerError> {
    let file = dir.join(FILE);
    let last = read_last(dir);
    let now = resolve(last.as_ref(), config);
    if last.as_ref() != Some(&now) {
        let text = format!("{}\n{}\n{}\n", now.listen, now.advertise, now.address);
        write_durably(&file, text.as_bytes())?;
    }
    let previous = last.map(|last| last.address).filter(|previous| *previous != now.address);
    Ok((now.address, previous))
}

/// The address that [`settle`] would return; writes nothing.
pub(crate) fn preview(dir: &Path, config: &Config) -> String {
    resolve(read_last(dir).as_ref(), config).address
}

/// The address that the controller bound at its last start.
pub(crate) fn last_listen(dir: &Path) -> Option<SocketAddr> {
    read_last(dir)?.listen.parse().ok()
}

fn read_last(dir: &Path) -> Option<OwnAddresses> {
    OwnAddresses::read(&fs::read_to_string(dir.join(FILE)).ok()?)
}

fn resolve(last: Option<&OwnAddresses>, config: &Config) -> OwnAddresses {
    let is_unspecified = config.listen.ip().is_unspecified();
    OwnAddresses::next(last, &config.listen.to_string(), &config.advertise, is_unspecified)
}

/// Announces the address at each start until the site has committed it, and again whenever the
/// leader is silent. The leader may be connected to another process with this controller's id,
/// which runs from a copy of the directory. Both would vote as one member, and two leaders could be
/// elected at once. So the process that the leader does not reach stops participating.
pub(crate) async fn announce(shared: Arc<Shared>) {
    let mut is_settled = false;
    let mut logged_at = None;
    let mut refused_at = None;
    loop {
        let state = shared.group.state();
        let known = state.controllers.get(&shared.id).map(|it| it.address.clone());
        let is_led = shared.group.heard().is_some_and(|heard| heard < SILENCE);
        let is_known = known.as_ref() == Some(&shared.local.address);
        let can_announce = known.is_some() && state.version >= ClusterVersion::ENDINGS;
        if can_announce && !(is_settled && is_known && is_led) {
            match Box::pin(announce_once(&shared)).await {
                Ok(()) => {
                    is_settled = true;
                    refused_at = None;
                    shared.group.set_displaced(false);
                }
                Err(fault) if fault.code == FaultCode::Forbidden => {
                    shared.group.set_displaced(true);
                    let now = shared.env.clock.now();
                    refused_at = Some(now);
                    if logged_at.is_none_or(|logged| now.since(logged) >= LOG_INTERVAL) {
                        logged_at = Some(now);
                        log_displaced(&shared, &fault);
                    }
                }
                // This controller was removed; `removal_check` detects that.
                Err(fault) if fault.code == FaultCode::NotFound => return,
                Err(fault) => {
                    tracing::debug!(%fault, "nobody confirms where this controller is");
                    // The leader that refused is gone, and the others may need this vote to elect a
                    // new one.
                    let now = shared.env.clock.now();
                    let expiry =
                        shared.group.election_timeout().longest().times(5).max(REFUSAL_MIN);
                    if refused_at.is_some_and(|refused| now.since(refused) >= expiry) {
                        refused_at = None;
                        shared.group.set_displaced(false);
                    }
                }
            }
        }
        shared.env.sleep(RETRY_DELAY).await;
    }
}

fn log_displaced(shared: &Shared, fault: &Fault) {
    tracing::error!(
        dir = %shared.local.dir.display(),
        "{}; this process duplicates that controller and will not vote or lead; one directory is a \
         copy of the other, so stop one process and remove its directory",
        fault.message
    );
}

async fn announce_once(shared: &Arc<Shared>) -> Result<(), Fault> {
    let address = shared.local.address.clone();
    let method = Method::ControllerMove;
    let body = ControllerMove { id: shared.id, address }.encode();
    let request =
        ClientRequest { deadline: ANNOUNCE_TIMEOUT, ..shared.own_request(method, body.clone()) };
    let mut fault = match Box::pin(answer_or_forward(shared, request)).await {
        Ok(_) => return Ok(()),
        Err(fault) if fault.code == FaultCode::Forbidden => return Err(fault),
        Err(fault) => fault,
    };
    // A controller that the leader cannot reach does not know the leader, but the others do.
    for other in other_controllers(shared) {
        match call_controller(shared, &other, method, body.clone(), ANNOUNCE_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error) => fault = error.into_fault(),
        }
        if fault.code == FaultCode::Forbidden {
            break;
        }
    }
    Err(fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_follows_whichever_setting_was_changed() {
        let next = |last: Option<&OwnAddresses>, listen: &str, advertise: &str| {
            OwnAddresses::next(last, listen, advertise, listen.starts_with("0.0.0.0"))
        };
        let first = next(None, "10.0.0.2:7", "10.0.0.2:7");
        assert_eq!(first.address, "10.0.0.2:7");
        let moved = next(Some(&first), "10.0.0.9:7", "10.0.0.2:7");
        assert_eq!(moved.address, "10.0.0.9:7", "only `listen` was changed");
        assert_eq!(next(Some(&moved), "10.0.0.9:7", "10.0.0.2:7"), moved, "started once more");
        let both = next(Some(&first), "10.0.0.9:7", "10.0.0.9:7");
        assert_eq!(both.address, "10.0.0.9:7");
        let named = next(Some(&moved), "10.0.0.9:7", "c1.berlin:7");
        assert_eq!(named.address, "c1.berlin:7");
        let other = next(Some(&named), "10.0.0.5:7", "c1.berlin:7");
        assert_eq!(other.address, "c1.berlin:7", "a name of its own stays");
        let any = next(Some(&first), "0.0.0.0:7", "10.0.0.2:7");
        assert_eq!(any.address, "10.0.0.2:7", "it says nothing of where others reach it");
        let text = format!("{}\n{}\n{}\n", moved.listen, moved.advertise, moved.address);
        assert_eq!(OwnAddresses::read(&text), Some(moved));
    }
}
