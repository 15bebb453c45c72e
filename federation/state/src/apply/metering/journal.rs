//! Appends final records to the usage journal, which every member stores outside the state.

use alloc::vec::Vec;

use specs::codec::Message;
use specs::usage::{BatchReceipt, RecordStatus, TaggedRecord, UsageEntry};
use specs::version::ClusterVersion;

use super::budgets;
use crate::apply::effect::{Effects, JournalRecord};
use crate::state::State;
use crate::state::access::ChainHash;

pub(super) fn append_unsigned(state: &mut State, fx: &mut Effects, record: TaggedRecord) {
    append(state, fx, Vec::from([TaggedRecord { status: RecordStatus::Unsigned, ..record }]), None);
}

pub(super) fn append(
    state: &mut State,
    fx: &mut Effects,
    mut records: Vec<TaggedRecord>,
    receipt: Option<BatchReceipt>,
) {
    for record in &mut records {
        // A host may have a later version, and an older controller of this site drops these fields.
        if state.version < ClusterVersion::BILLING {
            record.record.unused_micros = 0;
            record.record.lost_micros = 0;
        }
        budgets::charge(state, record);
    }
    let head = &mut state.agreed.usage.0;
    head.entries += 1;
    let previous = head.hash.map(ChainHash::to_blob).unwrap_or_default();
    let bytes = UsageEntry { number: head.entries, previous, records, receipt }.encode();
    let hash = *blake3::hash(&bytes).as_bytes();
    head.hash = Some(ChainHash::from_bytes(hash));
    fx.usage.push(JournalRecord { number: head.entries, bytes, hash });
}
