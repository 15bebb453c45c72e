//! Renews this controller's certificate with the site's authority, whose key every controller has.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_quic::env::Env;
use fabric_quic::pki::{Authority, Credentials, PkiError};
use fabric_quic::renew::is_due;
use specs::unit::{Millis, Timestamp};

use crate::data_dir::layout::{CREDENTIALS, DataDir};
use crate::shared::Shared;

/// The expiry is polled, because the wall clock may step.
const CHECK_INTERVAL: Millis = Millis(10_000);
/// The delay after a failed renewal.
const RETRY_DELAY: Millis = Millis(600_000);

/// The expiry time of the current certificate, for status reports and metrics.
#[derive(Debug)]
pub(crate) struct CertificateExpiry(AtomicU64);

impl CertificateExpiry {
    pub(crate) fn new(until: Timestamp) -> Self {
        Self(AtomicU64::new(until.0))
    }

    pub(crate) fn get(&self) -> Timestamp {
        Timestamp(self.0.load(Ordering::Relaxed))
    }

    fn set(&self, until: Timestamp) {
        self.0.store(until.0, Ordering::Relaxed);
    }
}

fn renewed(env: &Env, own: &Credentials, authority: &Authority) -> Result<Credentials, PkiError> {
    own.with_authority(&authority.reissue(env, own.certificate())?, authority.certificate())
}

fn needs_renewal(env: &Env, own: &Credentials, authority: &Authority) -> bool {
    own.ca() != authority.certificate() || is_due(own.not_after(), env.clock.wall())
}

/// Saves the certificate. If that fails, the next start renews it again.
fn save(own: &Credentials, dir: &Path) {
    if let Err(error) = own.save_certificate(&dir.join("identity"), CREDENTIALS) {
        tracing::warn!(
            %error,
            "cannot save the renewed certificate; the next start will renew it again"
        );
    }
}

/// Renews the certificate at startup if it is due, even if it has expired.
pub(crate) fn at_start(env: &Env, data_dir: &mut DataDir) -> Result<(), PkiError> {
    if needs_renewal(env, &data_dir.credentials, data_dir.keys.current()) {
        data_dir.credentials = renewed(env, &data_dir.credentials, data_dir.keys.current())?;
        save(&data_dir.credentials, &data_dir.dir);
        tracing::info!("the certificate is renewed");
    }
    Ok(())
}

/// Renews the certificate whenever it is due, and after a rotation.
pub(crate) async fn run(shared: Arc<Shared>, mut own: Credentials) {
    let dir: PathBuf = shared.local.dir.clone();
    let mut keys = shared.keys.subscribe();
    keys.mark_changed();
    loop {
        let _ = shared.env.timeout(CHECK_INTERVAL, keys.changed()).await;
        if !needs_renewal(&shared.env, &own, &shared.authority()) {
            continue;
        }
        let made = renewed(&shared.env, &own, &shared.authority()).map_err(|it| it.to_string());
        let used = made.and_then(|new| {
            let set = shared.pool.endpoint().set_credentials(&new);
            set.map(|()| new).map_err(|error| error.to_string())
        });
        match used {
            Ok(new) => {
                save(&new, &dir);
                shared.local.certificate_until.set(new.not_after());
                own = new;
                tracing::info!("the certificate is renewed");
            }
            Err(error) => {
                tracing::error!(
                    error,
                    "cannot renew the controller's certificate; connections will fail if it \
                     expires before a retry succeeds"
                );
                shared.env.sleep(RETRY_DELAY).await;
            }
        }
    }
}
