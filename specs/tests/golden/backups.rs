//! The records in backups, and recovered results.

use specs::codec::Blob;
use specs::id::{Epoch, JobId, Revision};
use specs::job::files::{Digest, Folder, FolderId};
use specs::unit::Timestamp;
use specs::wire::client::{
    BackupRecords, NumberedRecord, RecordLog, RecordPage, RecordRange, RecoveredQuery,
    RecoveredRemove, RecoveredResult, RecoveredResults,
};
use specs::wire::parts::NodeFolder;

use super::{Sample, sample};

pub(crate) const RANGE: RecordRange = RecordRange { log: RecordLog::Audit, first: 3, last: 4 };

pub(crate) fn all() -> Vec<Sample> {
    let record = NumberedRecord { number: 3, bytes: Blob(vec![9]) };
    let job = JobId(7);
    let id = FolderId {
        home: "berlin".parse().unwrap(),
        account: "acme".parse().unwrap(),
        job: Some(job),
        digest: Digest([1; 32]),
    };
    let folder = Folder { id: id.clone(), bytes: 2, files: 1 };
    let result = RecoveredResult {
        job,
        epoch: Epoch(2),
        account: id.account.clone(),
        parts: vec![NodeFolder { node: "n1".parse().ok(), folder }],
        keep_until: Timestamp(5),
    };
    vec![
        sample(&RANGE),
        sample(&BackupRecords { backup: 77, range: RANGE }),
        sample(&record),
        sample(&RecordPage { records: vec![record] }),
        sample(&RecoveredQuery { job: Some(job), cursor: Some(id.clone()) }),
        sample(&result),
        sample(&RecoveredResults {
            revision: Revision(8),
            results: vec![result],
            stores: vec![super::files::address()],
            cursor: Some(id),
        }),
        sample(&RecoveredRemove { job }),
    ]
}
