//! This controller's certificate: made new by the site's own authority, which each controller has.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_quic::env::Env;
use fabric_quic::pki::{Authority, Credentials, PkiError};
use fabric_quic::renew::is_due;
use specs::unit::{Millis, Timestamp};

use crate::data_dir::layout::{CREDENTIALS, DataDir};
use crate::shared::Shared;

/// How often it is looked at: a clock may step.
const LOOK_EVERY: Millis = Millis(10_000);
/// After a failure.
const AGAIN_AFTER: Millis = Millis(600_000);

/// When the certificate ends, for those who ask.
#[derive(Debug)]
pub(crate) struct Until(AtomicU64);

impl Until {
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
    own.with_certificate(&authority.reissue(env, own.certificate())?)
}

/// What cannot be kept is made again at the next start.
fn keep(own: &Credentials, dir: &Path) {
    if let Err(error) = own.save_certificate(&dir.join("identity"), CREDENTIALS) {
        tracing::warn!(%error, "the renewed certificate is not kept");
    }
}

/// At the start, also after the certificate has ended.
pub(crate) fn at_start(env: &Env, home: &mut DataDir) -> Result<(), PkiError> {
    if is_due(home.credentials.not_after(), env.clock.wall()) {
        home.credentials = renewed(env, &home.credentials, &home.authority)?;
        keep(&home.credentials, &home.dir);
        tracing::info!("the certificate is renewed");
    }
    Ok(())
}

/// As long as the controller runs.
pub(crate) async fn tend(shared: Arc<Shared>, mut own: Credentials) {
    let dir: PathBuf = shared.about.dir.clone();
    loop {
        shared.env.sleep(LOOK_EVERY).await;
        if !is_due(own.not_after(), shared.env.clock.wall()) {
            continue;
        }
        let made = renewed(&shared.env, &own, &shared.authority).map_err(|it| it.to_string());
        let used = made.and_then(|new| {
            let set = shared.pool.endpoint().set_credentials(&new);
            set.map(|()| new).map_err(|error| error.to_string())
        });
        match used {
            Ok(new) => {
                keep(&new, &dir);
                shared.about.certificate_until.set(new.not_after());
                own = new;
                tracing::info!("the certificate is renewed");
            }
            Err(error) => {
                tracing::error!(error, "the certificate is not renewed");
                shared.env.sleep(AGAIN_AFTER).await;
            }
        }
    }
}
