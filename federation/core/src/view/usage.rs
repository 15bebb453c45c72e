//! Selects and groups the usage records that a user may see.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::metering::budgets::is_purged_since;
use federation_state::state::State;
use specs::id::{AccountId, JobId, UserId};
use specs::usage::{BilledAttempt, Goodput, RecordStatus, TaggedRecord, UsageTags};
use specs::wire::client::{UsageQuery, UsageRow, UsageView};

/// A query of one user.
pub struct UsageSelection {
    pub state: State,
    pub principal: Principal,
    pub query: UsageQuery,
    /// The jobs that the query names; none for all.
    pub jobs: Option<BTreeSet<JobId>>,
    /// The sum for those jobs.
    pub goodput: Option<Goodput>,
}

impl UsageSelection {
    #[must_use]
    pub fn selects(&self, tagged: &TaggedRecord) -> bool {
        let TaggedRecord { record, tags, status } = tagged;
        self.query.period.contains(record.period.start)
            && (*status != RecordStatus::Disputed || self.query.view == UsageView::ByPeer)
            && self.selects_attempt(&record.attempt, tags.as_deref())
    }

    #[must_use]
    pub fn selects_attempt(&self, attempt: &BilledAttempt, tags: Option<&UsageTags>) -> bool {
        let Self { state, principal, query, jobs, .. } = self;
        let is_guest = !state.is_own(&attempt.home);
        if query.view != UsageView::ByPeer && is_guest != (query.view == UsageView::LentRecords) {
            return false;
        }
        if query.view == UsageView::ByPeer && attempt.home == attempt.host {
            return false;
        }
        // The account and the user of a guest are names at another site.
        let Some(tags) = tags.filter(|_| !is_guest) else {
            let is_filtered = query.account.is_some() || query.user.is_some() || jobs.is_some();
            return principal.sees_all_accounts && !is_filtered;
        };
        principal.sees_account(&tags.account)
            && (principal.sees_all_accounts || !is_purged_since(state, &tags.account, tags))
            && query.account.as_ref().is_none_or(|account| tags.account.is_within(account))
            && query.user.as_ref().is_none_or(|user| tags.user == *user)
            && jobs.as_ref().is_none_or(|jobs| jobs.contains(&attempt.job))
    }

    /// The sums of selected records.
    #[must_use]
    pub fn rows(&self, records: &[TaggedRecord]) -> Vec<UsageRow> {
        let mut rows = BTreeMap::new();
        for row in records.iter().map(|record| self.row_of(record)) {
            rows.entry((row.name.clone(), row.is_lent))
                .and_modify(|sum: &mut UsageRow| sum.add(&row))
                .or_insert(row);
        }
        rows.into_values().collect()
    }

    /// The account or the user of the query, if it does not exist or is hidden.
    #[must_use]
    pub fn unknown(&self) -> Option<String> {
        if let Some(account) = self.query.account.as_ref().filter(|it| !self.knows_account(it)) {
            return Some(format!("account {account}"));
        }
        self.query
            .user
            .as_ref()
            .filter(|it| !self.knows_user(it))
            .map(|user| format!("user {user}"))
    }

    fn knows_account(&self, account: &AccountId) -> bool {
        let Self { state, principal, .. } = self;
        let mut known =
            state.quotas.keys().chain(state.identities.keys()).chain(state.spending.keys());
        known.any(|it| it.is_within(account) && principal.sees_account(it))
            || (principal.has_own_account && principal.user.as_str() == account.as_str())
    }

    fn knows_user(&self, name: &str) -> bool {
        let Self { state, principal, .. } = self;
        let user = name.parse().ok().and_then(|name: UserId| state.users.get(&name));
        user.is_some_and(|user| {
            principal.sees_all_accounts
                || user.rights.accounts.iter().any(|it| principal.sees_account(it))
        })
    }

    fn row_of(&self, tagged: &TaggedRecord) -> UsageRow {
        let TaggedRecord { record, status, .. } = tagged;
        let is_lent = !self.state.is_own(&record.attempt.home);
        let named = tagged.tags.as_ref().filter(|_| self.query.view == UsageView::ByJob);
        let row = UsageRow {
            resource_name: named.map(|tags| tags.name.clone()),
            name: self.group_of(tagged).unwrap_or_default(),
            is_lent,
            ..UsageRow::default()
        };
        if *status == RecordStatus::Disputed {
            return UsageRow { disputed: 1, ..row };
        }
        let credit = tagged.credit().unwrap_or_default();
        let has_margin = self.principal.sees_all_accounts && !is_lent;
        UsageRow {
            charged: has_margin.then(|| tagged.charged().totals()),
            credited_nano_euros: if credit.is_reversal { 0 } else { credit.nano_euros },
            reversed_nano_euros: if credit.is_reversal { credit.nano_euros } else { 0 },
            totals: record.totals(),
            unsigned: u64::from(*status != RecordStatus::Countersigned),
            efficiency: record.efficiency,
            until: record.period.end,
            ..row
        }
    }

    fn group_of(&self, tagged: &TaggedRecord) -> Option<String> {
        let BilledAttempt { home, host, .. } = &tagged.record.attempt;
        let tags = tagged.tags.as_deref();
        match self.query.view {
            UsageView::ByAccount => tags.map(|tags| tags.account_name()),
            UsageView::ByUser => Some(tags?.user.clone()),
            UsageView::ByLabel => tags?.labels.get(&self.query.label).cloned(),
            UsageView::ByPeer => {
                Some(if self.state.is_own(home) { host } else { home }.to_string())
            }
            UsageView::ByJob | UsageView::OwnRecords | UsageView::LentRecords => {
                Some(tagged.subject())
            }
        }
    }

    /// Replaces the host's prices with the tenant's, unless the user sees all accounts.
    pub fn redact_costs(&self, tagged: &mut TaggedRecord) {
        if !self.principal.sees_all_accounts {
            tagged.record = tagged.charged();
        }
    }

    /// Keeps a purged account apart from a later one of the same name.
    pub fn mark_purged(&self, tags: &mut Arc<UsageTags>) {
        if is_purged_since(&self.state, &tags.account, tags)
            && tags.account.line().any(|it| self.state.identities.contains(&it))
        {
            Arc::make_mut(tags).is_purged = true;
        }
    }
}
