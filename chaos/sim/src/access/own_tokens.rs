//! Users create and revoke their own tokens, admins limit them, and expired ones leave the state.

use federation_core::{
    AddUserToken, Command, CreateApiToken, ForgetExpiredTokens, IssueToken, NewToken,
    RevokeUserKey, SetTokenLimit, TokenKind,
};
use specs::codec::Blob;
use specs::id::{CallId, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::ApiTokenOptions;
use specs::wire::method::Method;

use super::users::{ROLES, UserRequest, administer};
use super::world::rights::Rights;
use super::world::{AccessWorld, MAIN};
use crate::invariant::access::tokens::RETENTION;

/// The chance of a request in a tick, in thousandths.
const REQUESTS: u64 = 250;
/// Short, so that tokens end within a run.
const LIFETIME_MAX: Millis = Millis(40_000);

impl AccessWorld {
    pub(super) fn run_tokens(&mut self) {
        if !self.has_faults() || !self.rng.chance(REQUESTS) {
            return;
        }
        match self.rng.below(100) {
            0..60 => self.create_own_token(),
            60..80 => self.revoke_own_token(),
            80..83 => self.limit_tokens(),
            83..92 => self.add_old_tokens(),
            _ => {
                let forget = ForgetExpiredTokens { at: self.wall };
                self.commit_now(MAIN, vec![Command::ForgetExpiredTokens(forget)]);
            }
        }
    }

    fn create_own_token(&mut self) {
        let creator = self.draw_caller(Rights::READ);
        let key = self.next_key();
        self.user_keys.push(key);
        let ttl = self.rng.one_in(2).then(|| self.draw_lifetime());
        let role = ROLES.get(self.rng.index(2 * ROLES.len())).copied();
        let options = ApiTokenOptions { name: String::new(), ttl, role };
        let create =
            CreateApiToken { creator, key, public_key: Blob::default(), options, at: self.wall };
        let commands = vec![Command::CreateApiToken(create)];
        let request = UserRequest { method: Method::ApiTokenCreate, needs: Rights::READ, commands };
        self.authorize_key(creator, request);
    }

    /// The token may be another user's.
    fn revoke_own_token(&mut self) {
        let caller = self.draw_caller(Rights::READ);
        let age = self.rng.index(12);
        let Some(&key) = self.model.own_tokens.keys().rev().nth(age) else { return };
        let Some(user) = self.model.keys.get(&key).map(|it| it.user.clone()) else { return };
        let is_foreign = self.model.keys.get(&caller).is_some_and(|it| it.user != user);
        let needs = if is_foreign { Rights::ADMINISTER } else { Rights::READ };
        let revoke = RevokeUserKey { user, key, call: Some(CallId(self.next_id().into())) };
        let commands = vec![Command::RevokeUserKey(revoke)];
        self.authorize_key(caller, UserRequest { method: Method::ApiTokenRevoke, needs, commands });
    }

    fn limit_tokens(&mut self) {
        let ttl_max = if self.rng.one_in(2) { RETENTION } else { self.draw_lifetime() };
        let limit = SetTokenLimit { ttl_max, at: self.wall };
        self.authorize(administer(Method::SiteSet, Command::SetTokenLimit(limit)));
    }

    /// Adds a token and an invitation from the past, whose retention ends soon.
    fn add_old_tokens(&mut self) {
        let expires_at = Timestamp(self.wall.0 - RETENTION.0).after(self.draw_lifetime());
        let token = NewToken { expires_at, is_reusable: true, ..self.new_token() };
        let at = Timestamp(expires_at.0 - LIFETIME_MAX.0);
        let add = AddUserToken { user: self.draw_user(), token, at };
        let invite = IssueToken {
            token: TokenId(self.next_id().into()),
            kind: TokenKind::Invite,
            key: Blob(vec![1]),
            bound: String::new(),
            expires_at,
        };
        self.commit_now(MAIN, vec![Command::AddUserToken(add), Command::IssueToken(invite)]);
    }

    fn draw_lifetime(&mut self) -> Millis {
        Millis(self.rng.below(LIFETIME_MAX.0))
    }
}
