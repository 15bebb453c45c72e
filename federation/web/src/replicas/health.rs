//! Derives from the results of probes whether a replica gets requests.

/// The failed probes in a row after which a replica that was ready loses its place.
const FAILURES_MAX: u32 = 3;

pub(super) enum ProbeResult {
    Passed,
    /// The server has answered with an error, or has closed the connection.
    Failed(String),
    /// The server has not answered in time. It may be computing.
    Silent,
    /// No connection opens.
    Unreachable(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReplicaHealth {
    Ready {
        failures: u32,
    },
    /// It gets requests only if no other replica is ready.
    Slow,
    /// Has the reason.
    Unready(String),
}

impl ReplicaHealth {
    pub(super) fn after(&self, result: ProbeResult) -> Self {
        match (self, result) {
            (_, ProbeResult::Passed) => Self::Ready { failures: 0 },
            (_, ProbeResult::Unreachable(reason)) => Self::Unready(reason),
            (Self::Ready { failures }, _) if failures + 1 < FAILURES_MAX => {
                Self::Ready { failures: failures + 1 }
            }
            (_, ProbeResult::Failed(reason)) => Self::Unready(reason),
            (Self::Ready { .. } | Self::Slow, ProbeResult::Silent) => Self::Slow,
            (Self::Unready(_), ProbeResult::Silent) => {
                Self::Unready("it does not answer the probe".into())
            }
        }
    }

    pub(super) fn obstacle(&self) -> Option<&str> {
        match self {
            Self::Ready { .. } | Self::Slow => None,
            Self::Unready(reason) => Some(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready_after(count: u32, result: fn() -> ProbeResult) -> ReplicaHealth {
        (0..count).fold(ReplicaHealth::Ready { failures: 0 }, |health, _| health.after(result()))
    }

    #[test]
    fn a_busy_replica_stays_in_use() {
        assert_eq!(ready_after(100, || ProbeResult::Silent), ReplicaHealth::Slow);
        let loading = ReplicaHealth::Unready(String::new());
        assert!(loading.after(ProbeResult::Silent).obstacle().is_some());
    }

    #[test]
    fn a_replica_leaves_after_three_errors_or_one_refused_connection() {
        assert_eq!(ready_after(2, || ProbeResult::Failed("503".into())).obstacle(), None);
        assert_eq!(ready_after(3, || ProbeResult::Failed("503".into())).obstacle(), Some("503"));
        assert_eq!(ready_after(1, || ProbeResult::Unreachable("no".into())).obstacle(), Some("no"));
    }
}
