//! Reports which controllers, agents and peers have not confirmed a revocation.

use federation_client::Client;
use federation_client::display::{joined, texts};
use federation_terminal::output::note;
use serde_json::{Value, json};
use specs::unit::Millis;
use specs::wire::client::{RevocationQuery, RevocationStatus};
use specs::wire::method::rpc;

/// How long the leader waits for parties that it reaches.
const WAIT: Millis = Millis(3_500);
/// Most nodes that a message names.
const NODES_NAMED_MAX: usize = 20;

/// None if the site did not say, as when the caller has just removed itself.
pub(crate) struct Unconfirmed(Option<RevocationStatus>);

impl Unconfirmed {
    pub(crate) async fn wait_for(client: &mut Client) -> Self {
        let query = RevocationQuery { wait: WAIT };
        let status = client.poll(rpc::RevocationStatus, &query, WAIT).await;
        if let Err(failure) = &status
            && failure.code().is_retryable()
        {
            note("the change is stored, but the site did not report who has confirmed it");
        }
        Self(status.ok())
    }

    /// Names the parties on stderr, if there are any.
    pub(crate) fn note(&self) {
        let Some(status) = self.0.as_ref().filter(|status| status.number > 0) else { return };
        let mut parties = Vec::new();
        parties.extend(status.controllers.iter().map(|id| format!("controller {id}")));
        parties.extend(status.peers.iter().map(|site| format!("peer {site}")));
        parties.extend(status.nodes.iter().take(NODES_NAMED_MAX).map(|id| format!("node {id}")));
        if status.nodes.len() > NODES_NAMED_MAX {
            parties.push(format!("{} more nodes", status.nodes.len() - NODES_NAMED_MAX));
        }
        if parties.is_empty() {
            return;
        }
        note(&format!(
            "revocation list {} is not confirmed by: {}",
            status.number,
            joined(&parties)
        ));
        note("each receives it with its next exchange, unless it runs an earlier release");
    }

    pub(crate) fn json(&self) -> Value {
        self.0.as_ref().map_or(Value::Null, |status| {
            json!({
                "list": status.number,
                "controllers": texts(&status.controllers),
                "nodes": texts(&status.nodes),
                "peers": texts(&status.peers),
            })
        })
    }
}
