//! Finds the steps that the site would refuse, before any is sent. They are applied to a state in
//! memory that has the site's present settings, so the site's own rules decide.

use std::sync::Arc;

use federation_controller::check_provider;
use federation_core::{
    AddUser, Command, FIRST_ADMIN, FoundSite, KNOWN, NewToken, REUSABLE_TTL_MAX, RemoveQuota,
    RemoveUser, ReplaceLendRules, Reply, SetCosts, SetPrices, SetPriorities, SetQuota, SetSso,
    SetVersion, SetWeights, State, UpdateUser, apply,
};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{Country, KeyId, SiteId};
use specs::jobfile::{JobFileError, written_span};
use specs::quota::Priorities;
use specs::signals::SiteCosts;
use specs::site::{SiteSetRequest, SiteSettings, SiteSpec};
use specs::unit::Timestamp;
use specs::wire::client::{SetQuotaRequest, UserAdd, UserRights, UserRole};

use super::current::{CurrentSite, user_entry};
use super::format::{SiteFile, UserEntry};
use super::plan;
use super::step::{ApplyStep, SiteRequest};
use super::values::{Written, WrittenRole, WrittenTime};

struct ScratchSite<'a> {
    state: State,
    settings: &'a SiteSettings,
    at: Timestamp,
}

pub(super) fn check(
    site: &SiteId,
    current: &CurrentSite,
    steps: &[ApplyStep],
    at: Timestamp,
) -> Result<(), JobFileError> {
    if steps.is_empty() {
        return Ok(());
    }
    let mut scratch = ScratchSite { state: State::default(), settings: &current.settings, at };
    scratch.copy(site, current);
    for step in steps {
        let outcome = step.requests.iter().try_for_each(|request| scratch.rehearse(request));
        // Most hints name flags, which a file does not have.
        outcome.map_err(|fault| JobFileError::new(step.path.clone(), fault.message))?;
    }
    Ok(())
}

impl ScratchSite<'_> {
    fn copy(&mut self, site: &SiteId, current: &CurrentSite) {
        let spec = SiteSpec {
            site: site.clone(),
            country: Country::assumed(),
            terms: self.settings.terms.clone(),
            lend: Vec::new(),
            trust: None,
            isolation: None,
            is_country_stated: false,
        };
        let founding = FoundSite { spec: Arc::new(spec), address: String::new() };
        apply(&mut self.state, &Command::FoundSite(founding));
        while self.state.version < KNOWN.newest {
            let version = self.state.version.next();
            apply(&mut self.state, &Command::SetVersion(SetVersion { version }));
        }
        let admin = UserEntry {
            role: Written(WrittenRole(UserRole::Admin)),
            accounts: None,
            expires: None,
            unix_name: None,
            email: None,
            sends: None,
            oidc: None,
        };
        let users = FIRST_ADMIN.parse().into_iter().map(|name| (Written(name), admin.clone()));
        let new_site = SiteFile { users: Some(users.collect()), ..SiteFile::empty() };
        let mut present = SiteFile { settings: None, ..current.file.clone() };
        for (name, view) in &current.group_users {
            // An expiry keeps it from counting as the last administrator, as at the site.
            let expires = Some(Written(WrittenTime(Timestamp(u64::MAX >> 20))));
            let user = UserEntry { expires, ..user_entry(view) };
            present.users.get_or_insert_default().insert(Written(name.clone()), user);
        }
        for step in plan::steps(&new_site, &present, &SiteCosts::default()) {
            for request in &step.requests {
                // The site may have what today's rules refuse. That is not the file's fault.
                let _ = self.rehearse(request);
            }
        }
    }

    fn rehearse(&mut self, request: &SiteRequest) -> Result<(), Fault> {
        let at = self.at;
        let command = match request {
            SiteRequest::Settings(request) => return self.check_settings(request).map_err(invalid),
            SiteRequest::Account(request) => return self.set_account(request),
            SiteRequest::Weights(request) => {
                Command::SetWeights(SetWeights { weights: request.weights.clone(), at: None })
            }
            SiteRequest::Costs(request) => {
                Command::SetCosts(SetCosts { request: request.clone(), at })
            }
            SiteRequest::Lend(request) => {
                let rules = request.all.clone().map(|all| all.rules).unwrap_or_default();
                Command::ReplaceLendRules(ReplaceLendRules { rules, checkpoints: Vec::new(), at })
            }
            SiteRequest::RemoveAccount(request) => {
                Command::RemoveQuota(RemoveQuota { account: request.account.clone() })
            }
            SiteRequest::Prices(request) => {
                Command::SetPrices(SetPrices { prices: request.prices.clone() })
            }
            SiteRequest::AddUser(request) => self.addition(request),
            SiteRequest::User(change) => {
                Command::UpdateUser(UpdateUser { change: *change.clone() })
            }
            SiteRequest::RemoveUser(user) => {
                let user = user.clone();
                Command::RemoveUser(RemoveUser { user, cancel_jobs: false, call: None, at })
            }
            SiteRequest::Sso(change) => {
                change.provider.iter().try_for_each(check_provider)?;
                Command::SetSso(SetSso { change: *change.clone(), at })
            }
        };
        self.apply(&command)
    }

    fn apply(&mut self, command: &Command) -> Result<(), Fault> {
        if let (Reply::Refused(fault), _) = apply(&mut self.state, command) {
            return Err(fault);
        }
        Ok(())
    }

    fn check_settings(&self, request: &SiteSetRequest) -> Result<(), String> {
        request.terms.onto(&self.settings.terms).check()?;
        if let Some(isolation) = &self.settings.isolation {
            request.isolation.onto(&isolation.policy).check()?;
        }
        if request.terms.heard_percent_min.is_some_and(|percent| percent > 100) {
            return Err("`heardPercentMin` is at most 100".into());
        }
        if request.network_check_nodes == Some(1) {
            return Err("`networkCheckNodes` is at least 2, or 0 for no checks".into());
        }
        if request.token_ttl_max.is_some_and(|ttl| ttl > REUSABLE_TTL_MAX) {
            return Err(format!("`tokenTtlMax` is at most {}", written_span(REUSABLE_TTL_MAX)));
        }
        Ok(())
    }

    fn set_account(&mut self, request: &SetQuotaRequest) -> Result<(), Fault> {
        let SetQuotaRequest { account, limit, weight, .. } = request.clone();
        self.apply(&Command::SetQuota(SetQuota { account: account.clone(), limit, weight }))?;
        self.apply(&Command::SetPriorities(SetPriorities {
            account: account.clone(),
            max: request.priority_max,
            default: request.priority_default,
            removes_default: request.removes_priority_default,
        }))?;
        let line = account.line().filter_map(|it| self.state.quotas.get(&it));
        let max = Priorities::of(line).max;
        if request.priority_default.is_some_and(|default| default > max) {
            return Err(invalid(format!("`priorityDefault` is above the highest priority, {max}")));
        }
        Ok(())
    }

    fn addition(&self, request: &UserAdd) -> Command {
        let UserAdd { user, role, accounts, expires_at, open_id, unix_name, .. } = request.clone();
        let at = self.at;
        let token = NewToken {
            key: KeyId(self.state.revision.0.into()),
            public_key: Blob::default(),
            expires_at: at,
            is_reusable: false,
            role: None,
        };
        let rights = UserRights { role, accounts, expires_at, accepts_unknown_keys: false };
        Command::AddUser(AddUser { user, rights, open_id, token, at, unix_name })
    }
}

fn invalid(message: String) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}
