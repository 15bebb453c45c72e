//! A running job requeues itself, and acts for its submitter.

use federation_core::{
    AddUser, AttemptKey, Audited, CancelJob, Command, NewToken, Reply, RequeueJob, calling_lease,
    inherit_from_parent, principal_of_attempt,
};
use specs::codec::Blob;
use specs::id::{CallId, Epoch, JobId, KeyId};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::{Actor, UserRights, UserRole};
use specs::wire::job_call::{AttemptCall, JobCall};
use specs::wire::method::Method;

use crate::common::{Site, gang};
use crate::queue::displacement::record;
use crate::queue::restarts::{cancel, end_ranks, stopped};

const CALLER: AttemptKey = AttemptKey { job: JobId(1), epoch: Epoch(1) };
const REQUEUE: Command = Command::RequeueJob(RequeueJob { job: JobId(1), epoch: Epoch(1) });
const EXPIRY: Timestamp = Timestamp(u64::MAX / 2);

/// Job 1 of the admin `ada` fills the site's only node.
fn site() -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::SLURM_COMMANDS).build();
    site.add_node("n0", "b200", 8);
    let rights = UserRights {
        role: UserRole::Admin,
        accounts: Vec::new(),
        expires_at: Some(EXPIRY),
        accepts_unknown_keys: false,
    };
    let token = NewToken {
        key: KeyId(1),
        public_key: Blob(vec![7]),
        expires_at: EXPIRY,
        is_reusable: true,
        role: None,
    };
    let user = "ada".parse().unwrap();
    let at = site.wall();
    site.apply(Command::AddUser(AddUser {
        user,
        rights,
        open_id: None,
        token,
        at,
        unix_name: None,
    }));
    site.submit(1, JobSpec { retries: 1, ..gang(1, 8) });
    site.poll();
    site.start(1);
    site
}

/// True if the command of the job's first attempt is applied.
fn call(site: &mut Site, command: Command) -> bool {
    let reply = site.apply(Command::Audited(Audited {
        actor: Actor::default(),
        gateway: None,
        method: Method::JobCancel,
        at: site.wall(),
        commands: vec![command],
        objects: Vec::new(),
        attempt: Some(CALLER),
    }));
    matches!(reply, Reply::Each(each) if each[0].reply == Reply::Done)
}

fn own_cancel() -> Command {
    Command::CancelJob(CancelJob { job: JobId(1), at: Timestamp(1) })
}

#[test]
fn a_requeue_overrides_every_end_and_claims_no_gpus() {
    let limit = Outcome::of(Ending::Stopped, "").by(Cause::TimeLimit);
    for end in [Outcome::exited(0, 0), Outcome::exited(255, 0), limit, stopped()] {
        let mut site = site();
        assert!(call(&mut site, REQUEUE));
        end_ranks(&mut site, &[end]);
        assert!(record(&site, 1).is_queued() && site.state.repairs.is_empty());
        assert_eq!(record(&site, 1).losses, 0);
        assert!(!call(&mut site, own_cancel()), "the attempt has ended");
    }
}

#[test]
fn a_cancelled_job_neither_requeues_itself_nor_succeeds() {
    let mut own = site();
    assert!(call(&mut own, own_cancel()));
    assert!(!call(&mut own, REQUEUE));
    let mut requeued = site();
    assert!(call(&mut requeued, REQUEUE));
    cancel(&mut requeued);
    for mut site in [own, requeued] {
        end_ranks(&mut site, &[Outcome::exited(0, 0)]);
        assert!(record(&site, 1).has_ended() && !record(&site, 1).has_succeeded());
    }
}

#[test]
fn the_job_of_an_admin_is_a_submitter_until_the_admin_expires() {
    let site = site();
    let principal = principal_of_attempt(&site.state, &CALLER, site.wall()).unwrap();
    assert_eq!(principal.role, UserRole::Submitter);
    assert!(!principal.sees_account(&"other".parse().unwrap()));
    assert!(principal_of_attempt(&site.state, &CALLER, EXPIRY).is_err());
}

#[test]
fn a_node_speaks_only_for_the_attempts_that_it_runs() {
    let site = site();
    let lease = site.state.leases.values().next().unwrap().id;
    let call = JobCall { method: Method::JobSubmit, body: Blob::default(), id: CallId(1) };
    let own = AttemptCall { job: JobId(1), epoch: Epoch(1), lease, call };
    let node = "n0".parse().unwrap();
    assert!(calling_lease(&site.state, &node, &own).is_ok());
    assert!(calling_lease(&site.state, &"n1".parse().unwrap(), &own).is_err());
    assert!(calling_lease(&site.state, &node, &AttemptCall { job: JobId(2), ..own }).is_err());
}

#[test]
fn a_successor_cannot_leave_the_account_and_the_residency_of_its_parent() {
    let mut site = site();
    let mut parent = gang(1, 8);
    parent.placement.residency = vec!["DE".parse().unwrap()];
    site.submit(2, parent.clone());
    let job = site.state.jobs.get(&JobId(2)).unwrap();
    let mut successor =
        JobSpec { script: Some(Box::default()), account: "other".parse().ok(), ..gang(1, 8) };
    inherit_from_parent(&site.state, job, &mut successor).unwrap();
    assert_eq!(successor.account, parent.account);
    assert_eq!(successor.placement, parent.placement);
    successor.placement.residency = vec!["US".parse().unwrap()];
    assert!(inherit_from_parent(&site.state, job, &mut successor).is_err());
}
