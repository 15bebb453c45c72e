//! The state of single sign-on: the people's requests, and the oracle's part.

use std::collections::{BTreeMap, BTreeSet};

use federation_core::{LimitToGroups, SetSso, SignIn, VerifiedClaims};
use specs::id::{AccountId, KeyId, UserId};
use specs::random::Rng;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{OpenIdIdentity, SsoProvider, UserRole};

use super::rights::{Rights, RoleSetting};

/// One seed in this many has single sign-on.
const SEEDS_PER_SIGN_ON: u64 = 3;

pub(crate) struct SignOn {
    pub(crate) is_enabled: bool,
    /// A generator of its own, so that seeds without single sign-on do not depend on it.
    pub(crate) rng: Rng,
    /// The first request for each ID token that the leader has accepted.
    pub(crate) sent: Vec<SignIn>,
}

/// The oracle's record of the settings, the identities and the sessions.
#[derive(Debug, Clone, Default)]
pub(crate) struct SignOnModel {
    pub(crate) providers: BTreeMap<String, SsoProvider>,
    /// By provider and group.
    mappings: BTreeMap<(String, String), RoleSetting>,
    /// None until an admin sets it: the initial limit outlasts a run.
    sign_in_within: Option<Millis>,
    /// The users whose rights end with their groups.
    pub(crate) members: BTreeMap<UserId, GroupMember>,
    /// Every name that a user has had.
    pub(crate) names: BTreeSet<UserId>,
    /// The identity of the last user of each name.
    pub(crate) identities: BTreeMap<UserId, OpenIdIdentity>,
    /// The names whose last user was created by a sign-in.
    pub(crate) mapped_users: BTreeSet<UserId>,
    /// Every key that a sign-in has registered.
    pub(crate) sessions: BTreeSet<KeyId>,
}

#[derive(Debug, Clone)]
pub(crate) struct GroupMember {
    provider: String,
    claims: VerifiedClaims,
    /// The rights that its groups have had at all times since its last sign-in.
    pub(crate) rights: Rights,
    signed_in_at: Timestamp,
    deadline: Option<Timestamp>,
}

impl GroupMember {
    pub(crate) fn is_overdue(&self, at: Timestamp) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= at)
    }
}

impl SignOn {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::of(seed, "single sign-on");
        Self { is_enabled: rng.one_in(SEEDS_PER_SIGN_ON), rng, sent: Vec::new() }
    }
}

impl SignOnModel {
    pub(crate) fn change(&mut self, command: &SetSso) {
        let change = &command.change;
        let mut name = &change.provider_name;
        if change.removes_provider {
            self.providers.remove(name);
            self.mappings.retain(|(provider, _), _| provider.is_empty() || provider != name);
        }
        if let Some(group) = &change.unmapped_group {
            self.mappings.remove(&(name.clone(), group.clone()));
        }
        if let Some(provider) = &change.provider {
            name = &provider.name;
            self.providers.insert(name.clone(), provider.clone());
        }
        if let Some(mapping) = &change.mapping {
            name = &mapping.provider;
            let setting = RoleSetting { role: mapping.role, accounts: mapping.accounts.clone() };
            self.mappings.insert((name.clone(), mapping.group.clone()), setting);
        }
        match change.sign_in_within {
            Some(limit) => self.set_time_limit(limit, command.at),
            None => self.review_members(name),
        }
    }

    /// A limit gives every user its full time, unless the user's rights have ended already.
    fn set_time_limit(&mut self, limit: Millis, at: Timestamp) {
        self.sign_in_within = Some(limit).filter(|limit| *limit != Millis::ZERO);
        for member in self.members.values_mut().filter(|member| !member.is_overdue(at)) {
            let start = member.signed_in_at.max(at);
            member.deadline = self.sign_in_within.map(|limit| start.after(limit));
        }
    }

    fn review_members(&mut self, provider: &str) {
        let mut members = std::mem::take(&mut self.members);
        for member in members.values_mut().filter(|member| member.provider == provider) {
            member.rights = member.rights & self.rights(&member.claims);
        }
        self.members = members;
    }

    pub(crate) fn renew_member(&mut self, sign_in: &SignIn) {
        let Some(provider) = self.provider_of(&sign_in.claims) else { return };
        let member = GroupMember {
            provider: provider.name.clone(),
            claims: sign_in.claims.clone(),
            rights: self.rights(&sign_in.claims),
            signed_in_at: sign_in.at,
            deadline: self.sign_in_within.map(|limit| sign_in.at.after(limit)),
        };
        self.members.insert(sign_in.user.clone(), member);
    }

    pub(crate) fn limit_member(&mut self, limit: &LimitToGroups) {
        let rights = self.rights(&limit.claims);
        if let Some(member) = self.members.get_mut(&limit.user) {
            member.rights = member.rights & rights;
            member.claims = limit.claims.clone();
        }
    }

    /// The groups of one person give no right to another.
    pub(crate) fn set_identity(&mut self, user: &UserId, identity: &OpenIdIdentity) {
        self.identities.insert(user.clone(), identity.clone());
        if let Some(member) = self.members.get_mut(user)
            && member.claims.identity != *identity
        {
            member.rights = Rights::NONE;
        }
    }

    /// The mappings lose the account, and none gains a right. Returns true if any had it.
    pub(crate) fn purge(&mut self, account: &AccountId) -> bool {
        let mut was_mapped = false;
        self.mappings.retain(|_, setting| {
            let before = setting.rights(None);
            was_mapped |= setting.accounts.iter().any(|own| own.is_within(account));
            setting.accounts.retain(|own| !own.is_within(account));
            before.includes(setting.rights(None))
        });
        was_mapped
    }

    pub(crate) fn add_user(&mut self, user: &UserId) {
        self.names.insert(user.clone());
        self.identities.remove(user);
        self.detach_from_groups(user);
    }

    pub(crate) fn detach_from_groups(&mut self, user: &UserId) {
        self.mapped_users.remove(user);
        self.members.remove(user);
    }

    pub(crate) fn provider_of(&self, claims: &VerifiedClaims) -> Option<&SsoProvider> {
        self.providers.values().find(|provider| provider.issuer == claims.identity.issuer)
    }

    /// Every right that at least one of the groups has, and that their provider may grant.
    pub(crate) fn rights(&self, claims: &VerifiedClaims) -> Rights {
        let Some(provider) = self.provider_of(claims) else { return Rights::NONE };
        let role = if provider.accounts.is_empty() { UserRole::Admin } else { UserRole::Submitter };
        let of_accounts = RoleSetting { role, accounts: provider.accounts.clone() }.rights(None);
        let of_role = Rights::of_role(provider.role_max.unwrap_or(UserRole::Admin));
        let settings = self.settings(claims).into_iter();
        settings.fold(Rights::NONE, |all, it| all | it.rights(None)) & of_accounts & of_role
    }

    pub(crate) fn maps_account(&self, claims: &VerifiedClaims, account: &AccountId) -> bool {
        self.settings(claims).iter().any(|setting| setting.accounts.contains(account))
    }

    fn settings(&self, claims: &VerifiedClaims) -> Vec<&RoleSetting> {
        let Some(provider) = self.provider_of(claims) else { return Vec::new() };
        let keys = claims.groups.iter().map(|group| (provider.name.clone(), group.clone()));
        keys.filter_map(|key| self.mappings.get(&key)).collect()
    }
}
