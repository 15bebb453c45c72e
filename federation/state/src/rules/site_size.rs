//! Whether a site is large, and how often its nodes report then.

use specs::site::Terms;
use specs::unit::Millis;

use crate::state::State;

/// The nodes of a site send about this many periodic reports a second.
const REPORTS_PER_SECOND: u64 = 250;
/// A shorter interval saves too little.
const INTERVAL_MIN: Millis = Millis(3_000);
/// Bounds the delay of orders that come without a wakeup.
const INTERVAL_MAX: Millis = Millis(20_000);
/// A lease is renewed at least this often within its term.
pub const RENEWALS_PER_TERM: u64 = 6;
/// Agents send a keep-alive every 3 s. A site that suspects sooner than this needs reports.
const SUSPECT_AFTER_MIN: Millis = Millis(5_000);

/// The long interval of a site with that many nodes, in whole seconds. Zero if it has none.
#[must_use]
pub fn long_report_interval(terms: &Terms, nodes: usize) -> Millis {
    let interval = interval_for_size(nodes).min(Millis(terms.node_lease.0 / RENEWALS_PER_TERM));
    if interval < INTERVAL_MIN || terms.suspect_node_after < SUSPECT_AFTER_MIN {
        return Millis::ZERO;
    }
    interval
}

fn interval_for_size(nodes: usize) -> Millis {
    let seconds = nodes as u64 / REPORTS_PER_SECOND;
    Millis(seconds.saturating_mul(1_000)).min(INTERVAL_MAX)
}

/// The interval of a node without attempts and permits, given the site's long interval. Such a node
/// has nothing to renew, but an agent that hangs is still to be suspected within a lease.
pub fn idle_report_interval(long_interval: Millis, lease: Millis, nodes: usize) -> Millis {
    if long_interval == Millis::ZERO {
        return Millis::ZERO;
    }
    interval_for_size(nodes).min(Millis(lease.0 / 2)).max(long_interval)
}

/// True if the site's nodes have a long interval.
#[must_use]
pub fn is_large_site(state: &State) -> bool {
    long_report_interval(&state.terms(), state.nodes.len()) > Millis::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_grows_with_the_site_within_the_terms() {
        let terms = Terms::of_new_site();
        let seconds =
            [700, 750, 1_250, 12_500].map(|it| long_report_interval(&terms, it).0 / 1_000);
        assert_eq!(seconds, [0, 3, 5, 20]);
        let short_lease = Terms { node_lease: Millis(30_000), ..Terms::of_new_site() };
        assert_eq!(long_report_interval(&short_lease, 12_500), Millis(5_000));
        let hasty = Terms { suspect_node_after: Millis(4_000), ..Terms::of_new_site() };
        assert_eq!(long_report_interval(&hasty, 12_500), Millis::ZERO);
    }

    #[test]
    fn idle_node_reports_at_least_twice_in_a_lease() {
        assert_eq!(idle_report_interval(Millis(5_000), Millis(30_000), 12_500), Millis(15_000));
        assert_eq!(idle_report_interval(Millis::ZERO, Millis(10_000), 12_500), Millis::ZERO);
    }
}
