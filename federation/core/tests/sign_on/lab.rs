//! A site with a provider, and the commands that its leader proposes for people.

use federation_core::{
    AddUser, Command, EndSession, KeyHolder, NewToken, Principal, RemoveAccount, RemoveUser, Reply,
    SetSso, SetVersion, SignIn, UpdateUser, User, VerifiedClaims, authenticate, plan_sign_in,
};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, CallId, KeyId, Revision};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    GroupMapping, OpenIdIdentity, SsoChange, SsoProvider, UserRights, UserRole, UserSet,
};

use crate::common::Site;

pub(super) const MINUTE: Millis = Millis(60_000);
pub(super) const SESSION_SPAN: Millis = Millis(12 * 3_600_000);
const ISSUER: &str = "https://idp.example";
const CLIENT: &str = "berlin";

#[derive(Clone)]
pub(super) struct Lab {
    pub site: Site,
    last_id: u128,
}

impl Lab {
    /// The group `staff` submits jobs to the account `acme`.
    pub(super) fn new() -> Self {
        Self::at(ClusterVersion::SIGN_ON)
    }

    pub(super) fn current() -> Self {
        Self::at(ClusterVersion::KEY_ROTATION)
    }

    fn at(version: ClusterVersion) -> Self {
        let mut lab = Self::without_sign_on(version);
        lab.set_provider(provider());
        lab.map("staff", UserRole::Submitter, &["acme"]);
        lab
    }

    pub(super) fn without_sign_on(version: ClusterVersion) -> Self {
        Self { site: Site::builder("berlin").version(version).build(), last_id: 0 }
    }

    pub(super) fn upgrade(&mut self) {
        while self.site.state.version < ClusterVersion::KEY_ROTATION {
            let version = self.site.state.version.next();
            self.site.apply(Command::SetVersion(SetVersion { version }));
        }
    }

    pub(super) fn change(&mut self, change: SsoChange) -> Reply {
        self.site.apply(Command::SetSso(SetSso { change, at: self.site.wall() }))
    }

    pub(super) fn set_provider(&mut self, provider: SsoProvider) {
        let change = SsoChange { provider: Some(provider), ..SsoChange::default() };
        assert_eq!(self.change(change), Reply::Done);
    }

    pub(super) fn map(&mut self, group: &str, role: UserRole, names: &[&str]) {
        assert_eq!(self.change(mapping(group, role, names)), Reply::Done);
    }

    pub(super) fn unmap(&mut self, group: &str) {
        let change = SsoChange { unmapped_group: Some(group.into()), ..SsoChange::default() };
        assert_eq!(self.change(change), Reply::Done);
    }

    /// The leader's command for the claims. It is not applied.
    pub(super) fn plan(&mut self, claims: &VerifiedClaims) -> Result<SignIn, Fault> {
        let at = self.site.wall();
        let user = plan_sign_in(&self.site.state, claims, at)?.user;
        let token = self.token(Timestamp(at.0 + SESSION_SPAN.0));
        Ok(SignIn { claims: claims.clone(), user, token, call: CallId(self.last_id), at })
    }

    pub(super) fn commit(&mut self, command: &SignIn) -> Reply {
        self.site.apply(Command::SignIn(command.clone()))
    }

    #[track_caller]
    pub(super) fn sign_in(&mut self, claims: &VerifiedClaims) -> SignIn {
        let command = self.plan(claims).unwrap();
        assert_eq!(self.commit(&command), Reply::Done);
        command
    }

    /// The fault of a command that `apply` refuses without any effect.
    #[track_caller]
    pub(super) fn refusal(&mut self, command: &SignIn) -> FaultCode {
        let before = self.site.state.clone();
        let code = refused(self.commit(command));
        assert_eq!(self.site.state.users, before.users);
        assert_eq!(self.site.state.keys, before.keys);
        assert_eq!(self.site.state.quotas, before.quotas);
        code
    }

    /// Presents the ID token of an earlier sign-in in another call.
    pub(super) fn replay(&mut self, first: &SignIn) -> FaultCode {
        self.last_id += 1;
        self.refusal(&SignIn { call: CallId(self.last_id), at: self.site.wall(), ..first.clone() })
    }

    pub(super) fn end(&mut self, session: &SignIn) -> Reply {
        self.site.apply(Command::EndSession(EndSession { key: session.token.key }))
    }

    pub(super) fn principal(&self, session: &SignIn) -> Result<Principal, FaultCode> {
        let principal = authenticate(&self.site.state, session.token.key, self.site.wall());
        principal.map_err(|fault| fault.code)
    }

    /// The role and the accounts of a session, as in `submitter acme bolt`.
    pub(super) fn rights(&self, session: &SignIn) -> String {
        let principal = self.principal(session).unwrap();
        let mut words = vec![principal.role.to_string()];
        words.extend(principal.accounts.iter().map(ToString::to_string));
        words.join(" ")
    }

    /// Adds a user as an admin does, and returns the key of its token.
    pub(super) fn add_user(&mut self, name: &str, role: UserRole, names: &[&str]) -> KeyId {
        let rights = UserRights {
            role,
            accounts: accounts(names),
            expires_at: None,
            accepts_unknown_keys: false,
        };
        let token = self.token(Timestamp(u64::MAX));
        let key = token.key;
        let user = name.parse().unwrap();
        let at = self.site.wall();
        let add = AddUser { user, rights, open_id: None, token, at, unix_name: None };
        assert_eq!(self.site.apply(Command::AddUser(add)), Reply::Done);
        key
    }

    pub(super) fn set_user(&mut self, change: UserSet) {
        assert_eq!(self.site.apply(Command::UpdateUser(UpdateUser { change })), Reply::Done);
    }

    /// Gives a user the identity of the claims.
    pub(super) fn link(&mut self, name: &str, claims: &VerifiedClaims) {
        self.set_user(UserSet { open_id: Some(claims.identity.clone()), ..unchanged(name) });
    }

    pub(super) fn remove_user(&mut self, name: &str) {
        let user = name.parse().unwrap();
        let remove = RemoveUser { user, cancel_jobs: false, call: None, at: self.site.wall() };
        assert_eq!(self.site.apply(Command::RemoveUser(remove)), Reply::Done);
    }

    pub(super) fn purge(&mut self, account: &str) -> Reply {
        let purge = RemoveAccount { account: account.parse().unwrap(), listed_in: Revision(0) };
        self.site.apply(Command::RemoveAccount(purge))
    }

    pub(super) fn user(&self, name: &str) -> &User {
        self.site.state.users.get(&name.parse().unwrap()).unwrap()
    }

    pub(super) fn key_count(&self, name: &str) -> usize {
        self.site.state.keys_of(&KeyHolder::User(name.parse().unwrap())).count()
    }

    pub(super) fn token(&mut self, expires_at: Timestamp) -> NewToken {
        self.last_id += 1;
        let key = KeyId(self.last_id);
        NewToken { key, public_key: Blob(vec![7]), expires_at, is_reusable: true, role: None }
    }
}

pub(super) fn provider() -> SsoProvider {
    SsoProvider {
        issuer: ISSUER.into(),
        client_id: CLIENT.into(),
        groups_claim: "groups".into(),
        trusts_names: false,
        ..SsoProvider::default()
    }
}

pub(super) fn mapping(group: &str, role: UserRole, names: &[&str]) -> SsoChange {
    let mapping = GroupMapping {
        group: group.into(),
        role,
        accounts: accounts(names),
        provider: String::new(),
        includes_subgroups: false,
    };
    SsoChange { mapping: Some(mapping), ..SsoChange::default() }
}

pub(super) fn person(subject: &str, name: &str, groups: &[&str]) -> VerifiedClaims {
    VerifiedClaims {
        identity: OpenIdIdentity { issuer: ISSUER.into(), subject: subject.into() },
        client_id: CLIENT.into(),
        name: name.into(),
        groups: groups.iter().map(ToString::to_string).collect(),
        ascii_name: String::new(),
        full_name: String::new(),
        email: String::new(),
    }
}

pub(super) fn ada_in(groups: &[&str]) -> VerifiedClaims {
    person("subject-of-ada", "ada", groups)
}

pub(super) fn ada() -> VerifiedClaims {
    ada_in(&["staff"])
}

pub(super) fn unchanged(name: &str) -> UserSet {
    UserSet::unchanged(name.parse().unwrap())
}

#[track_caller]
pub(super) fn refused(reply: Reply) -> FaultCode {
    let Reply::Refused(fault) = reply else { panic!("it is not refused: {reply:?}") };
    fault.code
}

pub(super) fn accounts(names: &[&str]) -> Vec<AccountId> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}
