//! The client of a server, which outlives its certificate and the controllers that it began with.

use std::sync::Arc;

use fabric_quic::pki::Credentials;
use federation_client::{Client, Observer};
use federation_terminal::app::App;
use federation_terminal::config::UsedContext;
use federation_terminal::error::Outcome;
use specs::unit::Millis;
use tokio::sync::mpsc;

use crate::context;

/// How often a server opens a connection only to learn the site's controllers.
const DISCOVERY_INTERVAL: Millis = Millis(5_000);

/// Passes on what the server needs in order to start again after years of uptime.
struct ServerObserver {
    renewals: mpsc::UnboundedSender<Credentials>,
    context: Option<UsedContext>,
}

impl Observer for ServerObserver {
    /// These messages are about the jobs of callers, and do not belong in the log.
    fn note(&self, _text: &str) {}

    fn renewed(&self, credentials: &Credentials) {
        let _ = self.renewals.send(credentials.clone());
    }

    fn found_controllers(&self, addresses: &[String]) {
        tracing::info!(?addresses, "the site has further controllers");
        // A context may be read-only.
        let _ = self.context.as_ref().map(|context| context.add_servers(addresses));
    }
}

/// The future saves the client's renewed certificates, and follows the site's controllers.
pub(crate) fn server_client(app: &App) -> Outcome<(Client, impl Future<Output = ()>)> {
    let (sender, mut renewals) = mpsc::unbounded_channel();
    let observer = ServerObserver { renewals: sender, context: app.used_context() };
    let client = app.consistent_client()?.observed_by(Arc::new(observer));
    let discovery = discover(client.clone());
    let saving = async move {
        while let Some(credentials) = renewals.recv().await {
            context::save_renewed(app, &credentials);
        }
    };
    Ok((client, async move {
        tokio::select! {
            () = saving => {}
            () = Box::pin(discovery) => {}
        }
    }))
}

/// Never returns. All clones of the client get the addresses.
async fn discover(mut client: Client) {
    let mut was_reached = true;
    loop {
        client.env().sleep(DISCOVERY_INTERVAL).await;
        let outcome = client.connect().await;
        client.disconnect();
        if let Err(fault) = &outcome
            && was_reached
        {
            tracing::warn!(
                %fault, servers = ?client.servers(),
                "cannot reach any controller; requests fail until one answers"
            );
        }
        was_reached = outcome.is_ok();
    }
}
