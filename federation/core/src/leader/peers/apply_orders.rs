//! As a host: turns a home's orders into the command that applies them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::peering::host::{Admission, Specs, in_use, judge};
use federation_state::command::{ApplyPeerOrders, AttemptKey, AttemptLimit, GuestSignals};
use federation_state::rules::peer_proofs;
use federation_state::state::{GuestKey, State};
use specs::codec::OrDefault;
use specs::id::{Epoch, JobId, Revision, SiteId};
use specs::job::packed::PackedSpec;
use specs::job::user_signal::SIGNAL_ORDERS_MAX;
use specs::job::{JobSpec, TIME_LIMIT_MAX};
use specs::unit::{Instant, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::DesiredState;
use specs::wire::image::RegistryCredential;
use specs::wire::peer::{GuestPhase, LoanOrder, Loans, PeerOrders};

/// A report that this leader sent to a home.
#[derive(Debug, Clone)]
pub(super) struct SentReport {
    pub at: Instant,
    /// The revision of the state that it was read from.
    pub revision: Revision,
    /// The guests that it listed as ended.
    pub ended: BTreeSet<(JobId, Epoch)>,
}

/// The part of the orders that has not been carried out. None if there is no such part.
pub(super) fn command(
    state: &State,
    orders: &PeerOrders,
    sent: &SentReport,
    at: Timestamp,
) -> Option<ApplyPeerOrders> {
    let mut command = ApplyPeerOrders {
        peer: orders.home.clone(),
        revision: orders.revision,
        admit: Loans::new(state.version >= ClusterVersion::ENDINGS),
        stop: Vec::new(),
        forget: Vec::new(),
        returned: Vec::new(),
        at,
        shown: sent.revision,
        limits: Vec::new(),
        restart: Vec::new(),
        signals: Vec::new(),
    };
    add_loans(state, orders, &mut command);
    add_guests(state, orders, sent, &mut command);
    for id in &orders.returned {
        if state.grants.get(id).is_some_and(|it| it.home == orders.home && !in_use(state, it)) {
            command.returned.push(*id);
        }
    }
    let is_empty = command.admit.is_empty()
        && command.stop.is_empty()
        && command.forget.is_empty()
        && command.limits.is_empty()
        && command.signals.is_empty()
        && command.returned.is_empty();
    let is_first_of_key =
        state.peers.get(&orders.home).is_some_and(|it| it.keys.revisions.is_some());
    (!is_empty || is_first_of_key).then_some(command)
}

/// Adds the new loans, and the changed time limits and the signals of known ones.
fn add_loans(state: &State, orders: &PeerOrders, command: &mut ApplyPeerOrders) {
    let mut specs = Specs::default();
    // The elements of an array share one spec, which is converted once.
    let mut last: Option<StorableSpec> = None;
    for loan in orders.loans.iter() {
        match judge(state, &orders.home, loan, &mut specs, command.at) {
            Admission::Admit(_) | Admission::Refuse(_) | Admission::NetworkTaken(_) => {
                if let Some(body) = &loan.body
                    && !last.as_ref().is_some_and(|last| last.received.is_same(&body.spec))
                    && let Some(spec) = specs.read(&body.spec)
                {
                    last = Some(StorableSpec::of(state, &body.spec, &spec));
                }
                command.admit.push(storable_order(state, loan, last.as_ref()));
            }
            Admission::Known => {
                command.limits.extend(changed_limit(state, &orders.home, loan));
                command.signals.extend(new_signals(state, &orders.home, loan));
            }
            Admission::Later => {}
        }
    }
}

/// Adds the guests to stop, and the ended guests that the home has acknowledged.
fn add_guests(
    state: &State,
    orders: &PeerOrders,
    sent: &SentReport,
    command: &mut ApplyPeerOrders,
) {
    let mut desired: BTreeMap<(JobId, Epoch), &LoanOrder> = BTreeMap::new();
    desired.extend(orders.loans.iter().map(|loan| ((loan.job, loan.epoch), loan)));
    for guest in state.guests_of(&orders.home) {
        let GuestKey { job, epoch, .. } = guest.key;
        let order = desired.get(&(job, epoch));
        let want = order.map(|order| &order.want);
        let lease = guest.lease.and_then(|id| state.leases.get(&id));
        let is_stopping = lease.is_some_and(|lease| lease.stop.is_some());
        let is_reported = sent.ended.contains(&(job, epoch)) && guest.ended_in <= sent.revision;
        match guest.phase {
            GuestPhase::Ended if want.is_none() && is_reported => {
                command.forget.push(AttemptKey { job, epoch });
            }
            GuestPhase::Admitted | GuestPhase::Running
                if want != Some(&DesiredState::Run) && !is_stopping =>
            {
                command.stop.push(AttemptKey { job, epoch });
                if state.version >= ClusterVersion::REPAIRS && order.is_some_and(|it| it.is_restart)
                {
                    command.restart.push(AttemptKey { job, epoch });
                }
            }
            GuestPhase::Admitted | GuestPhase::Running | GuestPhase::Ended => {}
        }
    }
}

/// A guest's spec, reduced to the fields of this site's version. The home may have a later version.
struct StorableSpec {
    received: PackedSpec,
    stored: PackedSpec,
    /// The job depends on something that was dropped.
    is_incomplete: bool,
}

impl StorableSpec {
    fn of(state: &State, received: &PackedSpec, spec: &JobSpec) -> Self {
        let mut reduced = spec.clone();
        reduced.cut_to(state.version);
        let lacks_needs = !spec.needs.fit_a_loan() && reduced.needs.fit_a_loan();
        let is_incomplete = lacks_needs || !spec.features().eq(reduced.features());
        // Packing it again also drops the fields that this release cannot decode.
        let packed = PackedSpec::from(&reduced);
        let stored = if packed.is_same(received) { received.clone() } else { packed };
        Self { received: received.clone(), stored, is_incomplete }
    }
}

/// The order as it enters the log. An order with an incomplete spec loses its slots, so that
/// members which do not know the dropped fields refuse it too.
fn storable_order(state: &State, order: &LoanOrder, spec: Option<&StorableSpec>) -> LoanOrder {
    let mut order =
        LoanOrder { time_limit: None, is_restart: false, signals: Vec::new(), ..order.clone() };
    let Some(body) = &mut order.body else { return order };
    if let Some(spec) = spec {
        body.spec = spec.stored.clone();
        if spec.is_incomplete {
            body.slots.clear();
        }
    }
    // The shell has sealed the credentials. They must not enter the log in plain text.
    let credential = body.credential.take().filter(|_| state.version >= ClusterVersion::IMAGES);
    body.credential = credential.map(|it| RegistryCredential::stored(it.username, it.sealed));
    body.secrets.iter_mut().for_each(|it| it.value.0.clear());
    if state.version < ClusterVersion::TENANT_SEPARATION {
        body.secrets.clear();
    }
    if state.version < ClusterVersion::BILLING {
        body.alias = None;
    }
    if state.version < ClusterVersion::FILES {
        body.files = None;
    }
    if state.version < ClusterVersion::REPAIRS {
        body.files.iter_mut().flat_map(|it| &mut it.inputs).for_each(|it| it.earlier = None);
    }
    if state.version < ClusterVersion::COPIES {
        body.files.iter_mut().for_each(|it| it.loss_notice.clear());
    }
    if let Some(files) = body.files.as_mut().filter(|_| state.version < ClusterVersion::V35) {
        files.output_rules = OrDefault::default();
        files.outputs = None;
        files
            .inputs
            .iter_mut()
            .flat_map(|it| &mut it.earlier)
            .for_each(|it| it.attempt_sizes.clear());
    }
    if state.version < ClusterVersion::RECALLS {
        body.notice = None;
    }
    if state.version < ClusterVersion::ISOLATION {
        body.account_generation = Revision(0);
    }
    if state.version < peer_proofs::SINCE {
        body.slots.iter_mut().for_each(|slot| slot.which.clear());
    }
    order
}

/// The time limit of a guest, if its home has changed it.
fn changed_limit(state: &State, home: &SiteId, loan: &LoanOrder) -> Option<AttemptLimit> {
    let time_limit = loan.time_limit.filter(|_| state.version >= ClusterVersion::ENDINGS)?;
    let LoanOrder { job, epoch, .. } = *loan;
    let guest = state.guests.get(&GuestKey { home: home.clone(), job, epoch })?;
    let lease = state.leases.get(&guest.lease?)?;
    let is_new = lease.spec.time_limit != time_limit && time_limit <= TIME_LIMIT_MAX;
    is_new.then_some(AttemptLimit { job, epoch, time_limit })
}

/// The signals of a guest, if its home has recorded another one.
fn new_signals(state: &State, home: &SiteId, loan: &LoanOrder) -> Option<GuestSignals> {
    let latest = loan.signals.last().filter(|_| state.version >= ClusterVersion::SLURM_COMMANDS)?;
    let LoanOrder { job, epoch, .. } = *loan;
    let guest = state.guests.get(&GuestKey { home: home.clone(), job, epoch })?;
    let known = state.leases.get(&guest.lease?)?.signals().last();
    let is_new = known.is_none_or(|known| known.revision < latest.revision);
    (is_new && loan.signals.len() <= SIGNAL_ORDERS_MAX).then(|| GuestSignals {
        job,
        epoch,
        signals: loan.signals.clone(),
    })
}
