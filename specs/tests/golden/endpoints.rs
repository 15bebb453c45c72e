//! Exposed jobs.

use specs::id::{Epoch, JobId};
use specs::job::expose::ExposeSpec;
use specs::wire::endpoint::*;

use super::{Sample, sample};

pub(crate) const URL: &str = "https://chat--acme.apps.example";

pub(crate) fn expose() -> ExposeSpec {
    ExposeSpec { name: "chat".parse().unwrap(), ready: "/health".into(), is_personal: true }
}

pub(crate) fn all() -> Vec<Sample> {
    let job = JobId(7);
    let endpoint = expose().endpoint("acme.de".parse().unwrap(), "ada").unwrap();
    let replica = EndpointReplica {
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
    let view = EndpointView {
        endpoint: endpoint.clone(),
        url: URL.into(),
        running: 2,
        pending: 1,
        sites: vec!["berlin".parse().unwrap()],
        newest_job: job,
    };
    vec![
        sample(&expose()),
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
