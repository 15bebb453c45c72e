//! Maps the tenants of a trace, whose names may be any text, to distinct accounts.

use std::collections::{BTreeMap, BTreeSet};

use specs::id::AccountId;
use specs::quota::Limit;

/// The longest account name that is derived from a tenant, before a number is appended.
const ACCOUNT_CHARS_MAX: usize = 56;

#[derive(Debug)]
pub(super) struct Tenant {
    /// As the trace first spells it.
    name: String,
    /// A valid account name that no other tenant has.
    pub(super) account: String,
    /// The name in reports.
    pub(super) label: String,
}

/// The tenants of a simulation. Names that differ only in case are one tenant.
#[derive(Debug, Default)]
pub(super) struct Tenants {
    tenants: Vec<Tenant>,
    /// Index in `tenants` of each spelling, and of its lower case.
    by_name: BTreeMap<String, usize>,
    /// Pairs of spellings that were merged.
    notes: Vec<String>,
}

impl Tenants {
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut all = Self::default();
        let mut seen = BTreeSet::new();
        for name in names {
            if seen.insert(name) {
                all.add(name);
            }
        }
        all.make_accounts_distinct();
        all
    }

    fn add(&mut self, name: &str) {
        let lower = name.to_lowercase();
        let index = *self.by_name.entry(lower).or_insert(self.tenants.len());
        self.by_name.insert(name.to_owned(), index);
        if let Some(known) = self.tenants.get(index) {
            self.notes.push(format!("`{name}` and `{}` count as one tenant", known.name));
            return;
        }
        let account = account_of(name);
        let label = if name.is_ascii() { account.clone() } else { name.to_owned() };
        self.tenants.push(Tenant { name: name.to_owned(), account, label });
    }

    /// Numbers the accounts that several names map to. A name that is an account already keeps it.
    fn make_accounts_distinct(&mut self) {
        let mut users: BTreeMap<String, usize> = BTreeMap::new();
        for tenant in &self.tenants {
            *users.entry(tenant.account.clone()).or_default() += 1;
        }
        for (index, tenant) in self.tenants.iter_mut().enumerate() {
            if users[&tenant.account] == 1 || tenant.name.eq_ignore_ascii_case(&tenant.account) {
                continue;
            }
            // `account_of` never produces a dot.
            tenant.account = format!("{}.{index}", tenant.account);
            tenant.label =
                if tenant.name.is_empty() { "-".to_owned() } else { tenant.name.clone() };
        }
    }

    /// The index of the tenant that a trace or a quota names.
    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let named = self.by_name.get(name).or_else(|| self.by_name.get(&name.to_lowercase()));
        named.copied().or_else(|| self.tenants.iter().position(|tenant| tenant.account == name))
    }

    pub(super) fn get(&self, index: usize) -> Option<&Tenant> {
        self.tenants.get(index)
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = &str> {
        self.tenants.iter().map(|tenant| tenant.label.as_str())
    }

    pub(super) fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The quotas by account. A name without jobs is retained if it is a valid account, because its
    /// guarantee still counts.
    pub(super) fn quotas(&self, by_name: &[(String, Limit)]) -> Vec<(AccountId, Limit)> {
        let mut quotas = Vec::new();
        for (name, limit) in by_name {
            let account = self.find(name).map_or(name, |index| &self.tenants[index].account);
            if let Ok(account) = AccountId::new(account) {
                quotas.push((account, limit.clone()));
            }
        }
        quotas
    }
}

fn account_of(name: &str) -> String {
    let plain = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
    let plain: String = plain.take(ACCOUNT_CHARS_MAX).collect();
    let plain = plain.trim_matches('-');
    if plain.is_empty() { "tenant".to_owned() } else { plain.to_ascii_lowercase() }
}
