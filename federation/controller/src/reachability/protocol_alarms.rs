//! Refusals of another side, and messages from it that cannot be read. Nothing gets better by asking
//! again, so it is an alarm: logged, counted, and shown by `doctor`, `site ls`, `node ls` and `job
//! why`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, SiteId};
use specs::unit::{Instant, Millis};

use crate::locks::lock;

/// The same trouble is logged at most this often.
const LOG_GAP: Millis = Millis(30_000);
/// A refusal counts as current for this long.
const CURRENT_FOR: Millis = Millis(60_000);
/// An unknown node is forgotten after this long without a report. Its agent retries every minute.
const UNKNOWN_FOR: Millis = Millis(300_000);
/// Longest text of one.
const TEXT_MAX: usize = 512;

/// With whom, and who asked whom.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Counterpart {
    /// A site that this one asks, as its host.
    Home(SiteId),
    /// A site that asks this one, its home.
    Host(SiteId),
    Node(NodeId),
}

struct Trouble {
    what: String,
    logged_at: Instant,
    seen_at: Instant,
}

/// The troubles at present, as this controller has seen them.
#[derive(Default)]
pub(crate) struct Troubles {
    open: Mutex<BTreeMap<Counterpart, Trouble>>,
    times: Mutex<u64>,
    /// The last reports of nodes that the site does not have.
    unknown_nodes: Mutex<BTreeMap<NodeId, Instant>>,
}

/// True if a fault says that the same would be refused again. An answer that comes too late for the
/// state of things is no trouble.
pub(crate) fn lasts(fault: &Fault) -> bool {
    !fault.code.is_retryable() && fault.code != FaultCode::Conflict
}

impl Troubles {
    pub(crate) fn raise(&self, now: Instant, other: Counterpart, mut what: String) {
        if let Some((end, _)) = what.char_indices().nth(TEXT_MAX) {
            what.truncate(end);
        }
        *lock(&self.times) += 1;
        let mut open = lock(&self.open);
        let last = open.get(&other).map(|trouble| trouble.logged_at);
        let is_due = last.is_none_or(|last| now.since(last) >= LOG_GAP);
        let logged_at = last.filter(|_| !is_due).unwrap_or(now);
        if is_due {
            let with = match &other {
                Counterpart::Home(site) | Counterpart::Host(site) => format!("site {site}"),
                Counterpart::Node(node) => format!("node {node}"),
            };
            tracing::warn!(
                with,
                why = what,
                "an exchange does not work, and asking again does not help"
            );
        }
        open.insert(other, Trouble { what, logged_at, seen_at: now });
    }

    /// Records a report from a node that the site does not have. Nothing depends on such a node,
    /// so this is not counted as a refusal.
    pub(crate) fn note_unknown_node(&self, now: Instant, node: &NodeId) {
        self.end(&Counterpart::Node(node.clone()));
        let last = lock(&self.unknown_nodes).insert(node.clone(), now);
        if last.is_none_or(|last| now.since(last) >= UNKNOWN_FOR) {
            tracing::info!(%node, "the agent of a node that is not enrolled is still running");
        }
    }

    /// Nodes that the site does not have and that have reported recently.
    pub(crate) fn unknown_nodes(&self, now: Instant) -> Vec<NodeId> {
        let mut nodes = lock(&self.unknown_nodes);
        nodes.retain(|_, last| now.since(*last) < UNKNOWN_FOR);
        nodes.keys().cloned().collect()
    }

    /// The nodes and sites whose last exchange was refused, and recently.
    pub(crate) fn current(&self, now: Instant) -> Vec<Counterpart> {
        let open = lock(&self.open);
        let recent = open.iter().filter(|(_, trouble)| now.since(trouble.seen_at) < CURRENT_FOR);
        recent.map(|(other, _)| other.clone()).collect()
    }

    /// The exchange works.
    pub(crate) fn end(&self, other: &Counterpart) {
        lock(&self.open).remove(other);
    }

    /// Forgets all: another controller leads, and sees for itself.
    pub(crate) fn clear(&self) {
        lock(&self.open).clear();
    }

    /// The trouble with a site, in words; empty if there is none.
    pub(crate) fn of_site(&self, site: &SiteId) -> String {
        let open = lock(&self.open);
        let both = [Counterpart::Home(site.clone()), Counterpart::Host(site.clone())];
        let said: Vec<&str> =
            both.iter().filter_map(|it| open.get(it)).map(|it| it.what.as_str()).collect();
        said.join("; ")
    }

    /// The trouble with a node, in words; empty if there is none.
    pub(crate) fn of_node(&self, node: &NodeId) -> String {
        let open = lock(&self.open);
        open.get(&Counterpart::Node(node.clone())).map(|it| it.what.clone()).unwrap_or_default()
    }

    /// How often something was refused or could not be read since the start.
    pub(crate) fn times(&self) -> u64 {
        *lock(&self.times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_is_told_until_the_exchange_works_again() {
        let (troubles, site): (_, SiteId) = (Troubles::default(), "giga".parse().unwrap());
        assert_eq!(troubles.of_site(&site), "");
        troubles.raise(Instant(1), Counterpart::Home(site.clone()), "it refuses the report".into());
        troubles.raise(
            Instant(2),
            Counterpart::Host(site.clone()),
            "its report cannot be read".into(),
        );
        assert_eq!(troubles.of_site(&site), "it refuses the report; its report cannot be read");
        troubles.end(&Counterpart::Home(site.clone()));
        assert_eq!(troubles.of_site(&site), "its report cannot be read");
        assert_eq!(troubles.times(), 2, "what is over still counts");
        troubles.clear();
        assert_eq!(troubles.of_site(&site), "");
    }

    #[test]
    fn a_refusal_is_current_until_it_stops_recurring() {
        let troubles = Troubles::default();
        let node = Counterpart::Node("n1".parse().unwrap());
        troubles.raise(Instant(0), node.clone(), "its report cannot be read".into());
        assert_eq!(troubles.current(Instant(1_000)), [node]);
        assert_eq!(troubles.current(Instant(0).after(CURRENT_FOR)), []);
    }

    #[test]
    fn a_text_of_any_length_is_cut_between_letters() {
        let (troubles, node): (_, NodeId) = (Troubles::default(), "n1".parse().unwrap());
        troubles.raise(Instant(1), Counterpart::Node(node.clone()), "ü".repeat(TEXT_MAX + 9));
        assert_eq!(troubles.of_node(&node).chars().count(), TEXT_MAX);
    }

    #[test]
    fn only_what_would_be_refused_again_is_trouble() {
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
