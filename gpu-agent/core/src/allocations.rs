//! An engine's decisions: which requests to submit to its cluster, which allocations to cancel, and
//! what to report.
//!
//! The engine stores nothing. It finds its allocations by name in a listing of the cluster.
//!
//! # Invariants
//! * The caller does one thing at a time in the cluster, so a listing begins after every earlier
//!   submission has returned.
//! * A running allocation is cancelled only if the site no longer lists its request.
//! * Nothing is submitted after a failed listing, or before the first one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{NodeRequestId, Revision};
use specs::unit::Millis;
use specs::wire::engine::{
    AllocationPhase, AllocationReport, DETAIL_BYTES_MAX, EngineOrders, Obstacle, RequestOrder,
};

/// Most bytes of all details in one report, which must stay below the limit of its method.
const DETAILS_BYTES_MAX: usize = 512 << 10;
/// Most ends in one report. The others follow when the site has deleted earlier requests.
const ENDS_MAX: usize = 512;
/// The interval between two listings right after a change. It grows while nothing changes.
const LIST_INTERVAL_MIN: Millis = Millis(1_000);
/// The longest interval while the engine has requests.
const BUSY_LIST_INTERVAL: Millis = Millis(5_000);
const IDLE_LIST_INTERVAL: Millis = Millis(60_000);

/// An allocation of this engine, as the cluster lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedAllocation {
    /// The cluster's id.
    pub id: String,
    pub report: AllocationReport,
}

/// An allocation to cancel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cancellation {
    pub request: NodeRequestId,
    pub id: String,
    /// It is a duplicate. If it has started since the listing, it may have the request's nodes.
    pub only_if_pending: bool,
}

/// The cluster's answer to a submission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Submission {
    /// With a description for people.
    Accepted(String),
    Refused(Obstacle, String),
    /// The engine still prepares the request. It is submitted again after the next listing.
    Deferred(Option<Obstacle>, String),
    /// No answer came. The cluster may have accepted it.
    Unknown,
}

/// What an engine knows of its requests.
#[derive(Debug, Clone, Default)]
pub struct Allocations {
    /// None until the site has answered.
    orders: Option<EngineOrders>,
    revision: Revision,
    /// The last known state of each request that the cluster has accepted or refused.
    known: BTreeMap<NodeRequestId, AllocationReport>,
    /// The state of each request whose last submission was deferred.
    deferred: BTreeMap<NodeRequestId, AllocationReport>,
    /// The requests that were submitted or listed since the last listing began.
    present: BTreeSet<NodeRequestId>,
    may_submit: bool,
    /// The number of listings since the site last added or removed a request.
    quiet_listings: u64,
}

impl Allocations {
    /// Ignores orders that are older than the last ones. Returns true if there is work to do.
    pub fn handle_orders(&mut self, revision: Revision, orders: EngineOrders) -> bool {
        if revision < self.revision {
            return false;
        }
        self.revision = revision;
        let wanted: BTreeSet<NodeRequestId> = orders.requests.iter().map(|it| it.request).collect();
        self.known.retain(|request, _| wanted.contains(request));
        self.deferred.retain(|request, _| wanted.contains(request));
        let before = self.orders.iter().flat_map(|orders| &orders.requests);
        let after = orders.requests.iter().map(|order| (order.request, order.delivery));
        let has_changed = !before.map(|order| (order.request, order.delivery)).eq(after);
        if has_changed {
            self.quiet_listings = 0;
        }
        self.orders = Some(orders);
        has_changed || self.next_submission().is_some()
    }

    /// The pause between the last listing and the next.
    #[must_use]
    pub fn list_interval(&self) -> Millis {
        let is_idle =
            self.may_submit && self.orders.as_ref().is_some_and(|it| it.requests.is_empty());
        if is_idle && self.quiet_listings > 2 {
            return IDLE_LIST_INTERVAL;
        }
        LIST_INTERVAL_MIN.times(1 + self.quiet_listings / 2).min(BUSY_LIST_INTERVAL)
    }

    #[must_use]
    pub fn orders(&self) -> Option<&EngineOrders> {
        self.orders.as_ref()
    }

    /// Takes a complete listing, the oldest allocation first. Returns what to cancel.
    pub fn handle_listing(&mut self, listed: &[ListedAllocation]) -> Vec<Cancellation> {
        let Some(orders) = &self.orders else { return Vec::new() };
        self.may_submit = true;
        self.quiet_listings += 1;
        self.present = listed.iter().map(|allocation| allocation.report.request).collect();
        let mut by_request: BTreeMap<NodeRequestId, Vec<&ListedAllocation>> = BTreeMap::new();
        for allocation in listed {
            by_request.entry(allocation.report.request).or_default().push(allocation);
        }
        let mut cancellations = Vec::new();
        for order in &orders.requests {
            let request = order.request;
            let all = by_request.remove(&request).unwrap_or_default();
            let Some(main) = all.iter().min_by_key(|it| precedence(it.report.phase)) else {
                let ended = missing(order, self.known.get(&request));
                self.known.extend(ended.map(|report| (request, report)));
                continue;
            };
            // Slurm lists a submission that it has refused as a failed job, without the reason.
            let is_refused = self
                .known
                .get(&request)
                .is_some_and(|it| it.phase == AllocationPhase::Ended && it.obstacle.is_some());
            if !is_refused || main.report.phase != AllocationPhase::Ended || order.token.is_none() {
                self.known.insert(request, main.report.clone());
            }
            let pending = all.iter().filter(|it| it.report.phase == AllocationPhase::Pending);
            let needless = pending.filter(|it| it.id != main.id || order.token.is_none());
            cancellations.extend(needless.map(|allocation| cancel(allocation, true)));
        }
        let unwanted =
            by_request.values().flatten().filter(|it| it.report.phase != AllocationPhase::Ended);
        cancellations.extend(unwanted.map(|allocation| cancel(allocation, false)));
        cancellations
    }

    /// A failed listing is not an empty one.
    pub fn handle_listing_failure(&mut self) {
        self.may_submit = false;
        self.quiet_listings += 1;
    }

    /// The oldest request that the cluster does not have. Pass the result to
    /// [`Allocations::handle_submission`] before the next call.
    #[must_use]
    pub fn next_submission(&self) -> Option<&RequestOrder> {
        let requests = &self.orders.as_ref().filter(|_| self.may_submit)?.requests;
        requests.iter().find(|order| {
            let request = &order.request;
            order.token.is_some()
                && !self.present.contains(request)
                && !self.known.contains_key(request)
        })
    }

    pub fn handle_submission(&mut self, request: NodeRequestId, submission: Submission) {
        self.present.insert(request);
        self.deferred.remove(&request);
        let report = match submission {
            Submission::Accepted(detail) => {
                AllocationReport::new(request, AllocationPhase::Pending, detail)
            }
            Submission::Refused(obstacle, detail) => AllocationReport {
                obstacle: Some(obstacle),
                ..AllocationReport::new(request, AllocationPhase::Ended, detail)
            },
            Submission::Deferred(obstacle, detail) => {
                let pending = AllocationReport::new(request, AllocationPhase::Pending, detail);
                self.deferred.insert(request, AllocationReport { obstacle, ..pending });
                return;
            }
            Submission::Unknown => return self.handle_listing_failure(),
        };
        self.known.insert(request, report);
    }

    #[must_use]
    pub fn reports(&self) -> Vec<AllocationReport> {
        let deferred = self.deferred.values().filter(|it| !self.known.contains_key(&it.request));
        let count = self.known.len() + self.deferred.len();
        let bytes_max = (DETAILS_BYTES_MAX / count.max(1)).min(DETAIL_BYTES_MAX);
        let mut room = 0..ENDS_MAX;
        let shortened = self.known.values().chain(deferred).map(|report| {
            let detail = &report.detail[..report.detail.floor_char_boundary(bytes_max)];
            let ends = report.ends.iter().zip(&mut room).map(|(end, _)| end.clone()).collect();
            AllocationReport { detail: detail.into(), ends, ..report.clone() }
        });
        shortened.collect()
    }
}

/// Among the allocations of one request, the lowest decides its state.
fn precedence(phase: AllocationPhase) -> u8 {
    match phase {
        AllocationPhase::Running => 0,
        AllocationPhase::Pending => 1,
        AllocationPhase::Ended => 2,
    }
}

/// The new state of a request that the listing lacks; none if it has not changed.
fn missing(order: &RequestOrder, known: Option<&AllocationReport>) -> Option<AllocationReport> {
    let detail = match known {
        Some(known) if known.phase == AllocationPhase::Ended => return None,
        Some(known) => format!("the cluster no longer lists it; before, {}", known.detail),
        None if order.token.is_some() => return None,
        None => "the cluster no longer lists it".into(),
    };
    Some(AllocationReport::new(order.request, AllocationPhase::Ended, detail))
}

fn cancel(allocation: &ListedAllocation, only_if_pending: bool) -> Cancellation {
    Cancellation { request: allocation.report.request, id: allocation.id.clone(), only_if_pending }
}

#[cfg(test)]
mod tests {
    use specs::unit::{GpuCount, Millis};
    use specs::wire::engine::AllocationPhase::{Ended, Pending, Running};
    use specs::wire::engine::AllocationShape;

    use super::*;

    const REQUEST: NodeRequestId = NodeRequestId(7);

    fn orders(has_token: bool) -> EngineOrders {
        let shape = AllocationShape {
            nodes: 1,
            gpus_per_node: GpuCount(1),
            cpu_milli: 0,
            memory_mib: 0,
            time_limit: Millis::ZERO,
            is_exclusive: false,
            deferred: specs::codec::OrDefault::default(),
            disk_mib: 0,
        };
        let token = has_token.then(String::new);
        let order = RequestOrder {
            owner: None,
            avoided: Vec::new(),
            delivery: None,
            request: REQUEST,
            shape,
            user: None,
            options: None,
            burn_in: None,
            pod: None,
            token,
        };
        EngineOrders { requests: [order].into(), ..EngineOrders::default() }
    }

    fn started(has_token: bool) -> Allocations {
        let mut allocations = Allocations::default();
        allocations.handle_orders(Revision(1), orders(has_token));
        allocations
    }

    fn listed(id: &str, phase: AllocationPhase) -> ListedAllocation {
        ListedAllocation { id: id.into(), report: AllocationReport::new(REQUEST, phase, id.into()) }
    }

    fn phase(allocations: &Allocations) -> Option<AllocationPhase> {
        allocations.reports().first().map(|report| report.phase)
    }

    #[test]
    fn a_restarted_engine_finds_its_request_and_submits_nothing() {
        let mut allocations = started(true);
        assert!(allocations.next_submission().is_none(), "nothing is listed yet");
        assert_eq!(allocations.handle_listing(&[listed("1", Pending)]), []);
        assert!(allocations.next_submission().is_none());
        assert_eq!(phase(&allocations), Some(Pending));
    }

    #[test]
    fn an_unanswered_submission_is_repeated_only_if_a_listing_lacks_it() {
        let mut allocations = started(true);
        allocations.handle_listing(&[]);
        allocations.handle_submission(REQUEST, Submission::Unknown);
        allocations.handle_listing_failure();
        assert!(allocations.next_submission().is_none() && phase(&allocations).is_none());
        allocations.handle_listing(&[]);
        assert!(allocations.next_submission().is_some());
    }

    #[test]
    fn a_deferred_request_is_pending_and_is_submitted_after_each_listing() {
        let mut allocations = started(true);
        allocations.handle_listing(&[]);
        allocations.handle_submission(REQUEST, Submission::Deferred(None, "reading".into()));
        assert!(allocations.next_submission().is_none());
        allocations.handle_listing(&[]);
        assert!(allocations.next_submission().is_some());
        assert_eq!(phase(&allocations), Some(Pending));

        allocations.handle_orders(Revision(2), orders(false));
        allocations.handle_listing(&[]);
        assert_eq!(allocations.reports().len(), 1);
        assert_eq!(phase(&allocations), Some(Ended));
    }

    #[test]
    fn an_idle_engine_lists_slowly_until_it_gets_a_request() {
        let mut allocations = Allocations::default();
        allocations.handle_orders(Revision(1), EngineOrders::default());
        for _ in 0..3 {
            allocations.handle_listing(&[]);
        }
        assert_eq!(allocations.list_interval(), IDLE_LIST_INTERVAL);
        assert!(allocations.handle_orders(Revision(2), orders(true)));
        assert_eq!(allocations.list_interval(), LIST_INTERVAL_MIN);
    }

    #[test]
    fn a_refusal_keeps_its_reason_when_the_cluster_lists_it() {
        let mut allocations = started(true);
        allocations.handle_listing(&[]);
        allocations.handle_submission(
            REQUEST,
            Submission::Refused(Obstacle::Permanent, "too large".into()),
        );
        allocations.handle_listing(&[listed("1", Ended)]);
        assert_eq!(allocations.reports()[0].detail, "too large");
    }

    #[test]
    fn a_forgotten_allocation_has_ended() {
        let mut allocations = started(true);
        allocations.handle_listing(&[]);
        allocations.handle_submission(REQUEST, Submission::Accepted("1".into()));
        allocations.handle_listing(&[]);
        assert!(allocations.next_submission().is_none());
        assert_eq!(phase(&allocations), Some(Ended));

        let mut with_nodes = started(false);
        with_nodes.handle_listing(&[]);
        assert!(with_nodes.next_submission().is_none());
        assert_eq!(phase(&with_nodes), Some(Ended));
    }

    #[test]
    fn a_late_answer_does_not_withdraw_a_request() {
        let mut allocations = started(true);
        allocations.handle_orders(Revision(0), EngineOrders::default());
        assert_eq!(allocations.handle_listing(&[listed("1", Running)]), []);
    }

    #[test]
    fn only_pending_duplicates_are_cancelled() {
        let mut allocations = started(true);
        let all = [listed("1", Pending), listed("2", Running), listed("3", Running)];
        assert_eq!(allocations.handle_listing(&all), [cancel(&all[0], true)]);
        assert_eq!(phase(&allocations), Some(Running));
    }

    #[test]
    fn unwanted_allocations_are_cancelled_once_the_site_has_answered() {
        let mut allocations = Allocations::default();
        let all = [listed("1", Running), listed("2", Ended)];
        assert_eq!(allocations.handle_listing(&all), []);
        allocations.handle_orders(Revision(1), EngineOrders::default());
        assert_eq!(allocations.handle_listing(&all), [cancel(&all[0], false)]);
    }
}
