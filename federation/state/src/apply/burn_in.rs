//! Burn-in requests and permits: which GPUs need a burn-in, and how many may run at once.
//!
//! ```text
//!   operator, release ─▶ RequestBurnIns, CordonGpu ─▶ request ─┐
//!   agent: burn-in is due ─▶ NodeReport ───────────────────────┴▶ PermitBurnIns ─▶ NodeOrders
//!   agent: result ─▶ NodeReport ─▶ RecordHealth ─▶ the permit ends, and the request if judged
//! ```
//!
//! A permit is numbered by the revision at which it was issued, and is valid for one burn-in. The
//! agent answers each permit by its number, so an earlier proof never satisfies a later request.
//!
//! An agent whose lease has expired has no permits, and ends its burn-in itself. An agent of a
//! release without permits schedules its own burn-ins and answers no request: a GPU with a request
//! stays out of service until its agent is upgraded.
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set.
//! * A GPU with a request or a permit accepts no new work ([`Gpu::is_fit`]).
//! * A request ends only with the result of a burn-in that was permitted after it.
//! * The permits of a kind never exceed the limit at the time they were issued. A node has at most
//!   one.
//! * A permit ends with its agent's answer, with the agent's incarnation, or when its node has been
//!   silent until its lease expired.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::gpu::{BurnInTier, GpuInfo};
use specs::id::{NodeId, Revision};
use specs::version::ClusterVersion;

use super::breaker;
use super::effect::{Effect, Effects, sync_homes};
use crate::command::{EndPermits, NewPermit, PermitBurnIns, PermitEnd, Reply, RequestBurnIns};
use crate::rules::health::Availability;
use crate::state::{BurnInRequest, Gpu, Node, Permit, PermitKind, State};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::BURN_INS;
/// Maximum number of missing GPUs that are remembered for a node; the oldest are dropped first.
pub(crate) const ABSENT_MAX: usize = 64;

pub(crate) const TOO_EARLY: Reply = Reply::NoOp("the site's version knows nothing of burn-ins");

/// The numbers of permitted retests and admissions.
#[must_use]
pub fn permitted(state: &State) -> (u32, u32) {
    (count_permits(state, PermitKind::Retest), count_permits(state, PermitKind::Admission))
}

fn count_permits(state: &State, kind: PermitKind) -> u32 {
    let count = state.permits.values().filter(|permit| **permit == kind).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// How many more burn-ins of each kind may be permitted.
pub fn permit_budget(state: &State) -> BTreeMap<PermitKind, u32> {
    let limits = breaker::limits(state);
    let gpus = state.gpus;
    let (retests, admissions) = permitted(state);
    BTreeMap::from([
        (PermitKind::Retest, limits.retests.of(gpus).saturating_sub(retests)),
        (PermitKind::Admission, limits.admissions.of(gpus).saturating_sub(admissions)),
    ])
}

pub fn kind_of(gpu: &Gpu) -> PermitKind {
    if gpu.is_fit() { PermitKind::Retest } else { PermitKind::Admission }
}

/// Requests a burn-in of a GPU. An existing request for a more thorough tier retains its tier.
pub(crate) fn add_request(gpu: &mut Gpu, number: Revision, tier: BurnInTier) {
    let before = gpu.burn_in_request.as_ref().map(|request| request.tier);
    let before = before.filter(|before| before.rank() > tier.rank());
    gpu.burn_in_request = Some(BurnInRequest { number, tier: before.unwrap_or(tier) });
}

pub(crate) fn request(state: &mut State, fx: &mut Effects, command: &RequestBurnIns) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let number = state.revision;
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    let mut is_requested = false;
    for gpu in node.gpus.iter_mut().filter(|gpu| command.gpus.contains(&gpu.info.index)) {
        // Only an operator can release a GPU from quarantine.
        if !gpu.is_quarantined() {
            add_request(gpu, number, command.tier);
            is_requested = true;
        }
    }
    if !is_requested {
        return Reply::NoOp("the node has no such GPU that is not quarantined");
    }
    changed(state, fx, &command.node);
    Reply::Done
}

fn changed(state: &State, fx: &mut Effects, node: &NodeId) {
    sync_homes(state, fx, node);
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncNode(node.clone()));
}

/// True if the burn-in may not be permitted at present.
pub fn is_forbidden(node: &Node, permit: &NewPermit) -> bool {
    let Some(gpu) = node.gpus.iter().find(|gpu| gpu.info.index == permit.index) else {
        return true;
    };
    let request = gpu.burn_in_request.as_ref();
    gpu.is_leased()
        || matches!(gpu.availability(), Availability::Quarantined | Availability::Cordoned)
        || request.is_some_and(|request| permit.tier.rank() < request.tier.rank())
        || node.gpus.iter().any(|gpu| gpu.permit.is_some())
        || node.incarnation != permit.incarnation
        || node.suspicion.is_some()
}

pub(crate) fn permit(state: &mut State, fx: &mut Effects, command: &PermitBurnIns) -> Reply {
    if state.version < SINCE {
        return TOO_EARLY;
    }
    let mut budget = permit_budget(state);
    let number = state.revision;
    let mut taken = 0;
    let mut dropped = 0;
    for new in &command.permits {
        dropped += 1;
        let Some(node) = state.nodes.get(&new.node).filter(|node| !is_forbidden(node, new)) else {
            continue;
        };
        let gpu = node.gpus.iter().find(|gpu| gpu.info.index == new.index);
        let Some(kind) = gpu.map(kind_of) else { continue };
        let Some(left) = budget.get_mut(&kind).filter(|left| **left > 0) else { continue };
        *left -= 1;
        taken += 1;
        dropped -= 1;
        let permit = Permit { number, tier: new.tier, kind };
        let gpus = state.agreed.nodes.get_mut(&new.node).map(|node| &mut node.gpus);
        for gpu in gpus.into_iter().flatten().filter(|gpu| gpu.info.index == new.index) {
            gpu.permit = Some(permit.clone());
        }
        state.permits.insert((new.node.clone(), new.index), kind);
        changed(state, fx, &new.node);
    }
    Reply::Placed { taken, dropped }
}

pub(crate) fn end(state: &mut State, fx: &mut Effects, command: &EndPermits) -> Reply {
    let suspicion = state.nodes.get(&command.node).and_then(|node| node.suspicion);
    if suspicion != Some(command.suspicion) {
        return Reply::NoOp("the suspicion named is not the present one");
    }
    let Some(node) = state.agreed.nodes.get_mut(&command.node) else {
        return Reply::NoOp("there is no such node");
    };
    for gpu in &mut node.gpus {
        if gpu.permit.take().is_some() {
            state.permits.remove(&(command.node.clone(), gpu.info.index));
        }
    }
    changed(state, fx, &command.node);
    Reply::Done
}

/// Ends the permits that an agent has answered, and the requests that they satisfied.
pub(crate) fn answered(state: &mut State, node: &NodeId, ended: &[PermitEnd]) {
    let Some(gpus) = state.agreed.nodes.get_mut(node).map(|node| &mut node.gpus) else { return };
    for end in ended {
        let Some(gpu) = gpus.iter_mut().find(|gpu| gpu.info.index == end.index) else { continue };
        let Some(permit) = gpu.permit.take_if(|permit| permit.number <= end.number) else {
            continue;
        };
        state.permits.remove(&(node.clone(), end.index));
        if end.judged {
            gpu.burn_in_request.take_if(|request| request.number < permit.number);
        }
    }
}

/// Finds the record of the same device in a list of GPUs.
pub(crate) fn find_device<'a>(gpus: &'a [Gpu], info: &GpuInfo) -> Option<&'a Gpu> {
    gpus.iter().find(|gpu| {
        gpu.info.index == info.index && gpu.info.uuid == info.uuid && gpu.info.class == info.class
    })
}

/// Ends the permits of an agent's previous incarnation, given the GPUs that the new one `found`.
/// Returns the missing GPUs whose requests and cordons must be remembered; none below [`SINCE`].
pub(crate) fn end_incarnation(
    state: &mut State,
    node: &NodeId,
    old: Vec<Gpu>,
    mut absent: Vec<Gpu>,
    found: &[Gpu],
) -> Vec<Gpu> {
    if state.version < SINCE {
        return Vec::new();
    }
    absent.retain(|gpu| find_device(found, &gpu.info).is_none());
    for mut gpu in old {
        state.permits.remove(&(node.clone(), gpu.info.index));
        let is_wanted = gpu.burn_in_request.is_some() || gpu.withheld.is_some();
        if is_wanted && find_device(found, &gpu.info).is_none() {
            gpu.lease = None;
            gpu.grant = None;
            gpu.permit = None;
            gpu.shares.clear();
            gpu.carries = false;
            absent.push(gpu);
        }
    }
    let excess = absent.len().saturating_sub(ABSENT_MAX);
    absent.drain(..excess);
    absent
}

#[cfg(test)]
mod tests {
    use specs::codec::Message;
    use specs::gpu::{BoundUnit, GpuBound, GpuHealth, HealthLimits};
    use specs::unit::Timestamp;

    use super::*;
    use crate::command::{Command, RecordHealth, SetHealthLimits};
    use specs::gpu::GpuState;
    use specs::id::GpuIndex;
    use specs::id::Incarnation;

    /// A command, and its bytes as hexadecimal digits.
    fn golden_commands() -> [(Command, &'static str); 6] {
        let node: NodeId = "n1".parse().expect("the name is valid");
        let incarnation = Incarnation(2);
        let index = GpuIndex(3);
        let tier = BurnInTier::T2;
        let new = NewPermit { node: node.clone(), incarnation, index, tier };
        let bound = |unit, value| GpuBound { unit, value };
        let limits = HealthLimits {
            retests: bound(BoundUnit::Percent, 2),
            admissions: bound(BoundUnit::Gpus, 8),
            quarantined: bound(BoundUnit::Percent, 10),
            quarantines: 32,
            withholds_outliers: false,
        };
        let record = |ended, at| {
            let gpus = [GpuHealth::new(index, GpuState::Suspect, "slow")].into();
            Command::RecordHealth(RecordHealth {
                node: node.clone(),
                incarnation,
                gpus,
                ended,
                at,
                proven: Vec::new(),
            })
        };
        let end = PermitEnd { index, number: Revision(9), judged: true };
        let want = RequestBurnIns { node: node.clone(), gpus: [index].into(), tier };
        let over = EndPermits { node: node.clone(), suspicion: Revision(7) };
        [
            (record(Vec::new(), Timestamp(0)), "8a04120a026e3110021a0a080310041a04736c6f77"),
            (
                record([end].into(), Timestamp(5)),
                "8a041c0a026e3110021a0a080310041a04736c6f7722060803100918012805",
            ),
            (Command::RequestBurnIns(want), "9a04080a026e3110031803"),
            (
                Command::PermitBurnIns(PermitBurnIns { permits: [new].into() }),
                "a2040c0a0a0a026e31100218032003",
            ),
            (Command::EndPermits(over), "aa04060a026e311007"),
            (
                Command::SetHealthLimits(SetHealthLimits { limits }),
                "c204160a140a04080210021204080110081a040802100a2020",
            ),
        ]
    }

    #[test]
    fn commands_of_health_keep_their_bytes() {
        for (command, golden) in golden_commands() {
            let bytes = command.encode();
            assert_eq!(hex::encode(&bytes), golden);
            assert_eq!(Command::decode(&bytes), Ok(command));
        }
    }

    #[test]
    fn burn_in_commands_require_their_version() {
        let since = golden_commands().map(|(command, _)| command.since());
        assert_eq!(since[2..], [SINCE; 4]);
        assert_eq!(since[..2], [ClusterVersion::HEALTH; 2]);
    }

    #[test]
    fn percentage_bounds_round_up_except_zero() {
        let share = |value| GpuBound { unit: BoundUnit::Percent, value };
        assert_eq!([0, 1, 50, 51, 10_000].map(|all| share(2).of(all)), [1, 1, 1, 2, 200]);
        assert_eq!(share(0).of(10_000), 0);
        assert_eq!(GpuBound { unit: BoundUnit::Gpus, value: 7 }.of(3), 7);
    }
}
