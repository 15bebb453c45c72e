//! The lines of a statement that are no records.

use serde::{Deserialize, Serialize};

use super::close::SignedClose;
use super::signed_text::SignedBatch;

/// The format of a statement with a close. Its batches are signed as in the first format.
pub(super) const CLOSED_FORMAT: u32 = 2;
/// The same with the close of a departure, which earlier releases would take for a forgery.
pub(super) const DEPARTURE_FORMAT: u32 = 3;

/// Serde writes the fields in this order.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum FrameLine {
    Statement { format: u32, month: String, keys: Vec<KeyText> },
    Signatures(SignedBatch),
    Close(SignedClose),
    End { records: u64, sha256: String },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyText {
    pub(super) site: String,
    pub(super) key: String,
}
