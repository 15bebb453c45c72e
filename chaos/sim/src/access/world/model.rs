//! The oracle of access control: the most that each key may do. It follows the commands that took
//! effect, and orders them by real time. It reads neither revisions nor revocation lists.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::{CreateApiToken, KeyHolder, NewToken, RecordKey, SetTokenLimit};
use specs::id::{KeyId, NodeId, UserId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::UserRole;

use super::rights::{Rights, RoleSetting};
use super::sign_on::SignOnModel;

/// Indexes into the world's list of losses.
pub(crate) type KnownLosses = BTreeSet<usize>;

/// A loss of rights, which no restore may undo once the site has learnt of it.
#[derive(Debug, Clone)]
pub(crate) enum Loss {
    Key(KeyId),
    User(UserId),
    Lowered(UserId, RoleSetting),
    Suspended(UserId),
}

/// The users that a site admits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Admission {
    #[default]
    All,
    /// During the recovery from a rollback.
    Admins,
    /// During the recovery from a backup: only the key that was created since.
    NewAdmin(Option<KeyId>),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AccessModel {
    pub(crate) users: BTreeMap<UserId, ModelUser>,
    pub(crate) keys: BTreeMap<KeyId, ModelKey>,
    /// The unused login tokens.
    pub(crate) login_tokens: BTreeMap<KeyId, UserId>,
    pub(crate) node_keys: BTreeMap<KeyId, NodeId>,
    pub(crate) revoked_keys: BTreeSet<KeyId>,
    /// The losses that the site has caused or merged.
    pub(crate) known: KnownLosses,
    pub(crate) admission: Admission,
    pub(crate) sign_on: SignOnModel,
    /// Every token that a user has created. A creator precedes its tokens.
    pub(crate) own_tokens: BTreeMap<KeyId, ModelToken>,
    /// None until an admin sets it: the initial limit outlasts a run.
    token_limit: Option<Millis>,
}

#[derive(Debug, Clone)]
pub(crate) struct ModelToken {
    pub(crate) creator: KeyId,
    created_at: Timestamp,
    pub(crate) ends_at: Timestamp,
}

#[derive(Debug, Clone)]
pub(crate) struct ModelUser {
    pub(crate) rights: Rights,
    /// The number of the world's losses when the user was added, and when its role was last set.
    /// Earlier losses do not concern it.
    pub(crate) added: usize,
    pub(crate) set: usize,
}

#[derive(Debug, Clone)]
pub(crate) struct ModelKey {
    pub(crate) user: UserId,
    pub(crate) limit: Option<UserRole>,
    pub(crate) rights: Rights,
}

impl AccessModel {
    /// The most that the key may do now.
    pub(crate) fn rights(&self, key: KeyId) -> Rights {
        let rights = self.keys.get(&key).map_or(Rights::NONE, |key| key.rights);
        let is_admitted = match self.admission {
            Admission::All => true,
            Admission::Admins => rights.includes(Rights::ADMINISTER),
            Admission::NewAdmin(admin) => admin == Some(key),
        };
        if is_admitted { rights } else { Rights::NONE }
    }

    pub(crate) fn begin_recovery(&mut self, admission: Admission) {
        self.login_tokens.clear();
        self.keys.retain(|key, _| !self.sign_on.sessions.contains(key));
        self.sign_on.providers.clear();
        self.admission = admission;
    }

    /// Applies the losses among `known` that the model lacks.
    pub(crate) fn learn(&mut self, losses: &[Loss], known: &KnownLosses) {
        for &index in known {
            if self.known.insert(index) {
                self.apply_loss(index, &losses[index]);
            }
        }
    }

    fn apply_loss(&mut self, index: usize, loss: &Loss) {
        match loss {
            Loss::Key(key) => {
                self.keys.remove(key);
                self.login_tokens.remove(key);
                self.node_keys.remove(key);
                self.revoked_keys.insert(*key);
                if self.admission == Admission::NewAdmin(Some(*key)) {
                    self.admission = Admission::NewAdmin(None);
                }
            }
            Loss::User(name) if self.users.get(name).is_some_and(|user| user.added <= index) => {
                self.users.remove(name);
                self.keys.retain(|_, key| key.user != *name);
                self.login_tokens.retain(|_, user| user != name);
            }
            Loss::User(_) => {}
            Loss::Lowered(name, setting) => self.lower(index, name, |limit| setting.rights(limit)),
            Loss::Suspended(name) => self.lower(index, name, |_| Rights::NONE),
        }
    }

    /// `kept` gives the remaining rights of a key with that limit.
    fn lower(&mut self, index: usize, name: &UserId, kept: impl Fn(Option<UserRole>) -> Rights) {
        let Some(user) = self.users.get_mut(name).filter(|it| it.set <= index) else { return };
        user.rights = user.rights & kept(None);
        for key in self.keys.values_mut().filter(|key| key.user == *name) {
            key.rights = key.rights & kept(key.limit);
        }
    }

    pub(crate) fn add_user(&mut self, name: &UserId, setting: &RoleSetting, added: usize) {
        let rights = setting.rights(None);
        self.users.insert(name.clone(), ModelUser { rights, added, set: added });
        self.sign_on.add_user(name);
    }

    pub(crate) fn add_key(&mut self, key: KeyId, user: &UserId, limit: Option<UserRole>) {
        let all = self.users.get(user).map_or(Rights::NONE, |user| user.rights);
        let rights = limit.map_or(all, |role| all & Rights::of_role(role));
        self.keys.insert(key, ModelKey { user: user.clone(), limit, rights });
    }

    pub(crate) fn add_token(&mut self, user: &UserId, token: &NewToken) {
        if token.is_reusable {
            self.add_key(token.key, user, token.role);
        } else {
            self.login_tokens.insert(token.key, user.clone());
        }
    }

    pub(crate) fn add_own_token(&mut self, create: &CreateApiToken, role: Option<UserRole>) {
        let CreateApiToken { creator, key, at, .. } = *create;
        let Some(user) = self.keys.get(&creator).map(|it| it.user.clone()) else { return };
        self.add_key(key, &user, role);
        let limits = create.options.ttl.into_iter().chain(self.token_limit);
        let inherited = self.own_tokens.get(&creator).map_or(Timestamp(u64::MAX), |it| it.ends_at);
        let ends_at = limits.map(|ttl| at.after(ttl)).fold(inherited, Ord::min);
        self.own_tokens.insert(key, ModelToken { creator, created_at: at, ends_at });
    }

    pub(crate) fn limit_tokens(&mut self, limit: &SetTokenLimit) {
        self.token_limit = Some(limit.ttl_max);
        for token in self.own_tokens.values_mut() {
            token.ends_at = token.ends_at.min(token.created_at.after(limit.ttl_max));
        }
    }

    pub(crate) fn record_key(&mut self, record: &RecordKey) {
        match &record.holder {
            KeyHolder::User(name) => {
                let rights = Rights::of_role(UserRole::Admin);
                self.users.insert(name.clone(), ModelUser { rights, added: 0, set: 0 });
                self.add_key(record.key, name, None);
                if self.admission == Admission::NewAdmin(None) {
                    self.admission = Admission::NewAdmin(Some(record.key));
                }
            }
            KeyHolder::Node(node) => {
                self.node_keys.insert(record.key, node.clone());
            }
            KeyHolder::Controller(_) => {}
        }
    }

    pub(crate) fn keys_of(&self, name: &UserId) -> Vec<KeyId> {
        self.keys.iter().filter(|(_, key)| key.user == *name).map(|(id, _)| *id).collect()
    }
}
