//! Alarms for messages that one side refuses or cannot decode. A retry does not help, so they are
//! logged, counted, and shown by `doctor`, `site ls`, `node ls` and `job why`.

use std::collections::BTreeMap;

use fabric_quic::identity::Identity;
use federation_core::State;
use parking_lot::Mutex;
use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{CallerKind, UnknownCaller};

/// The same alarm is logged at most this often.
const LOG_GAP: Millis = Millis(30_000);
/// A refusal counts as current for this long.
const CURRENT_FOR: Millis = Millis(60_000);
/// An unknown node is forgotten after this long without a report. Its agent retries every minute.
const UNKNOWN_FOR: Millis = Millis(300_000);
/// The limit of an alarm's text, in characters.
const TEXT_MAX: usize = 512;

/// The other side of an exchange, by its role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Counterpart {
    /// A site to which this site reports as its host.
    Home(SiteId),
    /// A site that reports to this site as its home.
    Host(SiteId),
    Node(NodeId),
}

struct ProtocolAlarm {
    text: String,
    logged_at: Instant,
    seen_at: Instant,
}

/// The open alarms on this controller.
#[derive(Default)]
pub(crate) struct ProtocolAlarms {
    open: Mutex<BTreeMap<Counterpart, ProtocolAlarm>>,
    times: Mutex<u64>,
    /// The last reports of nodes that the site does not have.
    unknown_nodes: Mutex<BTreeMap<NodeId, Instant>>,
    /// The same for stores and controllers.
    unknown_servers: Mutex<BTreeMap<UnknownCaller, Instant>>,
}

specs::collections!(ProtocolAlarms: open.lock(), unknown_nodes.lock(), unknown_servers.lock());

/// True if the same request would be refused again. A conflict only means that the state has
/// changed in the meantime.
pub(crate) fn lasts(fault: &Fault) -> bool {
    !fault.code.is_retryable() && fault.code != FaultCode::Conflict
}

fn is_enrolled(state: &State, server: &UnknownCaller) -> bool {
    if server.kind == CallerKind::Store {
        return state.stores.keys().any(|name| name.as_str() == server.name);
    }
    state.controllers.keys().any(|id| id.to_string() == server.name)
}

impl ProtocolAlarms {
    pub(crate) fn raise(&self, now: Instant, other: Counterpart, mut text: String) {
        if let Some((end, _)) = text.char_indices().nth(TEXT_MAX) {
            text.truncate(end);
        }
        *self.times.lock() += 1;
        let mut open = self.open.lock();
        let last = open.get(&other).map(|alarm| alarm.logged_at);
        let is_due = last.is_none_or(|last| now.since(last) >= LOG_GAP);
        let logged_at = last.filter(|_| !is_due).unwrap_or(now);
        if is_due {
            let with = match &other {
                Counterpart::Home(site) | Counterpart::Host(site) => format!("site {site}"),
                Counterpart::Node(node) => format!("node {node}"),
            };
            tracing::warn!(
                with,
                why = text,
                "cannot exchange reports with a node or a peer, and retries will not help; its \
                 leases or loans may expire; run `federation doctor`"
            );
        }
        open.insert(other, ProtocolAlarm { text, logged_at, seen_at: now });
    }

    /// Records a report from a node that the site does not have. Nothing depends on such a node,
    /// so this is not counted as a refusal.
    pub(crate) fn note_unknown_node(&self, now: Instant, node: &NodeId) {
        self.end(&Counterpart::Node(node.clone()));
        let last = self.unknown_nodes.lock().insert(node.clone(), now);
        if last.is_none_or(|last| now.since(last) >= UNKNOWN_FOR) {
            tracing::info!(%node, "the agent of a node that is not enrolled is still running");
        }
    }

    /// Records a call from a machine that the site does not have.
    pub(crate) fn note_unknown(&self, now: Instant, caller: &Identity) {
        let (kind, name) = match caller {
            Identity::Agent { node, .. } => return self.note_unknown_node(now, node),
            Identity::Store { name, .. } => (CallerKind::Store, name.to_string()),
            Identity::Controller { id, .. } => (CallerKind::Controller, id.to_string()),
            Identity::User { .. } | Identity::Anonymous => return,
        };
        self.unknown_servers.lock().insert(UnknownCaller { kind, name }, now);
    }

    /// The machines that have called recently, and that the site still does not have.
    pub(crate) fn unknown_callers(&self, now: Instant, state: &State) -> Vec<UnknownCaller> {
        let nodes = self.unknown_nodes(now).into_iter().filter(|it| !state.nodes.contains(it));
        let nodes = nodes.map(|it| UnknownCaller { kind: CallerKind::Node, name: it.to_string() });
        let servers = self.unknown_servers.lock();
        let recent = servers.iter().filter(|(_, last)| now.since(**last) < CURRENT_FOR);
        let unknown = recent.map(|(caller, _)| caller.clone()).filter(|it| !is_enrolled(state, it));
        nodes.chain(unknown).collect()
    }

    /// Nodes that the site does not have and that have reported recently.
    pub(crate) fn unknown_nodes(&self, now: Instant) -> Vec<NodeId> {
        let mut nodes = self.unknown_nodes.lock();
        nodes.retain(|_, last| now.since(*last) < UNKNOWN_FOR);
        nodes.keys().cloned().collect()
    }

    /// The nodes and sites whose last exchange was refused, and recently.
    pub(crate) fn current(&self, now: Instant) -> Vec<Counterpart> {
        let open = self.open.lock();
        let recent = open.iter().filter(|(_, alarm)| now.since(alarm.seen_at) < CURRENT_FOR);
        recent.map(|(other, _)| other.clone()).collect()
    }

    /// Clears the alarm after a successful exchange.
    pub(crate) fn end(&self, other: &Counterpart) {
        self.open.lock().remove(other);
    }

    pub(crate) fn forget_departed(&self, now: Instant, state: &State) {
        self.unknown_nodes.lock().retain(|_, last| now.since(*last) < UNKNOWN_FOR);
        self.unknown_servers.lock().retain(|_, last| now.since(*last) < CURRENT_FOR);
        self.open.lock().retain(|other, _| match other {
            Counterpart::Home(peer) | Counterpart::Host(peer) => state.peers.contains(peer),
            Counterpart::Node(node) => state.nodes.contains(node),
        });
    }

    /// Clears all alarms: each term of leadership starts without any.
    pub(crate) fn clear(&self) {
        self.open.lock().clear();
    }

    /// The text of the alarms about a site; empty if there is none.
    pub(crate) fn of_site(&self, site: &SiteId) -> String {
        let open = self.open.lock();
        let both = [Counterpart::Home(site.clone()), Counterpart::Host(site.clone())];
        let texts: Vec<&str> =
            both.iter().filter_map(|it| open.get(it)).map(|it| it.text.as_str()).collect();
        texts.join("; ")
    }

    /// The text of the alarm about a node; empty if there is none.
    pub(crate) fn of_node(&self, node: &NodeId) -> String {
        let open = self.open.lock();
        open.get(&Counterpart::Node(node.clone())).map(|it| it.text.clone()).unwrap_or_default()
    }

    /// The number of refused or undecodable messages since the start.
    pub(crate) fn times(&self) -> u64 {
        *self.times.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_is_reported_until_the_exchange_works_again() {
        let alarms = ProtocolAlarms::default();
        let site: SiteId = "giga".parse().unwrap();
        assert_eq!(alarms.of_site(&site), "");
        alarms.raise(Instant(1), Counterpart::Home(site.clone()), "it refuses the report".into());
        alarms.raise(
            Instant(2),
            Counterpart::Host(site.clone()),
            "its report cannot be read".into(),
        );
        assert_eq!(alarms.of_site(&site), "it refuses the report; its report cannot be read");
        alarms.end(&Counterpart::Home(site.clone()));
        assert_eq!(alarms.of_site(&site), "its report cannot be read");
        assert_eq!(alarms.times(), 2, "what is over still counts");
        alarms.clear();
        assert_eq!(alarms.of_site(&site), "");
    }

    #[test]
    fn a_refusal_is_current_until_it_stops_recurring() {
        let alarms = ProtocolAlarms::default();
        let node = Counterpart::Node("n1".parse().unwrap());
        alarms.raise(Instant(0), node.clone(), "its report cannot be read".into());
        assert_eq!(alarms.current(Instant(1_000)), [node]);
        assert_eq!(alarms.current(Instant(0).after(CURRENT_FOR)), []);
    }

    #[test]
    fn a_long_text_is_truncated_at_a_character_boundary() {
        let alarms = ProtocolAlarms::default();
        let node: NodeId = "n1".parse().unwrap();
        alarms.raise(Instant(1), Counterpart::Node(node.clone()), "ü".repeat(TEXT_MAX + 9));
        assert_eq!(alarms.of_node(&node).chars().count(), TEXT_MAX);
    }

    #[test]
    fn only_permanent_faults_raise_an_alarm() {
        for (code, expected) in [
            (FaultCode::Internal, true),
            (FaultCode::InvalidArgument, true),
            (FaultCode::Forbidden, true),
            (FaultCode::Conflict, false),
            (FaultCode::NotLeader, false),
            (FaultCode::Unreachable, false),
            (FaultCode::Timeout, false),
        ] {
            assert_eq!(lasts(&Fault::new(code, "x")), expected, "{code}");
        }
    }
}
