//! Single sign-on: admins change its settings, and people sign in through a gateway and sign out.
//! The leader plans a sign-in when it arrives, and any other request may overtake its envelope.

use federation_core::{
    AddUser, Audited, Command, EndSession, ID_TOKEN_AGE_MAX, LimitToGroups, NewToken, RemoveUser,
    SetSso, SignIn, VerifiedClaims, authenticate, plan_sign_in, users_of,
};
use specs::id::{CallId, KeyId};
use specs::wire::client::{Actor, OpenIdIdentity, UserRights, UserRole};
use specs::wire::method::Method;

use super::providers::GROUPS;
use super::users::{ENVELOPE_DELAY_MAX, administer};
use super::world::proposal::{Origin, Proposal};
use super::world::rights::Rights;
use super::world::transit::Payload;
use super::world::{AccessWorld, MAIN};
use crate::world::names::name;

const GATEWAY: &str = "web";
/// Admins give users the identity of the first subject.
const SUBJECTS: [&str; 4] = ["id", "p1", "p2", "p3"];
/// The names that people choose at the provider. Admins add and remove users of the first three.
const CHOSEN_NAMES: [&str; 4] = ["ada", "bob", "eva", "admin"];
/// The chance of a request in a tick, in thousandths. With two providers, each tick has one.
const REQUESTS: u64 = 500;
/// The share of sign-ins, in thousandths, that enter the log twice.
const REPEATED: u64 = 150;

impl AccessWorld {
    pub(super) fn run_sign_on(&mut self) {
        if !self.sign_on.is_enabled || !(self.has_rotations || self.sign_on.rng.chance(REQUESTS)) {
            return;
        }
        match self.sign_on.rng.below(100) {
            0..50 => self.sign_in(),
            50..62 => self.replay_sign_in(),
            62..72 => self.sign_out(),
            72..92 => self.change_sign_on(),
            92..99 => self.add_gateway(),
            _ => self.remove_gateway(),
        }
    }

    fn change_sign_on(&mut self) {
        let set = SetSso { change: self.draw_sign_on_change(), at: self.wall };
        self.authorize(administer(Method::SsoSet, Command::SetSso(set)));
    }

    fn add_gateway(&mut self) {
        let rights = UserRights {
            role: UserRole::Gateway,
            accounts: Vec::new(),
            expires_at: None,
            accepts_unknown_keys: false,
        };
        let add = AddUser {
            user: name(GATEWAY),
            rights,
            open_id: None,
            token: NewToken { is_reusable: true, ..self.new_token() },
            at: self.wall,
            unix_name: None,
        };
        self.user_keys.push(add.token.key);
        self.authorize(administer(Method::UserAdd, Command::AddUser(add)));
    }

    fn remove_gateway(&mut self) {
        let call = Some(CallId(self.next_id().into()));
        let remove = RemoveUser { user: name(GATEWAY), cancel_jobs: false, call, at: self.wall };
        self.authorize(administer(Method::UserRemove, Command::RemoveUser(remove)));
    }

    fn sign_in(&mut self) {
        let Some(provider) = self.choose_provider() else { return };
        let rng = &mut self.sign_on.rng;
        let subject = rng.pick(&SUBJECTS).into();
        let claims = VerifiedClaims {
            identity: OpenIdIdentity { issuer: provider.issuer, subject },
            client_id: provider.client_id,
            name: rng.pick(&CHOSEN_NAMES).into(),
            groups: GROUPS.into_iter().filter(|_| rng.one_in(2)).map(String::from).collect(),
            ascii_name: String::new(),
            full_name: String::new(),
            email: String::new(),
        };
        let token = NewToken { is_reusable: true, ..self.new_token() };
        let Some(command) = self.send_sign_in(claims, token) else { return };
        self.user_keys.push(command.token.key);
        self.sign_on.sent.push(command);
    }

    /// Presents an ID token again, in another call.
    fn replay_sign_in(&mut self) {
        let Some(first) = self.draw_sign_in() else { return };
        if self.wall.since(first.at) <= ID_TOKEN_AGE_MAX {
            self.send_sign_in(first.claims, first.token);
        }
    }

    /// Checks the request as the leader does. Returns its command, unless the leader refuses it.
    fn send_sign_in(&mut self, claims: VerifiedClaims, token: NewToken) -> Option<SignIn> {
        let at = self.wall;
        let gateway = self.draw_caller(Rights::of_role(UserRole::Gateway));
        let state = &self.sites[MAIN].state;
        authenticate(state, gateway, at).ok()?.authorize(Method::SsoSignIn).ok()?;
        let Ok(plan) = plan_sign_in(state, &claims, at) else {
            let user = users_of(state, &claims.identity).next().map(|(name, _)| name.clone());
            let limit = LimitToGroups { claims, user: user.filter(|_| self.has_rotations)? };
            self.pass_on(gateway, None, Command::LimitToGroups(limit));
            return None;
        };
        let call = CallId(self.next_id().into());
        let command = SignIn { claims, user: plan.user, token, call, at };
        self.pass_on(gateway, Some(command.token.key), Command::SignIn(command.clone()));
        Some(command)
    }

    /// A refused person has no session.
    fn pass_on(&mut self, gateway: KeyId, session: Option<KeyId>, command: Command) {
        let envelope = Audited {
            actor: session.map(actor).unwrap_or_default(),
            gateway: Some(actor(gateway)),
            method: if session.is_some() { Method::SsoSignIn } else { Method::SsoSignOut },
            at: self.wall,
            commands: vec![command],
            objects: Vec::new(),
            attempt: None,
        };
        let commands = vec![Command::Audited(envelope)];
        let proposal = Proposal { site: MAIN, commands, origin: Origin::Internal };
        if self.sign_on.rng.chance(REPEATED) {
            self.schedule(ENVELOPE_DELAY_MAX, Payload::Proposal(proposal.clone()));
        }
        self.schedule(ENVELOPE_DELAY_MAX, Payload::Proposal(proposal));
    }

    fn sign_out(&mut self) {
        let Some(sign_in) = self.draw_sign_in() else { return };
        let key = sign_in.token.key;
        if authenticate(&self.sites[MAIN].state, key, self.wall).is_ok() {
            let commands = vec![Command::EndSession(EndSession { key })];
            self.send_envelope(actor(key), Method::SsoSignOut, commands, Origin::Internal);
        }
    }

    /// One of the newest sign-ins, which may be on its way, refused or ended.
    fn draw_sign_in(&mut self) -> Option<SignIn> {
        let age = self.sign_on.rng.index(8);
        self.sign_on.sent.iter().rev().nth(age).cloned()
    }
}

fn actor(key: KeyId) -> Actor {
    Actor { key: Some(key), ..Actor::default() }
}
