//! Jobs requeue and cancel themselves, often just before they end. A call may arrive again, also
//! during a later attempt.

use federation_core::{AddUser, AttemptKey, Audited, CancelJob, Command, NewToken, RequeueJob};
use specs::codec::Blob;
use specs::id::{Epoch, JobId, KeyId, LeaseId, UserId};
use specs::random::Rng;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{Actor, UserRights, UserRole};
use specs::wire::method::Method;

use crate::world::client::Operation;
use crate::world::setup::raise_to;
use crate::world::{Event, NodeRef, World};

impl World {
    /// Affects half of the runs. Sites without repairs stay as hosts of an earlier version.
    pub(crate) fn enable_job_calls(&mut self, seed: u64) {
        if Rng::of(seed, "job calls").chance(500) {
            return;
        }
        for site in 0..self.sites.len() {
            if self.sites[site].log.latest().version >= ClusterVersion::REPAIRS {
                raise_to(self, site, ClusterVersion::SLURM_COMMANDS);
                self.add_submitter(site);
            }
        }
    }

    fn add_submitter(&mut self, site: usize) {
        let rights = UserRights {
            role: UserRole::Operator,
            accounts: Vec::new(),
            expires_at: None,
            accepts_unknown_keys: false,
        };
        let token = NewToken {
            key: KeyId(u128::MAX),
            public_key: Blob::default(),
            expires_at: Timestamp(u64::MAX),
            is_reusable: true,
            role: None,
        };
        let user = AddUser {
            user: submitter(),
            rights,
            open_id: None,
            token,
            at: Timestamp::ZERO,
            unix_name: None,
        };
        self.append_directly(site, Command::AddUser(user));
    }

    /// Draws the call of a process that has just started.
    pub(crate) fn plan_job_call(&mut self, at: NodeRef, lease: LeaseId) {
        let Some(process) = self.node(at).processes.get(&lease) else { return };
        let known = process.known.clone();
        let remaining = process.next_at.since(self.now).0;
        let Some(site) = self.site_index(&known.home) else { return };
        let rng = &mut self.rng_restarts;
        if !self.sites[site].log.latest().users.contains(&submitter()) || !rng.chance(300) {
            return;
        }
        let operation =
            Operation::JobCall { job: known.job, epoch: known.epoch, cancels: rng.chance(250) };
        let first = remaining.saturating_sub(rng.skewed(1, 4_000)).min(self.knobs.heal_at.0);
        for delay in [first, first + rng.skewed(1, 20_000)] {
            self.schedule_in(delay, Event::Operate { site, operation });
        }
    }

    pub(crate) fn call_from_job(&mut self, site: usize, job: JobId, epoch: Epoch, cancels: bool) {
        let Some(record) = self.sites[site].log.latest().jobs.get(&job) else { return };
        let at = record.submitted_at;
        // A script names its job by number, so a late call would mean the current attempt.
        let requeue = RequeueJob { job, epoch: record.epoch };
        let command = if cancels {
            Command::CancelJob(CancelJob { job, at })
        } else {
            Command::RequeueJob(requeue)
        };
        let envelope = Audited {
            actor: Actor::default(),
            gateway: None,
            method: if cancels { Method::JobCancel } else { Method::JobRestart },
            at,
            commands: vec![command],
            objects: Vec::new(),
            attempt: Some(AttemptKey { job, epoch }),
        };
        self.propose_at_leader(site, Command::Audited(envelope));
    }
}

fn submitter() -> UserId {
    UserId::new("tenant").expect("the name is valid")
}
