//! The client of a server, which runs for longer than its certificate is valid.

use std::sync::Arc;

use fabric_quic::pki::Credentials;
use federation_client::{Client, Observer};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use tokio::sync::mpsc;

use crate::context;

/// Passes on renewed certificates, so that the server still starts after years of uptime.
struct RenewalObserver(mpsc::UnboundedSender<Credentials>);

impl Observer for RenewalObserver {
    /// These messages are about the jobs of callers, and do not belong in the log.
    fn note(&self, _text: &str) {}

    fn renewed(&self, credentials: &Credentials) {
        let _ = self.0.send(credentials.clone());
    }
}

/// The future saves the client's renewed certificates.
pub(crate) fn server_client(app: &App) -> Outcome<(Client, impl Future<Output = ()>)> {
    let (sender, mut renewals) = mpsc::unbounded_channel();
    let client = app.consistent_client()?.observed_by(Arc::new(RenewalObserver(sender)));
    let saving = async move {
        while let Some(credentials) = renewals.recv().await {
            context::save_renewed(app, &credentials);
        }
    };
    Ok((client, saving))
}
