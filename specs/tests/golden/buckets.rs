//! Messages about endpoints, imports and exports.

use specs::id::{JobId, Revision};
use specs::unit::Timestamp;
use specs::wire::bucket::{
    BucketFailure, BucketKeys, BucketOrder, BucketOutcome, BucketProgress, BucketServer,
    BucketStatus, BucketTaskId, BucketTryId, ImportedFiles,
};
use specs::wire::client::{
    BucketEndpoint, BucketEndpoints, BucketKeyNames, BucketTaskState, BucketTaskView, EndpointAdd,
    EndpointRemove, ExportRequest, ImportStart,
};

use super::files::{folder, start_files};
use super::secrets::of_attempt;
use super::values::account;
use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let names = BucketKeyNames {
        access_key_id: "ID".parse().unwrap(),
        secret_access_key: "KEY".parse().unwrap(),
        session_token: Some("TOKEN".parse().unwrap()),
    };
    let endpoint = BucketEndpoint {
        name: "lake".parse().unwrap(),
        server: order().server,
        country: "DE".parse().unwrap(),
        buckets: vec!["acme-*".into()],
        keys: Some(names.clone()),
    };
    vec![
        sample(&try_id()),
        sample(&try_id().task),
        sample(&order()),
        sample(&order().server),
        sample(&order().keys.unwrap()),
        sample(&status()),
        sample(&status().progress),
        sample(&imported()),
        sample(&BucketFailure { message: "denied".into(), is_permanent: true }),
        sample(&names),
        sample(&endpoint),
        sample(&EndpointAdd { endpoint: endpoint.clone(), replaces: true }),
        sample(&EndpointRemove { name: endpoint.name.clone() }),
        sample(&BucketEndpoints { revision: Revision(9), endpoints: vec![endpoint] }),
        sample(&ImportStart {
            url: "s3://data/a".parse().unwrap(),
            account: account(),
            data_set: "acme/corpus".parse().unwrap(),
        }),
        sample(&ExportRequest { text: "train".into(), cancels: true, force: true }),
        sample(&task_view()),
    ]
}

pub(crate) fn try_id() -> BucketTryId {
    let task = BucketTaskId { admission: Revision(5), job: Some(JobId(7)), position: 1 };
    BucketTryId { task, started_in: Revision(8) }
}

pub(crate) fn order() -> BucketOrder {
    BucketOrder {
        is_incomplete: true,
        id: try_id(),
        account: account(),
        server: BucketServer {
            url: "https://s3.example".into(),
            region: "eu-1".into(),
            ca: "pem".into(),
            is_virtual_hosted: true,
        },
        keys: Some(BucketKeys {
            access_key_id: of_attempt(),
            secret_access_key: of_attempt(),
            session_token: Some(of_attempt()),
        }),
        bucket: "data".into(),
        key: "a/".into(),
        export: start_files().inputs.pop(),
    }
}

pub(crate) fn status() -> BucketStatus {
    let progress = BucketProgress { done_bytes: 3, total_bytes: 4, done_files: 1, total_files: 2 };
    BucketStatus { id: try_id(), progress, outcome: Some(BucketOutcome::Done(imported())) }
}

pub(crate) fn task_view() -> BucketTaskView {
    BucketTaskView {
        id: try_id().task,
        url: "s3://data/a/".into(),
        path: "out".into(),
        state: BucketTaskState::Running,
        progress: status().progress,
        failures: 2,
        note: "timeout".into(),
        retry_at: Some(Timestamp(9)),
        folders: imported().folders,
    }
}

fn imported() -> ImportedFiles {
    ImportedFiles { folders: vec![folder(1)], file_name: "a".into() }
}
