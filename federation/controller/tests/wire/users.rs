//! Adds users to a site, logs them in, and reads the audit log.

use fabric_quic::pki::{Credentials, KeyRequest, pin_of};
use fabric_quic::redeem::login::{UnregisteredToken, log_in};
use fabric_quic::token::{Token, TokenKind};
use specs::codec::{Blob, Message};
use specs::fault::Fault;
use specs::id::{AccountId, UserId};
use specs::unit::Millis;
use specs::wire::client::{
    AuditEntry, AuditList, Empty, StaleRead, TokenRegistered, TokenRequest, UserAdd, UserRole,
    UserSet, UserToken,
};
use specs::wire::method::{Method, rpc};

use crate::site::{Site, ask, await_that, call_raw};

pub(crate) const HOUR: Millis = Millis(3_600_000);

pub(crate) fn user(name: &str) -> UserId {
    name.parse().unwrap()
}

pub(crate) fn accounts(names: &[&str]) -> Vec<AccountId> {
    names.iter().map(|name| name.parse().unwrap()).collect()
}

/// A request that changes nothing about the user.
pub(crate) fn no_change(name: &str) -> UserSet {
    UserSet::unchanged(user(name))
}

pub(crate) fn stale(method: Method, body: &[u8]) -> Vec<u8> {
    StaleRead { method, body: Blob(body.to_vec()) }.encode()
}

impl Site {
    /// Adds a user, and returns its one-time token.
    pub(crate) async fn invite(&self, name: &str, role: UserRole, names: &[&str]) -> Token {
        let secret = UnregisteredToken::generate(&self.env).unwrap();
        let public_key = secret.public_key();
        let question = UserAdd {
            user: user(name),
            role,
            accounts: accounts(names),
            expires_at: None,
            open_id: None,
            token: TokenRequest { public_key, ttl: HOUR, is_reusable: false, role: None },
            unix_name: None,
        };
        let registered = ask(&self.connect(self.leader).await, rpc::UserAdd, &question).await;
        self.complete(secret, TokenKind::Login, name, &registered)
    }

    /// Adds a user and logs it in. It returns once the follower knows the key.
    pub(crate) async fn add_user(&self, name: &str, role: UserRole, names: &[&str]) -> Credentials {
        let credentials = self.log_in(&self.invite(name, role, names).await).await.unwrap();
        let client = self.connect_as(&credentials, self.follower).await;
        let question = stale(Method::UserWhoami, &Empty {}.encode());
        await_that("the follower knows the key", async || {
            call_raw(&client, Method::StaleRead, &question).await.is_ok()
        })
        .await;
        credentials
    }

    pub(crate) async fn log_in(&self, token: &Token) -> Result<Credentials, Fault> {
        let key = if token.kind == TokenKind::Reusable {
            KeyRequest::from_seed(&self.env, &token.secret.0)
        } else {
            KeyRequest::create(&self.env)
        };
        let addresses = [self.follower.to_string()];
        Ok(log_in(&self.env, token, key.unwrap(), &addresses).await?.credentials)
    }

    pub(crate) async fn reusable_token(
        &self,
        name: &str,
        ttl: Millis,
        role: Option<UserRole>,
    ) -> Token {
        let secret = UnregisteredToken::generate(&self.env).unwrap();
        let token = TokenRequest { public_key: secret.public_key(), ttl, is_reusable: true, role };
        let question = UserToken { user: user(name), token };
        let registered = ask(&self.connect(self.leader).await, rpc::UserToken, &question).await;
        self.complete(secret, TokenKind::Reusable, name, &registered)
    }

    fn complete(
        &self,
        secret: UnregisteredToken,
        kind: TokenKind,
        name: &str,
        registered: &TokenRegistered,
    ) -> Token {
        let pin = pin_of(&self.env, self.admin.ca()).unwrap();
        secret.into_token(kind, self.name.clone(), pin, &user(name), registered)
    }

    /// The entries of one user, the newest first.
    pub(crate) async fn audit_entries(&self, name: &str) -> Vec<AuditEntry> {
        let question = AuditList { user: name.to_owned(), ..AuditList::decode(&[]).unwrap() };
        let client = self.connect(self.leader).await;
        ask(&client, rpc::AuditList, &question).await.entries
    }

    /// Waits for an entry. A follower sends its refusals to the leader with a delay.
    pub(crate) async fn await_audit_entry(&self, name: &str, method: Method, outcome: &str) {
        await_that(&format!("{name}'s {method} is recorded as {outcome}"), async || {
            let entries = self.audit_entries(name).await;
            entries.iter().any(|entry| entry.verb == method.as_str() && entry.outcome == outcome)
        })
        .await;
    }
}
