//! The requests of users. The leader authorises a request when it arrives, and its envelope enters
//! the log some time later. A removal or a lowered role may overtake it.

use federation_core::{
    AddUser, AddUserToken, AdmitJobs, Audited, CancelJobs, Command, CountedRefusal, FIRST_ADMIN,
    KeyHolder, NewToken, PackedSpec, RecordKey, RecordRefusals, RedeemLogin, RefusedRequest,
    RemoveAccount, RemoveNode, RemoveUser, RevokeNode, RevokeUserKey, UpdateUser, authenticate,
};
use specs::codec::Blob;
use specs::id::{AccountId, CallId, JobId, KeyId, UserId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::{
    AccountList, Actor, KeyKind, OpenIdIdentity, UserRights, UserRole, UserSet,
};
use specs::wire::method::Method;

use super::site::NODE_NAMES;
use super::world::proposal::{Origin, Proposal};
use super::world::rights::{ACCOUNTS, Rights, RoleSetting};
use super::world::transit::Payload;
use super::world::{AccessWorld, MAIN, PEER};
use crate::world::names::name;

/// Few names, so that they are used again.
const USER_NAMES: [&str; 3] = ["ada", "bob", "eva"];
pub(super) const ROLES: [UserRole; 5] =
    [UserRole::Viewer, UserRole::Submitter, UserRole::Operator, UserRole::Admin, UserRole::Gateway];
/// The chances of a request in a tick, in thousandths, at the main site and at the peer.
const REQUESTS: u64 = 600;
const PEER_SUBMISSIONS: u64 = 15;
/// The longest time between the authorisation of a request and its commit.
pub(super) const ENVELOPE_DELAY_MAX: Millis = Millis(4_000);
/// Most machines that are enrolled in one run.
const AGENTS_MAX: usize = 8;

/// A request before it is authorised.
pub(super) struct UserRequest {
    pub(super) method: Method,
    pub(super) needs: Rights,
    pub(super) commands: Vec<Command>,
}

impl AccessWorld {
    /// Creates an administrator as `restore` and `context add --dir` do.
    pub(super) fn create_admin(&mut self) {
        let key = self.next_key();
        self.admin_key = key;
        let site_key = self.site_key();
        self.rotation.directory_keys.insert(key, site_key);
        self.user_keys.push(key);
        let holder = KeyHolder::User(name(FIRST_ADMIN));
        let record = RecordKey { holder, key, kind: KeyKind::Directory, at: self.wall };
        self.commit_now(MAIN, vec![Command::RecordKey(record)]);
    }

    pub(super) fn run_users(&mut self) {
        if self.rng.chance(PEER_SUBMISSIONS) {
            let admit = self.admission(None);
            self.commit_now(PEER, vec![Command::AdmitJobs(admit)]);
        }
        if !self.rng.chance(REQUESTS) {
            return;
        }
        let request = match self.rng.below(100) {
            0..20 => return self.log_in(),
            20..29 => Some(self.submit()),
            29..36 => self.cancel(),
            36..48 => Some(self.add_user()),
            48..64 => Some(self.add_token()),
            64..82 => Some(self.update_user()),
            82..85 => Some(self.purge_account()),
            85..88 => Some(self.remove_user()),
            88..92 => self.revoke_key(),
            92..94 => Some(self.remove_node()),
            _ => self.enrol_node(),
        };
        if let Some(request) = request {
            self.authorize(request);
        }
    }

    pub(super) fn authorize(&mut self, request: UserRequest) {
        let key = self.draw_caller(request.needs);
        self.authorize_key(key, request);
    }

    /// Checks the method as the leader does. The check of accounts is left to `apply`.
    pub(super) fn authorize_key(&mut self, key: KeyId, request: UserRequest) {
        let UserRequest { method, needs, commands } = request;
        let actor = Actor { key: Some(key), ..Actor::default() };
        let principal = authenticate(&self.sites[MAIN].state, key, self.wall);
        let Err(fault) = principal.and_then(|principal| principal.authorize(method)) else {
            return self.send_envelope(actor, method, commands, Origin::User(needs));
        };
        let request = RefusedRequest {
            actor,
            gateway: None,
            method,
            object: String::new(),
            code: fault.code,
            claims: String::new(),
        };
        let refusals = vec![CountedRefusal { request, at: self.wall, count: 1 }];
        self.commit_now(MAIN, vec![Command::RecordRefusals(RecordRefusals { refusals })]);
    }

    pub(super) fn send_envelope(
        &mut self,
        actor: Actor,
        method: Method,
        commands: Vec<Command>,
        origin: Origin,
    ) {
        let at = self.wall;
        let envelope = Audited {
            actor,
            gateway: None,
            method,
            at,
            commands,
            objects: Vec::new(),
            attempt: None,
        };
        let proposal = Proposal { site: MAIN, commands: vec![Command::Audited(envelope)], origin };
        self.schedule(ENVELOPE_DELAY_MAX, Payload::Proposal(proposal));
    }

    /// Mostly a key that has the right, and otherwise any key that ever existed.
    pub(super) fn draw_caller(&mut self, needs: Rights) -> KeyId {
        if self.rng.chance(250) {
            return self.user_keys[self.rng.index(self.user_keys.len())];
        }
        let keys = self.user_keys.iter().copied();
        let able: Vec<KeyId> = keys.filter(|key| self.model.rights(*key).includes(needs)).collect();
        able.get(self.rng.index(able.len())).copied().unwrap_or(self.admin_key)
    }

    /// Uses one of the newest login tokens, which may be used or revoked already.
    fn log_in(&mut self) {
        let age = self.rng.index(6);
        let Some(&token) = self.login_tokens.iter().rev().nth(age) else { return };
        let key = self.next_key();
        self.user_keys.push(key);
        let commands = vec![Command::RedeemLogin(RedeemLogin { token, key, at: self.wall })];
        self.send_envelope(Actor::default(), Method::UserLogin, commands, Origin::Internal);
    }

    fn admission(&mut self, account: Option<AccountId>) -> AdmitJobs {
        let id = self.next_id();
        let gpus_per_node = GpuCount(self.rng.small(1, 2));
        let spec = JobSpec { gpus_per_node, retries: 50, account, ..JobSpec::named(&name("job")) };
        AdmitJobs {
            request: name(&format!("request-{id}")),
            jobs: vec![JobId(id.into())],
            spec: PackedSpec::from(&spec),
            submitter: self.draw_user().to_string(),
            at: self.wall,
        }
    }

    fn submit(&mut self) -> UserRequest {
        let account = self.rng.index(ACCOUNTS.len());
        let admit = self.admission(Some(name(ACCOUNTS[account])));
        self.job_accounts.extend(admit.jobs.iter().map(|job| (*job, account)));
        let commands = vec![Command::AdmitJobs(admit)];
        UserRequest { method: Method::JobSubmit, needs: Rights::manage(account), commands }
    }

    fn cancel(&mut self) -> Option<UserRequest> {
        let (&job, &account) = self.job_accounts.iter().rev().nth(self.rng.index(8))?;
        let commands = vec![Command::CancelJobs(CancelJobs { jobs: vec![job], at: self.wall })];
        Some(UserRequest { method: Method::JobCancel, needs: Rights::manage(account), commands })
    }

    fn add_user(&mut self) -> UserRequest {
        let RoleSetting { role, accounts } = self.draw_setting();
        let add = AddUser {
            user: self.draw_user(),
            rights: UserRights { role, accounts, expires_at: None, accepts_unknown_keys: false },
            open_id: None,
            token: self.new_token(),
            at: self.wall,
            unix_name: None,
        };
        self.login_tokens.push(add.token.key);
        administer(Method::UserAdd, Command::AddUser(add))
    }

    fn add_token(&mut self) -> UserRequest {
        let mut token = self.new_token();
        if self.rng.chance(600) {
            token.is_reusable = true;
            token.role = ROLES.get(self.rng.index(ROLES.len() + 1)).copied();
            self.user_keys.push(token.key);
        } else {
            self.login_tokens.push(token.key);
        }
        let add = AddUserToken { user: self.draw_user(), token, at: self.wall };
        administer(Method::UserToken, Command::AddUserToken(add))
    }

    /// Sets all rights of a user, or only its OpenID identity.
    fn update_user(&mut self) -> UserRequest {
        let mut change = UserSet::unchanged(self.draw_user());
        if self.rng.chance(250) {
            change.open_id = Some(OpenIdIdentity { issuer: "idp".into(), subject: "id".into() });
        } else {
            let RoleSetting { role, accounts } = self.draw_setting();
            change.role = Some(role);
            change.accounts = Some(AccountList { accounts });
            change.expires_at = Some(Timestamp(0));
        }
        administer(Method::UserSet, Command::UpdateUser(UpdateUser { change }))
    }

    fn remove_user(&mut self) -> UserRequest {
        let remove = RemoveUser {
            user: self.draw_user(),
            cancel_jobs: self.rng.chance(500),
            call: Some(CallId(self.next_id().into())),
            at: self.wall,
        };
        administer(Method::UserRemove, Command::RemoveUser(remove))
    }

    fn purge_account(&mut self) -> UserRequest {
        let account = name(ACCOUNTS[self.rng.index(ACCOUNTS.len())]);
        let purge = RemoveAccount { account, listed_in: self.sites[MAIN].state.revision };
        let commands = vec![Command::RemoveAccount(purge)];
        UserRequest { method: Method::AccountRemove, needs: Rights::OPERATE, commands }
    }

    fn revoke_key(&mut self) -> Option<UserRequest> {
        let user = self.draw_user();
        let keys = self.sites[MAIN].state.keys_of(&KeyHolder::User(user.clone()));
        let keys: Vec<KeyId> = keys.map(|(key, _)| key).collect();
        let key = *keys.get(self.rng.index(keys.len()))?;
        let revoke = RevokeUserKey { user, key, call: Some(CallId(self.next_id().into())) };
        Some(administer(Method::UserRemove, Command::RevokeUserKey(revoke)))
    }

    /// Removes a node whose agent continues to report, mostly with `--force`.
    fn remove_node(&mut self) -> UserRequest {
        let node = name(NODE_NAMES[self.rng.index(NODE_NAMES.len())]);
        let command = if self.rng.chance(750) {
            Command::RevokeNode(RevokeNode { node, at: self.wall })
        } else {
            Command::RemoveNode(RemoveNode { node, suspicion: None, at: self.wall })
        };
        UserRequest { method: Method::NodeRemove, needs: Rights::OPERATE, commands: vec![command] }
    }

    /// Enrols another machine under the name of a removed node.
    fn enrol_node(&mut self) -> Option<UserRequest> {
        let node = name(NODE_NAMES[self.rng.index(NODE_NAMES.len())]);
        if self.sites[MAIN].state.nodes.contains(&node) || self.agents.len() >= AGENTS_MAX {
            return None;
        }
        let commands = self.enrolment(node);
        Some(UserRequest { method: Method::NodeEnroll, needs: Rights::OPERATE, commands })
    }

    pub(super) fn new_token(&mut self) -> NewToken {
        NewToken {
            key: self.next_key(),
            public_key: Blob::default(),
            expires_at: Timestamp(u64::MAX),
            is_reusable: false,
            role: None,
        }
    }

    pub(super) fn draw_user(&mut self) -> UserId {
        name(USER_NAMES[self.rng.index(USER_NAMES.len())])
    }

    pub(super) fn draw_setting(&mut self) -> RoleSetting {
        let role = ROLES[self.rng.index(ROLES.len())];
        let accounts = ACCOUNTS.into_iter().filter(|_| self.rng.chance(350));
        let accounts = accounts.filter(|_| role != UserRole::Gateway).map(name).collect();
        RoleSetting { role, accounts }
    }
}

pub(super) fn administer(method: Method, command: Command) -> UserRequest {
    UserRequest { method, needs: Rights::ADMINISTER, commands: vec![command] }
}
