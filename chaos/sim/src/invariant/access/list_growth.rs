//! A holder's list only grows, and its number rises with every change. Source: a restored site and
//! a delayed message both offer lists that are older than the holder's.

use std::collections::BTreeSet;

use specs::codec::Message;
use specs::wire::revocation::HeldList;

use crate::access::world::transit::Holder;
use crate::invariant::BrokenProperties;

const PROPERTY: &str = "a holder's list only grows";

pub(crate) fn on_update(holder: Holder, before: &HeldList, after: &HeldList) -> BrokenProperties {
    let change = format!("{holder:?} goes from list {} to list {}", before.number, after.number);
    if after.number <= before.number {
        return vec![(PROPERTY, change)];
    }
    let lost = entries(before).difference(&entries(after)).count();
    Vec::from_iter((lost > 0).then(|| (PROPERTY, format!("{change}, and loses {lost} entries"))))
}

/// The encoded entries of a list.
pub(super) fn entries(list: &HeldList) -> BTreeSet<Vec<u8>> {
    list.whole().iter().flat_map(|whole| &whole.entries).map(Message::encode).collect()
}
