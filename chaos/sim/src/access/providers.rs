//! Admins manage two providers with limits of their own, and the time limit of rights from groups.
//! Both providers have the same groups and subjects.

use specs::unit::Millis;
use specs::wire::client::{GroupMapping, SsoChange, SsoProvider, UserRole};

use super::world::rights::{ACCOUNTS, RoleSetting};
use super::world::{AccessWorld, MAIN};
use crate::world::coverage::Mark;
use crate::world::names::name;

pub(super) const GROUPS: [&str; 3] = ["staff", "lab", "guests"];
/// Admins give users an identity at the first issuer.
const ISSUERS: [&str; 2] = ["idp", "other"];
const PROVIDERS: [&str; 2] = ["", "campus"];
const TIME_LIMITS: [Millis; 3] = [Millis::ZERO, Millis(5_000), Millis(15_000)];

impl AccessWorld {
    pub(super) fn draw_sign_on_change(&mut self) -> SsoChange {
        let mut change = SsoChange::default();
        let rng = &mut self.sign_on.rng;
        if self.has_rotations && rng.one_in(15) {
            return SsoChange { sign_in_within: Some(rng.pick(&TIME_LIMITS)), ..change };
        }
        let provider = if self.has_rotations { rng.pick(&PROVIDERS) } else { "" };
        change.provider_name = provider.into();
        let has_provider = self.sites[MAIN].state.sso.provider_named(provider).is_some();
        let group = rng.pick(&GROUPS).to_owned();
        match if has_provider { rng.below(100) } else { 0 } {
            0..6 => change.provider = Some(self.draw_provider(provider)),
            6..9 => change.removes_provider = true,
            9..35 => change.unmapped_group = Some(group),
            _ => {
                let RoleSetting { role, accounts } = self.draw_setting();
                let provider = provider.into();
                change.mapping = Some(GroupMapping {
                    group,
                    role,
                    accounts,
                    provider,
                    includes_subgroups: false,
                });
            }
        }
        change
    }

    /// A provider sometimes takes the other one's issuer.
    fn draw_provider(&mut self, provider_name: &str) -> SsoProvider {
        let rng = &mut self.sign_on.rng;
        let mut provider = SsoProvider {
            name: provider_name.into(),
            issuer: ISSUERS[usize::from(rng.one_in(4) == provider_name.is_empty())].into(),
            client_id: rng.pick(&["site", "page"]).into(),
            groups_claim: "groups".into(),
            trusts_names: rng.one_in(2),
            ..SsoProvider::default()
        };
        if self.has_rotations && rng.one_in(4) {
            provider.role_max = Some(rng.pick(&[UserRole::Submitter, UserRole::Operator]));
        }
        if self.has_rotations && rng.one_in(4) {
            provider.accounts = ACCOUNTS.into_iter().filter(|_| rng.one_in(2)).map(name).collect();
        }
        provider
    }

    /// The provider at which a person signs in.
    pub(super) fn choose_provider(&mut self) -> Option<SsoProvider> {
        let provider = if self.has_rotations { self.sign_on.rng.pick(&PROVIDERS) } else { "" };
        self.sites[MAIN].state.sso.provider_named(provider).cloned()
    }

    pub(super) fn count_overdue_members(&mut self) {
        if self.model.sign_on.members.values().any(|member| member.is_overdue(self.wall)) {
            self.coverage.mark(Mark::MembersOverdue);
        }
    }
}
