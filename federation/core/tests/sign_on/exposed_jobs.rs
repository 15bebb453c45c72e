//! The replicas of an endpoint, and the users that may find and enter them.

use federation_core::{
    ArchiveJobs, CancelJob, Command, FolderCaller, Principal, RecordFeatures, State,
    endpoint_replicas, endpoint_views, explain_wait, locate_session,
};
use specs::id::{Epoch, Incarnation, JobId, SessionId};
use specs::job::expose::ExposeSpec;
use specs::job::{JobFeature, JobSpec};
use specs::version::ClusterVersion;
use specs::wire::client::{NotifyChannel, UserRole, UserSet};
use specs::wire::endpoint::{AbsenceKind, EndpointReplicas};
use specs::wire::session::{Session, SessionKind};

use super::lab::{Lab, accounts, unchanged};
use crate::common::job;

/// Ada's exposed job 1 is queued, because the only agent is too old.
fn queued() -> Lab {
    let mut lab = Lab::current();
    lab.site.raise_to(ClusterVersion::ENDPOINTS);
    lab.add_user("ada", UserRole::Submitter, &["acme"]);
    lab.add_user("web", UserRole::Gateway, &[]);
    lab.site.add_node("n1", "b200", 8);
    let expose = Some(Box::new(ExposeSpec::named("chat".parse().unwrap())));
    let mut spec = JobSpec { expose, ..job("acme", 1, 1) };
    spec.require_features();
    lab.site.submit(1, spec);
    lab.site.poll();
    lab
}

fn running() -> Lab {
    let mut lab = queued();
    lab.site.apply(Command::RecordFeatures(RecordFeatures {
        node: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        features: vec![JobFeature::Expose.number()],
    }));
    lab.site.poll();
    assert_eq!(lookup(&lab, &gateway()).absences[0].kind, AbsenceKind::Starting);
    lab.site.start(1);
    lab
}

fn user(name: &str, role: UserRole, names: &[&str]) -> Principal {
    let admin = Principal::administrator(name.parse().unwrap());
    Principal { role, accounts: accounts(names), sees_all_accounts: false, ..admin }
}

fn gateway() -> Principal {
    user("web", UserRole::Gateway, &[])
}

fn lookup(lab: &Lab, principal: &Principal) -> EndpointReplicas {
    endpoint_replicas(&lab.site.state, principal, &"chat--acme".parse().unwrap())
}

fn enters(lab: &Lab, principal: Principal, tenant: &str) -> bool {
    let session = Session {
        id: SessionId(1),
        kind: SessionKind::Serve,
        user: principal.user.clone(),
        job: JobId(1),
        epoch: Epoch(1),
        task: 0,
        tenant: tenant.parse().ok(),
    };
    locate_session(&lab.site.state, &FolderCaller::User(principal), &session).is_ok()
}

#[test]
fn a_queued_replica_has_a_reason() {
    let mut lab = queued();
    let mut absence = lookup(&lab, &gateway()).absences.remove(0);
    let now = lab.site.instant();
    explain_wait(&lab.site.state, &mut lab.site.leader, now, &mut absence);
    assert!(absence.message.contains("no node supports `spec.expose`"), "{}", absence.message);
}

#[test]
fn a_stopping_replica_can_drain_and_an_archived_one_is_forgotten() {
    let mut lab = running();
    assert!(!lookup(&lab, &gateway()).replicas[0].is_stopping);
    lab.site.apply(Command::CancelJob(CancelJob { job: JobId(1), at: lab.site.wall() }));
    assert!(lookup(&lab, &gateway()).replicas[0].is_stopping);
    assert!(enters(&lab, gateway(), "acme"));
    lab.site.finish(1);
    assert_eq!(lookup(&lab, &gateway()).absences[0].kind, AbsenceKind::Ended);
    let requests = vec!["request-1".parse().unwrap()];
    lab.site.apply(Command::ArchiveJobs(ArchiveJobs { jobs: vec![JobId(1)], requests }));
    assert_eq!(lookup(&lab, &gateway()), EndpointReplicas::default());
    assert_eq!(State::decode(&lab.site.state.encode()).unwrap(), lab.site.state);
}

#[test]
fn other_users_neither_find_nor_enter_a_replica() {
    let mut lab = running();
    assert!(enters(&lab, user("ada", UserRole::Submitter, &["acme"]), "acme"));
    lab.set_user(UserSet { sends: Some(NotifyChannel::Mail), ..unchanged("web") });
    let stranger = user("eve", UserRole::Submitter, &["other"]);
    let colleague = user("bob", UserRole::Submitter, &["acme"]);
    assert_eq!(endpoint_views(&lab.site.state, &stranger, None), []);
    assert_eq!(endpoint_views(&lab.site.state, &colleague, None)[0].running, 1);
    for other in [stranger, colleague, user("ada", UserRole::Viewer, &["acme"]), gateway()] {
        assert_eq!(lookup(&lab, &other), EndpointReplicas::default());
        assert!(!enters(&lab, other, "acme"));
    }
}

#[test]
fn a_session_cannot_use_the_streams_of_another_tenant() {
    let lab = running();
    assert!(!enters(&lab, gateway(), "other"));
    assert!(!enters(&lab, gateway(), ""));
}

#[test]
fn a_later_user_of_the_same_name_inherits_no_replica() {
    let mut lab = running();
    assert_eq!(lookup(&lab, &gateway()).replicas[0].submitter, "ada".parse().ok());
    lab.remove_user("ada");
    lab.add_user("ada", UserRole::Submitter, &["acme"]);
    assert_eq!(lookup(&lab, &gateway()).replicas[0].submitter, None);
}
