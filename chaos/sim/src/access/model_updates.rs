//! Applies the commands that took effect to the oracle of access control, and records the losses.

use federation_core::{Command, SignIn};
use specs::id::{AccountId, KeyId, NodeId, UserId};
use specs::version::ClusterVersion;
use specs::wire::client::UserSet;

use super::world::AccessWorld;
use super::world::model::{Admission, KnownLosses, Loss};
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
                    let setting = RoleSetting { role: it.rights.role, accounts };
                    self.model.add_user(&it.user, &setting, self.losses.len());
                    self.model.add_token(&it.user, &it.token);
                }
                Command::AddUserToken(it) => self.model.add_token(&it.user, &it.token),
                Command::RedeemLogin(it) => {
                    let Some(user) = self.model.login_tokens.remove(&it.token) else { continue };
                    self.model.add_key(it.key, &user, None);
                }
                Command::RecordKey(it) => self.model.record_key(it),
                Command::UpdateUser(it) => self.change_user(commit, &it.change),
                Command::SetSso(it) => {
                    self.model.sign_on.change(it);
                    self.follow_members(commit);
                }
                Command::LimitToGroups(it) => {
                    self.model.sign_on.limit_member(it);
                    self.follow_members(commit);
                }
                Command::CreateApiToken(it) => {
                    let chosen = commit.after.keys.get(&it.key).and_then(|record| record.role);
                    self.model.add_own_token(it, it.options.role.or(chosen));
                }
                Command::SetTokenLimit(it) => self.model.limit_tokens(it),
                Command::RotateAuthority(_) => self.lose_directory_keys(commit),
                Command::SignIn(it) => self.add_session(commit, it),
                Command::EndSession(it) => {
                    self.model.keys.remove(&it.key);
                }
                Command::RevokeUserKey(it) => self.lose_with_tokens(commit, it.key),
                Command::RemoveUser(it) => self.lose_user(commit, &it.user),
                Command::RemoveAccount(it) => self.lose_account(commit, &it.account),
                Command::RevokeNode(it) => self.lose_node_keys(&it.node),
                Command::RemoveNode(it) => self.lose_node_keys(&it.node),
                Command::RecoverFromRollback(_) => {
                    let keeps_new_admin = commit.after.version >= ClusterVersion::V35;
                    let admission = match self.model.admission {
                        Admission::All | Admission::Admins => Admission::Admins,
                        // The admin that was created after the restore stays admitted.
                        kept @ Admission::NewAdmin(_) if keeps_new_admin => kept,
                        Admission::NewAdmin(_) => Admission::NewAdmin(None),
                    };
                    self.model.begin_recovery(admission);
                }
                Command::EndRecovery(_) => self.model.admission = Admission::All,
                _ => {}
            }
        }
    }

    fn change_user(&mut self, commit: &Commit<'_>, change: &UserSet) {
        if let Some(identity) = &change.open_id {
            self.model.sign_on.set_identity(&change.user, identity);
            self.follow_members(commit);
        }
        let (Some(role), Some(list)) = (change.role, &change.accounts) else { return };
        if self.has_rotations {
            self.model.sign_on.detach_from_groups(&change.user);
        }
        self.set_role(commit, &change.user, RoleSetting { role, accounts: list.accounts.clone() });
    }

    /// Takes the rights of a mapped user from the site: `invariant::access::sign_on` has compared
    /// them with its groups. Any other user keeps the rights that an admin has set.
    fn add_session(&mut self, commit: &Commit<'_>, sign_in: &SignIn) {
        let user = &sign_in.user;
        let Some(setting) = RoleSetting::of_user(commit.after, user) else { return };
        match RoleSetting::of_user(commit.before, user) {
            None => {
                self.coverage.mark(Mark::UsersAddedBySignIn);
                self.model.add_user(user, &setting, self.losses.len());
                self.model.sign_on.identities.insert(user.clone(), sign_in.claims.identity.clone());
                self.model.sign_on.mapped_users.insert(user.clone());
            }
            Some(_) if !self.model.sign_on.mapped_users.contains(user) => {
                self.coverage.mark(Mark::SignInsWithoutMappings);
            }
            Some(old) if old != setting => {
                self.coverage.mark(Mark::UsersChangedBySignIn);
                self.set_role(commit, user, setting);
            }
            Some(_) if self.has_rotations => self.set_role(commit, user, setting),
            Some(_) => {}
        }
        if self.has_rotations && self.model.sign_on.mapped_users.contains(user) {
            self.renew_member(commit, sign_in);
        }
        self.model.add_key(sign_in.token.key, user, None);
        self.model.sign_on.sessions.insert(sign_in.token.key);
    }

    fn renew_member(&mut self, commit: &Commit<'_>, sign_in: &SignIn) {
        self.model.sign_on.renew_member(sign_in);
        if commit.before.users.get(&sign_in.user).is_some_and(|user| user.is_suspended) {
            self.coverage.mark(Mark::MembersReturned);
        }
        if self.model.sign_on.provider_of(&sign_in.claims).is_some_and(|it| !it.name.is_empty()) {
            self.coverage.mark(Mark::SignInsAtNamedProviders);
        }
    }

    /// Records the rights that the site has taken, so that no restore may return them.
    /// `invariant::access::groups` checks that it has taken enough.
    fn follow_members(&mut self, commit: &Commit<'_>) {
        for (name, old) in commit.before.users.iter() {
            let Some(new) = commit.after.users.get(name) else { continue };
            if new.is_suspended && !old.is_suspended {
                self.coverage.mark(Mark::MembersSuspended);
                self.lose(Loss::Suspended(name.clone()));
            } else if new.rights != old.rights {
                self.coverage.mark(Mark::MembersLowered);
                let accounts = new.rights.accounts.clone();
                self.set_role(commit, name, RoleSetting { role: new.rights.role, accounts });
            }
        }
    }

    fn lose_directory_keys(&mut self, commit: &Commit<'_>) {
        self.model.login_tokens.clear();
        let keys = self.rotation.directory_keys.keys().copied();
        for key in keys.filter(|key| commit.before.keys.contains(key)).collect::<Vec<_>>() {
            self.lose_with_tokens(commit, key);
        }
    }

    fn lose_with_tokens(&mut self, commit: &Commit<'_>, key: KeyId) {
        let mut lost = vec![key];
        for (id, token) in &self.model.own_tokens {
            if lost.contains(&token.creator) && commit.before.keys.contains(id) {
                self.coverage.mark(Mark::TokensRevokedWithCreator);
                lost.push(*id);
            }
        }
        for key in lost {
            self.lose(Loss::Key(key));
        }
    }

    /// A change counts as a loss if any key of the user could do more before it.
    fn set_role(&mut self, commit: &Commit<'_>, name: &UserId, setting: RoleSetting) {
        let mut is_lowered = false;
        for (id, key) in self.model.keys.iter_mut().filter(|(_, key)| key.user == *name) {
            key.rights = setting.rights(key.limit);
            is_lowered |= !key.rights.includes(Rights::granted(commit.before, *id, self.wall));
        }
        let rights = setting.rights(None);
        if is_lowered {
            self.coverage.mark(Mark::UsersLowered);
            self.lose(Loss::Lowered(name.clone(), setting));
        }
        if let Some(user) = self.model.users.get_mut(name) {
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
        if self.model.sign_on.purge(account) {
            self.coverage.mark(Mark::MappedAccountsPurged);
        }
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
