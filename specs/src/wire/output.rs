//! The tail of a job's output, which is copied from its node to the job's home so that it outlives
//! the node.

use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{Epoch, JobId, NodeId, SiteId};
use crate::wire::agent::LogStream;

/// Most bytes of one stream of one task.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// Most bytes of all tasks of a job, stdout and stderr together: of a large gang each task keeps less.
pub const JOB_BYTES_MAX: usize = 256 << 20;
/// Most bytes of one message's pieces.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;

crate::message! {
    /// The end of one stream of one task.
    pub struct OutputPiece {
        /// Local rank of the task.
        1 => task: u32,
        2 => stream: LogStream,
        /// The offset of the piece in the stream.
        3 => offset: u64,
        4 => data: Blob,
    }

    /// The retained output of an attempt on one node, or a part of it.
    pub struct OutputTail {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => node: NodeId,
        4 => pieces: Vec<OutputPiece>,
    }

    /// The output that an agent sends to its site, for a job of any home.
    pub struct NodeOutput {
        1 => home: SiteId,
        2 => tail: OutputTail,
    }
}
