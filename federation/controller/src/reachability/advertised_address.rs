//! Where others reach this controller, and how its site learns of a change: the controller tells it at
//! every start.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::ControllerMove;
use specs::wire::method::Method;

use crate::data_dir::layout::{Config, write_durably};
use crate::error::ControllerError;
use crate::reachability::controller_calls::{call_fellow, fellows};
use crate::service::{ClientRequest, answer_or_forward};
use crate::shared::Shared;

/// What the controller last listened on and advertised, and where that was.
const FILE: &str = "reached-at";
/// A site that has not agreed is told again after this long.
const AGAIN: Millis = Millis(1_000);
/// How long one try may take.
const TELL_SPAN: Millis = Millis(5_000);
/// A controller that its leader has not called for so long may have lost its place.
const SILENCE: Millis = Millis(2_000);
/// A refusal counts for so long if no leader repeats it: several elections.
const REFUSED_FOR: Millis = Millis(10_000);
/// It is said again after this long.
const SAY_AGAIN: Millis = Millis(600_000);

/// What `controller.toml` said, and what followed from it.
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

    /// Founding a site writes `listen` into `advertise`, too. Where only `listen` was changed since, the
    /// address follows.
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

/// Where others reach the controller of a directory, and where it was before if that was elsewhere.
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
    let was = last.map(|last| last.address).filter(|was| *was != now.address);
    Ok((now.address, was))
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

/// Tells the site at each start until it has agreed, and again whenever the leader is silent: it may have another
/// process for this controller, which runs from a copy of the directory. Both would vote as one member, and two
/// leaders could be elected at once; so the one that the leader does not reach stands aside.
pub(crate) async fn tell(shared: Arc<Shared>) {
    let mut is_settled = false;
    let mut said_at = None;
    let mut refused_at = None;
    loop {
        let state = shared.group.state();
        let known = state.controllers.get(&shared.id).map(|it| it.address.clone());
        let is_led = shared.group.heard().is_some_and(|heard| heard < SILENCE);
        let is_known = known.as_ref() == Some(&shared.about.address);
        let can_tell = known.is_some() && state.version >= ClusterVersion::ENDINGS;
        if can_tell && !(is_settled && is_known && is_led) {
            match tell_once(&shared).await {
                Ok(()) => {
                    (is_settled, refused_at) = (true, None);
                    shared.group.set_displaced(false);
                }
                Err(fault) if fault.code == FaultCode::Forbidden => {
                    shared.group.set_displaced(true);
                    let now = shared.env.clock.now();
                    refused_at = Some(now);
                    if said_at.is_none_or(|said| now.since(said) >= SAY_AGAIN) {
                        said_at = Some(now);
                        say_displaced(&shared, &fault);
                    }
                }
                // It was removed, and asks about that by itself.
                Err(fault) if fault.code == FaultCode::NotFound => return,
                Err(fault) => {
                    tracing::debug!(%fault, "nobody confirms where this controller is");
                    // The leader that refused is gone, and the others may need this vote for a new one.
                    let now = shared.env.clock.now();
                    if refused_at.is_some_and(|refused| now.since(refused) >= REFUSED_FOR) {
                        refused_at = None;
                        shared.group.set_displaced(false);
                    }
                }
            }
        }
        shared.env.sleep(AGAIN).await;
    }
}

fn say_displaced(shared: &Shared, fault: &Fault) {
    tracing::error!(
        dir = %shared.about.dir.display(),
        "{}, and this is another process for it: a copy of its directory, or the original of one. It takes part in \
         nothing; stop one of them, and remove its directory",
        fault.message
    );
}

async fn tell_once(shared: &Arc<Shared>) -> Result<(), Fault> {
    let address = shared.about.address.clone();
    let method = Method::ControllerMove;
    let body = ControllerMove { id: shared.id, address }.encode();
    let asked = ClientRequest {
        caller: Identity::Controller { site: shared.site.clone(), id: shared.id },
        method,
        body: Bytes::from(body.clone()),
        exporter: [0; 32],
        deadline: TELL_SPAN,
        call: None,
    };
    let mut fault = match answer_or_forward(shared, asked).await {
        Ok(_) => return Ok(()),
        Err(fault) if fault.code == FaultCode::Forbidden => return Err(fault),
        Err(fault) => fault,
    };
    // One that is out of its leader's reach does not hear who leads; the others do.
    for (id, address) in fellows(shared) {
        let call = (method, body.clone());
        match call_fellow(shared, (id, &address), method, call, TELL_SPAN).await {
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
