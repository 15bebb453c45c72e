//! The only function that changes agreed state: total, and without a clock. `command_table.rs`
//! names the handler of each command.

pub mod access;
pub mod address;
pub mod archive;
pub(crate) mod attempt_end;
pub mod blame;
pub mod breaker;
pub(crate) mod buckets;
pub mod burn_in;
pub(crate) mod costs;
pub mod credentials;
pub(crate) mod dependency;
pub mod effect;
pub(crate) mod elastic;
pub(crate) mod engine;
pub(crate) mod engine_hooks;
pub mod era;
pub mod eviction;
pub(crate) mod features;
pub(crate) mod files;
pub mod gang_driver;
pub mod health;
pub mod image;
pub mod invariant;
pub(crate) mod isolation;
pub mod job;
pub mod lease;
pub(crate) mod metering;
pub(crate) mod network_faults;
#[cfg(feature = "next")]
pub(crate) mod next_release;
pub mod node;
pub mod node_failures;
pub mod peering;
pub mod ports;
pub mod preemption;
pub(crate) mod purge;
pub(crate) mod pushed_sets;
pub mod quota;
pub mod reboot;
pub mod remove_node;
pub(crate) mod rename_node;
pub mod repair;
pub mod reservation;
pub(crate) mod reshape;
pub(crate) mod restart;
pub mod restore;
pub(crate) mod retry;
pub mod rollback;
pub(crate) mod script_number;
pub(crate) mod service;
pub mod site;
pub(crate) mod sized_classes;
pub(crate) mod stall;
pub mod start_wait;
pub(crate) mod terms;
pub(crate) mod time_limit;
pub(crate) mod uid_pool;
pub(crate) mod usage;
pub(crate) mod user_signal;
pub mod version;
pub(crate) mod yielding;

use alloc::vec::Vec;

use specs::id::Revision;

use crate::command::{Command, Reply};
use crate::command_table::dispatch;
use crate::state::State;
use effect::{Effect, Effects, JournalRecords};

/// Applies one command. The same state and command produce the same result on every member.
pub fn apply(state: &mut State, command: &Command) -> (Reply, Vec<Effect>) {
    apply_with_journals(state, command, &mut JournalRecords::default())
}

/// As [`apply()`], and appends the resulting entries of the journals to `records`.
pub fn apply_with_journals(
    state: &mut State,
    command: &Command,
    records: &mut JournalRecords,
) -> (Reply, Vec<Effect>) {
    next_revision(state);
    let mut effects = Effects::default();
    let reply = if let Command::Audited(it) = command {
        access::audit::apply_audited(state, &mut effects, it, &mut records.audit)
    } else if let Command::RecordRefusals(it) = command {
        access::audit::record_refusals(state, it, &mut records.audit)
    } else {
        dispatch(state, &mut effects, command)
    };
    for event in effects.secret_uses.drain(..) {
        records.audit.push(access::audit::record_secret_use(state, event));
    }
    records.usage.append(&mut effects.usage);
    (reply, effects.into_sorted())
}

fn next_revision(state: &mut State) {
    state.agreed.revision = Revision(state.agreed.revision.0 + 1);
}
