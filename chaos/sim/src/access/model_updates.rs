//! Applies the commands that took effect to the oracle of access control, and records the losses.

use federation_core::Command;
use specs::id::{AccountId, NodeId, UserId};
use specs::wire::client::UserSet;

use super::world::AccessWorld;
use super::world::model::{Admission, KnownLosses, Loss, ModelUser};
use super::world::proposal::{Commit, Origin};
use super::world::rights::{Rights, RoleSetting};
use crate::world::coverage::Mark;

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
                Command::RemoveUser(it) => self.lose_user(commit, &it.user),
                Command::RemoveAccount(it) => self.lose_account(commit, &it.account),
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

    fn lose_user(&mut self, commit: &Commit<'_>, user: &UserId) {
        for key in self.model.keys_of(user) {
            // The site may have revoked the key of a token earlier, in a merge.
            if commit.before.keys.contains(&key) {
                self.lose(Loss::Key(key));
            }
        }
        self.lose(Loss::User(user.clone()));
    }

    /// The account's users lose it, and no key gains a right.
    fn lose_account(&mut self, commit: &Commit<'_>, account: &AccountId) {
        for (name, user) in commit.before.users.iter() {
            let role = user.rights.role;
            let mut accounts = user.rights.accounts.clone();
            accounts.retain(|own| !own.is_within(account));
            if accounts == user.rights.accounts {
                continue;
            }
            if accounts.is_empty() && !Rights::of_role(role).includes(Rights::OPERATE) {
                self.lose_user(commit, name);
            } else {
                self.lose(Loss::Lowered(name.clone(), RoleSetting { role, accounts }));
            }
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
