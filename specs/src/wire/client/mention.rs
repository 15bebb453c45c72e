//! The number of a job that another view names by its id.

use crate::id::JobId;

crate::message! {
    pub struct MentionedJob {
        1 => id: JobId,
        /// The number of the job or of its array.
        2 => number: u64,
        /// None outside an array.
        3 => array_index: Option<u32>,
    }
}
