//! Logs the nodes that the leader suspects, in summary: a failed switch silences hundreds at once.

use specs::id::NodeId;
use specs::unit::{Instant, Millis};

/// The first suspicion is logged at once, and further ones at most this often.
const LOG_GAP: Millis = Millis(30_000);
const NAMED_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct SuspicionLog {
    unlogged: SuspicionSummary,
    logged_at: Option<Instant>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct SuspicionSummary {
    count: usize,
    first: Vec<String>,
}

impl SuspicionLog {
    pub(crate) fn add(&mut self, node: &NodeId) {
        self.unlogged.count += 1;
        if self.unlogged.first.len() < NAMED_MAX {
            self.unlogged.first.push(node.to_string());
        }
    }

    pub(crate) fn log_if_due(&mut self, now: Instant) {
        let Some(SuspicionSummary { count, first }) = self.take_due(now) else { return };
        tracing::warn!(
            count,
            first = first.join(","),
            "nodes have stopped responding, and get no new jobs until they report again; see \
             `federation node ls`"
        );
    }

    fn take_due(&mut self, now: Instant) -> Option<SuspicionSummary> {
        if self.unlogged.count == 0 || self.logged_at.is_some_and(|at| now.since(at) < LOG_GAP) {
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_suspicion_is_counted_in_few_lines() {
        let mut log = SuspicionLog::default();
        let mut summaries = Vec::new();
        for second in 0..100 {
            if second < 40 {
                log.add(&format!("n{second}").parse().unwrap());
            }
            summaries.extend(log.take_due(Instant(second * 1_000)));
        }
        assert_eq!(Vec::from_iter(summaries.iter().map(|it| it.count)), [1, 30, 9]);
        assert_eq!(summaries[0].first, ["n0"]);
        assert_eq!(summaries[1].first.len(), NAMED_MAX);
    }
}
