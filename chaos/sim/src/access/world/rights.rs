//! Rights as sets. The table of roles here is written from the manual, and shares no code with the
//! site.

use std::ops::{BitAnd, BitOr};
use std::sync::LazyLock;

use federation_core::{State, authenticate};
use specs::id::{AccountId, KeyId, UserId};
use specs::unit::Timestamp;
use specs::wire::client::UserRole;
use specs::wire::method::Method;

use crate::world::names::name;

/// All accounts of the world.
pub(crate) const ACCOUNTS: [&str; 4] = ["acme", "acme/vision", "bolt", "core"];

static ACCOUNT_IDS: LazyLock<[AccountId; 4]> = LazyLock::new(|| ACCOUNTS.map(name));

/// A set of rights.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rights(u16);

/// A role with its accounts, as an administrator sets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RoleSetting {
    pub(crate) role: UserRole,
    pub(crate) accounts: Vec<AccountId>,
}

impl Rights {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const READ: Self = Self(1);
    const SUBMIT: Self = Self(2);
    pub(crate) const OPERATE: Self = Self(4);
    pub(crate) const ADMINISTER: Self = Self(8);
    const PASS_ON: Self = Self(16);

    /// The right to see the jobs of an account.
    fn see(account: usize) -> Self {
        Self(1 << (8 + account))
    }

    /// The right to submit and cancel the jobs of an account.
    pub(crate) fn manage(account: usize) -> Self {
        Self(1 << (12 + account))
    }

    pub(crate) fn includes(self, other: Self) -> bool {
        self & other == other
    }

    /// The rights of a role that has all accounts.
    pub(crate) fn of_role(role: UserRole) -> Self {
        Self::of_methods(role).over_accounts(|_| true)
    }

    /// The rights that the site grants to a key.
    pub(crate) fn granted(state: &State, key: KeyId, at: Timestamp) -> Self {
        let Ok(principal) = authenticate(state, key, at) else { return Self::NONE };
        let probes = [
            (Method::NodeList, Self::READ),
            (Method::JobSubmit, Self::SUBMIT),
            (Method::NodeRemove, Self::OPERATE),
            (Method::UserAdd, Self::ADMINISTER),
            (Method::GatewayCall, Self::PASS_ON),
        ];
        let allowed = probes.into_iter().filter(|(method, _)| {
            method.permission().is_granted(principal.role, principal.sees_all_accounts)
        });
        let methods = allowed.fold(Self::NONE, |all, (_, right)| all | right);
        methods.over_accounts(|account| principal.sees_account(account))
    }

    fn of_methods(role: UserRole) -> Self {
        match role {
            UserRole::Viewer => Self::READ,
            UserRole::Submitter => Self::READ | Self::SUBMIT,
            UserRole::Operator => Self::READ | Self::SUBMIT | Self::OPERATE,
            UserRole::Admin => Self::READ | Self::SUBMIT | Self::OPERATE | Self::ADMINISTER,
            UserRole::Gateway => Self::PASS_ON,
        }
    }

    /// Adds the rights that follow from these methods for the selected accounts.
    fn over_accounts(self, is_selected: impl Fn(&AccountId) -> bool) -> Self {
        let mut rights = self;
        for index in (0..ACCOUNTS.len()).filter(|index| is_selected(&ACCOUNT_IDS[*index])) {
            if self.includes(Self::READ) {
                rights = rights | Self::see(index);
            }
            if self.includes(Self::SUBMIT) {
                rights = rights | Self::manage(index);
            }
        }
        rights
    }
}

impl RoleSetting {
    /// The setting that the site has recorded for a user.
    pub(crate) fn of_user(state: &State, user: &UserId) -> Option<Self> {
        let rights = &state.users.get(user)?.rights;
        Some(Self { role: rights.role, accounts: rights.accounts.clone() })
    }

    /// The rights of a key of this user. A token may be limited to a role.
    pub(crate) fn rights(&self, limit: Option<UserRole>) -> Rights {
        let methods =
            Rights::of_methods(self.role) & Rights::of_methods(limit.unwrap_or(self.role));
        let is_global_viewer = methods == Rights::READ && self.accounts.is_empty();
        let has_all = methods.includes(Rights::OPERATE) || is_global_viewer;
        methods.over_accounts(|account| has_all || self.has_account(account.as_str()))
    }

    fn has_account(&self, account: &str) -> bool {
        let parent = account.split('/').next();
        self.accounts.iter().any(|own| own.as_str() == account || Some(own.as_str()) == parent)
    }
}

impl BitAnd for Rights {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for Rights {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl std::fmt::Debug for Rights {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let methods = ["read", "submit", "operate", "administer", "pass on"].into_iter();
        let held = methods.enumerate().filter(|(bit, _)| self.includes(Self(1 << bit)));
        let mut names: Vec<String> = held.map(|(_, method)| method.to_owned()).collect();
        for (index, account) in ACCOUNTS.iter().enumerate() {
            if self.includes(Self::manage(index)) {
                names.push(format!("manage {account}"));
            } else if self.includes(Self::see(index)) {
                names.push(format!("see {account}"));
            }
        }
        write!(f, "{{{}}}", names.join(", "))
    }
}
