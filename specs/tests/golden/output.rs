//! Values of what is kept of a job's output, and of a proof.

use specs::codec::Blob;
use specs::gpu::BurnInTier;
use specs::id::{Epoch, JobId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::LogStream;
use specs::wire::client;
use specs::wire::output::{
    LogAnswer, LogRange, LogSegment, LogStatus, LogStatusQuery, NodeOutput, OutputPiece,
    OutputTail, StoredOutput, TailFetch, TailListQuery, TailNames, TailPage,
};

use super::files::{address, folder};
use super::{Sample, sample};

pub(crate) fn proof_view() -> client::ProofView {
    client::ProofView {
        tier: BurnInTier::T3,
        passed_at: Timestamp(1_790_000_000_456),
        valid_for: Millis(86_400_000),
        kernels: "0b0b".to_owned(),
        agent: "0.1.3".to_owned(),
        baseline: "h200-1".to_owned(),
    }
}

const RANGE: LogRange = LogRange { stream: 3, offset: 4_096, bytes: 512 };

pub(crate) fn segment() -> LogSegment {
    LogSegment { position: 8_192, ranges: vec![RANGE] }
}

pub(crate) fn all() -> Vec<Sample> {
    let data = Blob(b"saved\n".to_vec());
    let piece = OutputPiece { task: 1, stream: LogStream::Stderr, offset: 4_096, data };
    let tail = OutputTail {
        job: JobId(0x0197_0000_0000_7000_8000_0000_0000_0001),
        epoch: Epoch(2),
        node: "n01".parse().unwrap(),
        pieces: vec![piece.clone()],
        additions: vec![piece.clone()],
        tail_bytes: 8_192,
        is_last: true,
    };
    let stored = StoredOutput { folder: folder(4), start: 7, bytes: 512, stores: vec![address()] };
    vec![
        sample(&client::JobLogs {
            job: super::values::job(),
            epoch: Epoch(2),
            node_rank: 1,
            task: 6,
            stream: LogStream::Stdout,
            offset: 128,
            max_bytes: 8_192,
            wait: Millis(1_000),
            tail_lines: 20,
            reads_stores: true,
        }),
        sample(&RANGE),
        sample(&segment()),
        sample(&stored),
        sample(&TailListQuery { after: "a".into() }),
        sample(&TailNames { names: vec!["b".into()] }),
        sample(&TailFetch { name: "b".into(), first_stream: 2 }),
        sample(&TailPage { tail: tail.clone(), age: Millis(9), next_stream: Some(4) }),
        sample(&LogStatusQuery {
            home: "berlin".parse().unwrap(),
            job: tail.job,
            epoch: tail.epoch,
            node: tail.node.clone(),
        }),
        sample(&LogStatus {
            account: "ada".parse().unwrap(),
            rank: 1,
            last_ranges: vec![RANGE],
            lost: vec![segment()],
            awaits_copies: true,
            stores: vec![address()],
        }),
        sample(&LogAnswer {
            offset: 4_096,
            data: piece.data.clone(),
            end: true,
            stored: Some(stored),
            note: "node n01 is unreachable".into(),
        }),
        sample(&piece),
        sample(&tail),
        sample(&NodeOutput { home: "berlin".parse().unwrap(), tail: tail.clone() }),
    ]
}
