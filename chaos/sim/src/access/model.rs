//! The oracle of access control: the most that each key may do. It follows the commands that took
//! effect, and orders them by real time. It reads neither revisions nor revocation lists.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::{Command, KeyHolder, NewToken, RecordKey};
use specs::id::{KeyId, NodeId, UserId};
use specs::wire::client::{UserRole, UserSet};

use super::AccessWorld;
use super::rights::{Rights, RoleSetting};
use super::site::{Commit, Origin};
use crate::world::coverage::Mark;

/// Indexes into the world's list of losses.
pub(crate) type KnownLosses = BTreeSet<usize>;

/// A loss of rights, which no restore may undo once the site has learnt of it.
#[derive(Debug, Clone)]
pub(crate) enum Loss {
    Key(KeyId),
    User(UserId),
    Lowered(UserId, RoleSetting),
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
    users: BTreeMap<UserId, ModelUser>,
    keys: BTreeMap<KeyId, ModelKey>,
    /// The unused login tokens.
    pub(crate) login_tokens: BTreeMap<KeyId, UserId>,
    node_keys: BTreeMap<KeyId, NodeId>,
    pub(crate) revoked_keys: BTreeSet<KeyId>,
    /// The losses that the site has caused or merged.
    pub(crate) known: KnownLosses,
    admission: Admission,
}

#[derive(Debug, Clone)]
struct ModelUser {
    rights: Rights,
    /// The number of the world's losses when the user was added, and when its role was last set.
    /// Earlier losses do not concern it.
    added: usize,
    set: usize,
}

#[derive(Debug, Clone)]
struct ModelKey {
    user: UserId,
    limit: Option<UserRole>,
    rights: Rights,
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

    pub(super) fn begin_recovery(&mut self, admission: Admission) {
        self.login_tokens.clear();
        self.admission = admission;
    }

    /// Applies the losses among `known` that the model lacks.
    pub(super) fn learn(&mut self, losses: &[Loss], known: &KnownLosses) {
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
            }
            Loss::User(name) if self.users.get(name).is_some_and(|user| user.added <= index) => {
                self.users.remove(name);
                self.keys.retain(|_, key| key.user != *name);
                self.login_tokens.retain(|_, user| user != name);
            }
            Loss::User(_) => {}
            Loss::Lowered(name, setting) => {
                let Some(user) = self.users.get_mut(name).filter(|it| it.set <= index) else {
                    return;
                };
                user.rights = user.rights & setting.rights(None);
                for key in self.keys.values_mut().filter(|key| key.user == *name) {
                    key.rights = key.rights & setting.rights(key.limit);
                }
            }
        }
    }

    fn add_key(&mut self, key: KeyId, user: &UserId, limit: Option<UserRole>) {
        let all = self.users.get(user).map_or(Rights::NONE, |user| user.rights);
        let rights = limit.map_or(all, |role| all & Rights::of_role(role));
        self.keys.insert(key, ModelKey { user: user.clone(), limit, rights });
    }

    fn add_token(&mut self, user: &UserId, token: &NewToken) {
        if token.is_reusable {
            self.add_key(token.key, user, token.role);
        } else {
            self.login_tokens.insert(token.key, user.clone());
        }
    }

    fn record_key(&mut self, record: &RecordKey) {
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

    fn keys_of(&self, name: &UserId) -> Vec<KeyId> {
        self.keys.iter().filter(|(_, key)| key.user == *name).map(|(id, _)| *id).collect()
    }
}

impl AccessWorld {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands change no rights")]
    pub(super) fn update_model(&mut self, commit: &Commit<'_>) {
        if let Origin::Holder(known) = commit.origin {
            self.model.learn(&self.losses, known);
        }
        for command in commit.effective() {
            match command {
                Command::AddUser(it) => {
                    let accounts = it.rights.accounts.clone();
                    let rights = RoleSetting { role: it.rights.role, accounts }.rights(None);
                    let added = self.losses.len();
                    self.model
                        .users
                        .insert(it.user.clone(), ModelUser { rights, added, set: added });
                    self.model.add_token(&it.user, &it.token);
                }
                Command::AddUserToken(it) => self.model.add_token(&it.user, &it.token),
                Command::RedeemLogin(it) => {
                    let Some(user) = self.model.login_tokens.remove(&it.token) else { continue };
                    self.model.add_key(it.key, &user, None);
                }
                Command::RecordKey(it) => self.model.record_key(it),
                Command::UpdateUser(it) => self.set_role(commit, &it.change),
                Command::RevokeUserKey(it) => self.lose(Loss::Key(it.key)),
                Command::RemoveUser(it) => {
                    for key in self.model.keys_of(&it.user) {
                        // The site may have revoked the key of a token earlier, in a merge.
                        if commit.before.keys.contains(&key) {
                            self.lose(Loss::Key(key));
                        }
                    }
                    self.lose(Loss::User(it.user.clone()));
                }
                Command::RevokeNode(it) => self.lose_node_keys(&it.node),
                Command::RemoveNode(it) => self.lose_node_keys(&it.node),
                Command::RecoverFromRollback(_) => {
                    let admission = match self.model.admission {
                        Admission::All | Admission::Admins => Admission::Admins,
                        Admission::NewAdmin(_) => Admission::NewAdmin(None),
                    };
                    self.model.begin_recovery(admission);
                }
                Command::EndRecovery(_) => self.model.admission = Admission::All,
                _ => {}
            }
        }
    }

    /// A change counts as a loss if any key of the user could do more before it.
    fn set_role(&mut self, commit: &Commit<'_>, change: &UserSet) {
        let (Some(role), Some(list)) = (change.role, &change.accounts) else { return };
        let setting = RoleSetting { role, accounts: list.accounts.clone() };
        let mut is_lowered = false;
        for (id, key) in self.model.keys.iter_mut().filter(|(_, key)| key.user == change.user) {
            key.rights = setting.rights(key.limit);
            is_lowered |= !key.rights.includes(Rights::granted(commit.before, *id, self.wall));
        }
        let rights = setting.rights(None);
        if is_lowered {
            self.coverage.mark(Mark::UsersLowered);
            self.lose(Loss::Lowered(change.user.clone(), setting));
        }
        if let Some(user) = self.model.users.get_mut(&change.user) {
            user.rights = rights;
            user.set = self.losses.len();
        }
    }

    fn lose_node_keys(&mut self, node: &NodeId) {
        let keys = self.model.node_keys.iter().filter(|(_, holder)| *holder == node);
        for key in keys.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.lose(Loss::Key(key));
        }
    }

    fn lose(&mut self, loss: Loss) {
        let known = KnownLosses::from([self.losses.len()]);
        self.losses.push(loss);
        self.model.learn(&self.losses, &known);
    }
}
