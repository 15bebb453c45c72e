//! The site's answers about keys and passes. One task checks all valid ones again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use federation_client::{Client, ClientResult};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::id::KeyId;
use specs::unit::{Instant, Millis};
use specs::wire::client::{EndpointVisitor, VISITOR_QUERY_MAX, VisitorQuery};
use specs::wire::method::rpc;
use tokio::sync::watch;

use crate::error::{ApiError, ApiResult};
use crate::request::ServerState;

const RECHECK_INTERVAL: Millis = Millis(2_000);
/// How long a call to the site is retried. It covers an election.
const CALL_SPAN: Millis = Millis(10_000);
/// How long an entry lasts while no leader answers.
const UNCONFIRMED_SPAN: Millis = Millis(300_000);
/// How long an entry lasts without a request.
const UNUSED_SPAN: Millis = Millis(600_000);
const REFUSED_MAX: usize = 4_096;

pub(super) struct VisitorCache {
    server: Arc<ServerState>,
    /// Holds a connection that no other part of the server can fill.
    connected: Mutex<Client>,
    table: Mutex<VisitorTable>,
}

specs::collections!(VisitorCache: table.lock());

#[derive(Clone)]
pub(super) struct ValidCredential {
    pub(super) holder: EndpointVisitor,
    /// Closes when the credential ends.
    pub(super) validity: watch::Receiver<()>,
}

#[derive(Default)]
struct VisitorTable {
    /// The site limits their number.
    valid: BTreeMap<KeyId, VisitorEntry>,
    /// Emptied at each recheck.
    refused: BTreeSet<KeyId>,
}

specs::collections!(VisitorTable: valid, refused);

struct VisitorEntry {
    holder: EndpointVisitor,
    validity: watch::Sender<()>,
    confirmed_at: Instant,
    used_at: Instant,
}

impl VisitorCache {
    pub(super) fn start(server: Arc<ServerState>) -> Arc<Self> {
        let mut client = server.access.own_client();
        client.disconnect();
        let env = server.access.env();
        let cache =
            Arc::new(Self { server, connected: Mutex::new(client), table: Mutex::default() });
        let weak = Arc::downgrade(&cache);
        env.clone().spawn(async move {
            loop {
                env.sleep(RECHECK_INTERVAL).await;
                let Some(cache) = weak.upgrade() else { return };
                Box::pin(cache.recheck()).await;
            }
        });
        cache
    }

    /// None if the site refuses the key or pass.
    pub(super) async fn check(&self, id: KeyId) -> ApiResult<Option<ValidCredential>> {
        let now = self.now();
        {
            let mut table = self.table.lock();
            if table.contains(id) {
                return Ok(table.enter(id, now));
            }
        }
        Box::pin(self.check_unknown(id)).await
    }

    async fn check_unknown(&self, id: KeyId) -> ApiResult<Option<ValidCredential>> {
        let env = self.server.access.env();
        let turn = env.timeout(CALL_SPAN, self.server.access.limits.check_turn()).await;
        let _turn = turn.map_err(|_| unavailable("too many are waiting"))?;
        let valid = self.ask(&[id]).await.map_err(|error| {
            tracing::debug!(error = error.message(), "cannot check the credential of a visitor");
            unavailable(&format!("the call to the site fails with `{}`", error.code().as_str()))
        })?;
        let now = self.now();
        let mut table = self.table.lock();
        table.record(&[id], valid, now);
        Ok(table.enter(id, now))
    }

    async fn recheck(&self) {
        let now = self.now();
        let ids = self.table.lock().sweep(now);
        for ids in ids.chunks(VISITOR_QUERY_MAX) {
            let valid = match self.ask(ids).await {
                Ok(valid) => valid,
                Err(error) if is_login_refused(error.code()) => Vec::new(),
                Err(_) => return,
            };
            self.table.lock().record(ids, valid, now);
        }
    }

    async fn ask(&self, ids: &[KeyId]) -> ClientResult<Vec<EndpointVisitor>> {
        let mut client = self.server.access.own_client().within(CALL_SPAN);
        client.disconnect();
        client.adopt_connection(&self.connected.lock());
        let answer = client.call(rpc::ExposedVisitors, &VisitorQuery { ids: ids.into() }).await;
        self.connected.lock().adopt_connection(&client);
        Ok(answer?.visitors)
    }

    fn now(&self) -> Instant {
        self.server.access.env().clock.now()
    }
}

impl VisitorTable {
    fn contains(&self, id: KeyId) -> bool {
        self.valid.contains_key(&id) || self.refused.contains(&id)
    }

    fn enter(&mut self, id: KeyId, now: Instant) -> Option<ValidCredential> {
        let entry = self.valid.get_mut(&id)?;
        entry.used_at = now;
        Some(ValidCredential { holder: entry.holder.clone(), validity: entry.validity.subscribe() })
    }

    /// Records the site's answer. A change of a holder's rights ends its open requests.
    fn record(&mut self, asked: &[KeyId], valid: Vec<EndpointVisitor>, now: Instant) {
        let mut holders: BTreeMap<_, _> = valid.into_iter().map(|it| (it.id, it)).collect();
        for id in asked {
            let known = self.valid.remove(id);
            let Some(holder) = holders.remove(id) else {
                if self.refused.len() < REFUSED_MAX {
                    self.refused.insert(*id);
                }
                continue;
            };
            let entry = match known.filter(|entry| entry.holder == holder) {
                Some(entry) => VisitorEntry { confirmed_at: now, ..entry },
                None => VisitorEntry {
                    holder,
                    validity: watch::Sender::new(()),
                    confirmed_at: now,
                    used_at: now,
                },
            };
            self.valid.insert(*id, entry);
        }
    }

    /// Removes old entries, and returns the ids of the others.
    fn sweep(&mut self, now: Instant) -> Vec<KeyId> {
        self.refused.clear();
        self.valid.retain(|_, entry| {
            let is_used = !entry.validity.is_closed() || now.since(entry.used_at) < UNUSED_SPAN;
            is_used && now.since(entry.confirmed_at) < UNCONFIRMED_SPAN
        });
        self.valid.keys().copied().collect()
    }
}

fn is_login_refused(code: FaultCode) -> bool {
    [FaultCode::Forbidden, FaultCode::TokenInvalid, FaultCode::TokenExpired].contains(&code)
}

fn unavailable(reason: &str) -> ApiError {
    ApiError::new(FaultCode::Unreachable, format!("cannot check the credential: {reason}"))
        .with_hint("repeat the request later")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: KeyId = KeyId(1);

    fn holder(enters_all: bool) -> Vec<EndpointVisitor> {
        vec![EndpointVisitor {
            id: ID,
            user: "ada".parse().unwrap(),
            enters_all,
            is_invited: false,
        }]
    }

    fn table_with_request() -> (VisitorTable, watch::Receiver<()>) {
        let mut table = VisitorTable::default();
        table.record(&[ID], holder(true), Instant(0));
        let validity = table.enter(ID, Instant(0)).unwrap().validity;
        (table, validity)
    }

    #[test]
    fn a_refusal_or_a_change_of_rights_ends_open_requests() {
        for (answer, stays) in [(holder(true), true), (holder(false), false), (Vec::new(), false)] {
            let (mut table, validity) = table_with_request();
            table.record(&[ID], answer, Instant(1));
            assert_eq!(validity.has_changed().is_ok(), stays);
        }
    }

    #[test]
    fn an_entry_outlasts_a_silent_site_for_a_limited_time() {
        let (mut table, validity) = table_with_request();
        assert_eq!(table.sweep(Instant(UNCONFIRMED_SPAN.0 - 1)), [ID]);
        assert_eq!(table.sweep(Instant(UNCONFIRMED_SPAN.0)), []);
        assert!(validity.has_changed().is_err());
    }

    #[test]
    fn an_open_request_keeps_its_entry() {
        let (mut table, validity) = table_with_request();
        let later = Instant(UNUSED_SPAN.0);
        table.record(&[ID], holder(true), later);
        assert_eq!(table.sweep(later), [ID]);
        drop(validity);
        assert_eq!(table.sweep(later), []);
    }
}
