//! Exposed jobs.

use specs::id::{Epoch, JobId};
use specs::job::expose::ExposeSpec;
use specs::wire::client::{StorageItem, StorageItems, StorageQuery};
use specs::wire::endpoint::*;

use super::{Sample, sample};

pub(crate) const URL: &str = "https://chat--acme.apps.example";

pub(crate) fn expose() -> ExposeSpec {
    ExposeSpec {
        name: "chat".parse().unwrap(),
        ready: "/health".into(),
        is_personal: true,
        wants_local_host: true,
        has_own_login: true,
    }
}

pub(crate) fn all() -> Vec<Sample> {
    let job = JobId(7);
    let endpoint = expose().endpoint("acme.de".parse().unwrap(), "ada").unwrap();
    let replica = EndpointReplica {
        wants_local_host: true,
        has_own_login: true,
        job,
        epoch: Epoch(2),
        submitter: endpoint.user.clone(),
        ready: "/health".into(),
        is_stopping: true,
    };
    let absence = ReplicaAbsence {
        job,
        submitter: endpoint.user.clone(),
        kind: AbsenceKind::Queued,
        message: "is held".into(),
    };
    let audience = Audience { has_account: true, users: vec!["ben".parse().unwrap()] };
    let share = ShareView { submitter: "ada".parse().unwrap(), audience: audience.clone() };
    let account = endpoint.account.clone();
    let stored = StorageItem {
        account: account.clone(),
        job: Some(job),
        data_set: "acme/corpus".parse().ok(),
        name: "train".into(),
        bytes: 9,
        is_active: true,
        is_notebook: true,
    };
    let view = EndpointView {
        share: Some(share.clone()),
        has_own_job: true,
        endpoint: endpoint.clone(),
        url: URL.into(),
        running: 2,
        pending: 1,
        sites: vec!["berlin".parse().unwrap()],
        newest_job: job,
    };
    vec![
        sample(&expose()),
        sample(&audience),
        sample(&share),
        sample(&ShareRequest { endpoint: expose().name, account: Some(account.clone()), audience }),
        sample(&StorageQuery { account: Some(account) }),
        sample(&stored),
        sample(&StorageItems { items: vec![stored], further_bytes: 3 }),
        sample(&endpoint),
        sample(&EndpointQuery { label: endpoint.label() }),
        sample(&replica),
        sample(&absence),
        sample(&EndpointReplicas {
            endpoint: Some(endpoint),
            replicas: vec![replica],
            absences: vec![absence],
        }),
        sample(&AppsAddress { is_https: true, authority: "apps.example".into() }),
        sample(&view),
        sample(&EndpointViews { endpoints: vec![view] }),
    ]
}
