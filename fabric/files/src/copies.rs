//! A sender's questions about the copies of a folder that it has sent. See
//! `specs/decisions/files.md`.

use fabric_quic::connection::Connection;
use fabric_quic::env::Env;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use specs::wire::store::{CopyState, FolderCopies, WriteRequest};

use crate::fetch::Stores;
use crate::protocol::{call, connect, is_refusal};

/// How often a sender sends a lost part again. A home may also have evicted it on purpose.
pub const RESENDS_MAX: u32 = 3;
/// How long one store may take to answer.
const ANSWER_TIMEOUT: Millis = Millis(3_000);
const PAUSE_MIN: Millis = Millis(20);
const COPYING_PAUSE_MAX: Millis = Millis(2_000);
/// How long a sender that waits for a second copy repeats a question that nobody answers.
const SILENCE_MAX: Millis = Millis(15_000);

/// Asks the stores of a site in turn. Any store of the folder's home knows the answer. At a host,
/// each knows only its own outbox.
///
/// # Errors
/// The home does not need the folder, or no store answers.
pub async fn check_copies<F: Future<Output = Result<Connection, Fault>>>(
    env: &Env,
    write: &WriteRequest,
    site: &SiteId,
    mut stores: Vec<StoreAddress>,
    connect: impl Fn(StoreAddress) -> F,
) -> Result<CopyState, Fault> {
    let Some(folder) = &write.folder else { return Ok(CopyState::Complete) };
    let first = usize::from(folder.id.digest.0[0]).checked_rem(stores.len());
    stores.rotate_left(first.unwrap_or_default());
    let mut outcome =
        Err(Fault::new(FaultCode::Unreachable, format!("no store of {site} answers")));
    for store in stores {
        let connecting = connect(store);
        let asking = async { call(&connecting.await?, Method::FolderCheck, write).await };
        let Ok(answer) = env.timeout(ANSWER_TIMEOUT, Box::pin(asking)).await else { continue };
        match answer.map(|FolderCopies { state }| state) {
            Ok(CopyState::Missing) if folder.id.home != *site => outcome = Ok(CopyState::Missing),
            // An earlier release keeps one copy.
            Err(fault) if fault.code == FaultCode::Unimplemented => {
                outcome = Ok(CopyState::Complete)
            }
            Err(fault) if !is_refusal(&fault) => {}
            answer => return answer,
        }
    }
    outcome
}

/// Repeats `check` while the second copy is being made.
///
/// # Errors
/// `busy` if the folder was lost meanwhile, so that the caller sends it again.
pub async fn await_second_copy<F: Future<Output = Result<CopyState, Fault>>>(
    env: &Env,
    check: impl Fn() -> F,
) -> Result<(), Fault> {
    let begun = env.clock.now();
    let mut answered_at = begun;
    loop {
        env.sleep(copying_pause(env.clock.now().since(begun))).await;
        match check().await {
            Ok(CopyState::Copying) => answered_at = env.clock.now(),
            Ok(CopyState::Missing) => {
                return Err(Fault::new(FaultCode::Busy, "its store failed before it was copied"));
            }
            Err(fault)
                if !is_refusal(&fault) && env.clock.now().since(answered_at) < SILENCE_MAX => {}
            Ok(CopyState::Single | CopyState::Complete) | Err(_) => return Ok(()),
        }
    }
}

/// The time until the next question about a copy that has taken this long.
#[must_use]
pub fn copying_pause(waited: Millis) -> Millis {
    Millis(waited.0 / 8).clamp(PAUSE_MIN, COPYING_PAUSE_MAX)
}

impl Stores {
    /// # Errors
    /// As [`check_copies`].
    pub async fn check_copies(&self, write: &WriteRequest) -> Result<CopyState, Fault> {
        let Self { pool, site, .. } = self;
        let stores = self.addresses.borrow().clone();
        check_copies(pool.endpoint().env(), write, site, stores, |store| async move {
            connect(pool, site, &store).await
        })
        .await
    }
}
