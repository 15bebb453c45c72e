//! The attributes of the objects that a command changes, before and after it.
//!
//! The output is hashed into the state. A change of a name or a format here needs a new site
//! version.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Write};

use specs::id::{
    AccountId, ControllerId, DataName, GpuIndex, JobId, KeyId, NodeId, ReservationName, SiteId,
    TokenId, UserId,
};
use specs::isolation::network::list_text;
use specs::usage::PriceScope;
use specs::version::ClusterVersion;
use specs::wire::client::{AuditObject, AuditValue, BucketEndpoint, BucketKeyNames, CreditRequest};

use super::subject::{Subject, subjects};
use crate::apply::effect::SecretUseEvent;
use crate::command::{AdmitJobs, Command, Reply};
use crate::state::access::KeyHolder;
use crate::state::{CredentialKey, State};

/// The length of `job/job_…`.
const JOB_NAME_BYTES: usize = 40;

/// The attributes of an object, by name. Empty if it does not exist.
#[derive(Default)]
struct AuditAttributes(BTreeMap<String, String>);

/// The objects of one command, with their attributes before it.
pub(super) struct Capture<'a>(Vec<(Subject<'a>, AuditAttributes)>);

impl<'a> Capture<'a> {
    pub(super) fn before(state: &State, command: &'a Command) -> Self {
        let subjects = subjects(state, command).into_vec().into_iter();
        Self(subjects.map(|subject| with_attributes(state, subject)).collect())
    }

    pub(super) fn into_names(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(subject, _)| subject.to_string())
    }

    /// Appends each object with the attributes that the command has changed.
    pub(super) fn finish(self, state: &State, reply: &Reply, objects: &mut Vec<AuditObject>) {
        for (subject, before) in self.0 {
            if let Subject::Admission(admit) = subject {
                objects.push(admission(admit, reply));
                continue;
            }
            let values = difference(&before, &attributes(state, &subject));
            objects.push(AuditObject { name: subject.to_string(), values, refusal: String::new() });
        }
    }
}

fn with_attributes<'a>(state: &State, subject: Subject<'a>) -> (Subject<'a>, AuditAttributes) {
    let found = attributes(state, &subject);
    (subject, found)
}

/// Submissions are most of the log, so this reads no table and allocates little.
fn admission(admit: &AdmitJobs, reply: &Reply) -> AuditObject {
    let mut values = Vec::new();
    let mut first = admit.jobs.first();
    if let Reply::Jobs { jobs, repeated } = reply {
        first = jobs.first();
        if !repeated && let Some(account) = admit.spec.account() {
            values.push(created("account", account.as_str().into()));
        }
        if !repeated && jobs.len() > 1 {
            values.push(created("elements", jobs.len().to_string()));
        }
    }
    let mut name = String::with_capacity(JOB_NAME_BYTES);
    if let Some(id) = first {
        // Writing to a string does not fail.
        let _ = write!(name, "job/{id}");
    }
    AuditObject { name, values, refusal: String::new() }
}

/// Each secret of the event, with its purpose.
pub(super) fn used_secrets(event: &SecretUseEvent) -> Vec<AuditObject> {
    let values = event.purpose.iter().map(|(name, value)| created(name, value.clone()));
    let objects = event.secrets.iter().map(|key| AuditObject {
        name: Subject::Secret(key).to_string(),
        values: values.clone().collect(),
        refusal: String::new(),
    });
    objects.collect()
}

pub(super) fn created(name: &str, value: String) -> AuditValue {
    AuditValue { name: name.into(), before: None, after: Some(value) }
}

fn difference(before: &AuditAttributes, after: &AuditAttributes) -> Vec<AuditValue> {
    let names: BTreeSet<&String> = before.0.keys().chain(after.0.keys()).collect();
    let values = names.into_iter().map(|name| AuditValue {
        name: name.clone(),
        before: before.0.get(name).cloned(),
        after: after.0.get(name).cloned(),
    });
    values.filter(|value| value.before != value.after).collect()
}

fn attributes(state: &State, subject: &Subject<'_>) -> AuditAttributes {
    let mut found = AuditAttributes::default();
    // An object that does not exist has no attributes.
    let _ = match subject {
        Subject::Admission(_) | Subject::FurtherJobs(_) => None,
        Subject::Job(id) => found.of_job(state, *id),
        Subject::Node(id) => found.of_node(state, id),
        Subject::Gpu(node, index) => found.of_gpu(state, node, *index),
        Subject::Token(id) => found.of_token(state, *id),
        Subject::Peer(id) => found.of_peer(state, id),
        Subject::Home(id) => found.of_peer(state, id),
        Subject::Controller(id) => found.of_controller(state, *id),
        Subject::Account(id) => found.of_account(state, id),
        Subject::Price(scope) => found.of_price(state, scope),
        Subject::Credit(request) => found.of_credit(state, request),
        Subject::Reservation(name) => found.of_reservation(state, name),
        Subject::DataSet(name) => found.of_data_set(state, name),
        Subject::User(name) => found.of_user(state, name),
        Subject::EndpointKey(id) => found.of_endpoint_key(state, *id),
        Subject::Share(endpoint) => state.shares.get(&endpoint.label()).map(|share| {
            found.set("shared_with", share.audience.text(&endpoint.account));
        }),
        Subject::Key(id) => found.of_key(state, *id),
        Subject::RegistryLogin(key) => found.of_registry_login(state, key),
        Subject::Secret(key) => state.secrets.get(*key).map(|secret| {
            found.set_list("shared_with", &secret.shared_with);
            found.set("updated_ms", secret.value.updated_at.0);
        }),
        Subject::Store(name) => state.stores.get(*name).map(|store| {
            found.set("key", store.key);
            found.set("draining", store.is_draining);
        }),
        Subject::Endpoint(name) => state.endpoints.get(*name).map(|it| found.of_endpoint(it)),
        Subject::Authority => state.authority.chain.next_key().map(|next| {
            found.set("number", state.authority.former.len());
            found.set("records", state.authority.chain.records.len());
            found.set("next_key", hex::encode(&next.0));
        }),
        Subject::Sso => found.of_sso(state),
        Subject::Site => found.of_site(state),
    };
    found
}

fn provider_prefix(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!("provider.{name}.") }
}

impl AuditAttributes {
    fn set(&mut self, name: &str, value: impl fmt::Display) {
        self.0.insert(name.into(), value.to_string());
    }

    fn set_some(&mut self, name: &str, value: Option<impl fmt::Display>) {
        if let Some(value) = value {
            self.set(name, value);
        }
    }

    fn set_list(&mut self, name: &str, values: impl IntoIterator<Item = impl fmt::Display>) {
        let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
        if !values.is_empty() {
            self.set(name, values.join(","));
        }
    }

    fn set_keys(&mut self, state: &State, holder: &KeyHolder) {
        // Each session has an entry of its own.
        let keys = state.keys_of(holder).filter(|(_, record)| record.sign_in.is_none());
        self.set_list("keys", keys.map(|(id, _)| id));
    }

    fn of_job(&mut self, state: &State, id: JobId) -> Option<()> {
        let job = state.jobs.get(&id)?;
        self.set("cancelled", job.cancel);
        let restarted = job.attempts.last().filter(|attempt| attempt.is_restarted);
        self.set_some("restarted_attempt", restarted.map(|attempt| attempt.epoch));
        let requeued = job.attempts.last().filter(|attempt| attempt.is_requeued);
        self.set_some("requeued_attempt", requeued.map(|attempt| attempt.epoch));
        self.set("time_limit_ms", job.spec.time_limit());
        self.set_some("held", job.is_held().then_some(true));
        let signal = crate::apply::user_signal::of_job(state, job).last();
        self.set_some(
            "signal",
            signal.map(|it| format!("{} at revision {}", it.signal.number, it.revision.0)),
        );
        Some(())
    }

    fn of_node(&mut self, state: &State, id: &NodeId) -> Option<()> {
        let node = state.nodes.get(id)?;
        self.set("drained", node.draining);
        self.set_some("failed_network_check", node.failed_check().map(|it| it.why.as_str()));
        self.set_some("reason", node.drained.as_ref().map(|note| &note.why));
        self.set_some("deadline_ms", node.drained.as_ref().map(|note| note.evicts_at));
        self.set_some("failures", Some(node.history.failures().count()).filter(|it| *it > 0));
        self.set("reboot", state.reboots.contains(id));
        self.set("leases", state.leases_of(id).count());
        self.set_keys(state, &KeyHolder::Node(id.clone()));
        Some(())
    }

    fn of_gpu(&mut self, state: &State, node: &NodeId, index: GpuIndex) -> Option<()> {
        let gpu = state.nodes.get(node)?.gpus.iter().find(|gpu| gpu.info.index == index)?;
        self.set_some("withheld", gpu.withheld.as_ref());
        self.set_some("burn_in", gpu.burn_in_request.as_ref().map(|request| request.tier));
        Some(())
    }

    fn of_endpoint_key(&mut self, state: &State, id: KeyId) -> Option<()> {
        let key = state.endpoint_keys.get(&id)?;
        self.set("account", &key.endpoint.account);
        self.set("endpoint", &key.endpoint.name);
        self.set("user", &key.user);
        self.set_some("name", Some(&key.name).filter(|name| !name.is_empty()));
        self.set_some("expires_ms", key.expires_at.map(|end| end.0));
        Some(())
    }

    fn of_token(&mut self, state: &State, id: TokenId) -> Option<()> {
        let token = state.tokens.get(&id)?;
        self.set("kind", token.kind);
        self.set("for", &token.bound);
        self.set("expires_ms", token.expires_at);
        Some(())
    }

    fn of_peer(&mut self, state: &State, id: &SiteId) -> Option<()> {
        let peer = state.peers.get(id)?;
        self.set("country", peer.country);
        self.set_some("announced_country", peer.announced_country);
        self.set_list("addresses", &peer.addresses);
        self.set_some("former_keys", Some(peer.keys.former.len()).filter(|count| *count > 0));
        if let Some(peering) = state.peerings.get(id) {
            self.set("stage", peering.stage);
            self.set_some("deadline_ms", peering.deadline.map(|at| at.0));
            self.set("recalls", peering.recalls);
        }
        self.set_some("link_mbit_per_second", state.links.get(id).map(|it| it.mbit_per_second));
        Some(())
    }

    fn of_controller(&mut self, state: &State, id: ControllerId) -> Option<()> {
        self.set_keys(state, &KeyHolder::Controller(id));
        let controller = state.controllers.get(&id)?;
        self.set("address", &controller.address);
        self.set_some("replaces", controller.replaces);
        Some(())
    }

    fn of_account(&mut self, state: &State, id: &AccountId) -> Option<()> {
        let uid = state.identities.get(id).map(|identity| identity.uid);
        self.set_some("pool_uid", uid.filter(|uid| *uid != 0));
        self.set_some("storage_max_bytes", state.storage_limits.get(id));
        if let Some(budget) = state.budgets.get(id) {
            self.set_some("budget_gpu_micros", budget.gpu_micros);
            self.set_some("budget_nano_euros", budget.nano_euros);
            self.set_some("budget_since_ms", budget.since);
            self.set_some("budget_mode", budget.is_hard.then_some("stop"));
        }
        let quota = state.quotas.get(id)?;
        self.set("weight", quota.weight);
        self.set_some("priority_max", quota.priority_max);
        self.set_some("priority_default", quota.priority_default);
        self.set_some("cpus_max", quota.cpus_max);
        self.set_some("price_max_micro_euro", quota.price_max);
        for limit in &quota.limits {
            let class = limit.class.as_ref().map_or("all", |class| class.as_str());
            self.set(&format!("guaranteed.{class}"), limit.guaranteed);
            self.set_some(&format!("max.{class}"), limit.max);
        }
        Some(())
    }

    fn of_price(&mut self, state: &State, scope: &PriceScope) -> Option<()> {
        let kind = if scope.is_spilled { "spilled" } else { "tenant" };
        let class = scope.class.as_ref().map_or("all", |class| class.as_str());
        self.set(&format!("{kind}_price_micro_euro.{class}"), state.prices.get(scope)?);
        Some(())
    }

    fn of_credit(&mut self, state: &State, request: &CreditRequest) -> Option<()> {
        let credit = state.credits.get(&request.key)?;
        let id = &credit.key.id;
        if credit.reversed_at.is_some() {
            self.set(&format!("credit.{id}.reversal"), &request.reason);
            return None;
        }
        self.set(&format!("credit.{id}.nano_euros"), credit.amount.nano_euros);
        self.set(&format!("credit.{id}.gpu_micros"), credit.amount.gpu_micros);
        self.set(&format!("credit.{id}.reason"), &credit.reason);
        Some(())
    }

    fn of_reservation(&mut self, state: &State, name: &ReservationName) -> Option<()> {
        let reservation = state.reservations.get(name)?;
        self.set("account", &reservation.account);
        self.set_list("nodes", &reservation.nodes);
        self.set("start_ms", reservation.start);
        self.set("end_ms", reservation.end);
        self.set("repetitions", reservation.later.len());
        self.set("evicts", reservation.evicts);
        self.set_some("maintenance", reservation.is_maintenance.then_some(true));
        Some(())
    }

    fn of_data_set(&mut self, state: &State, name: &DataName) -> Option<()> {
        if let Some(pushed) = state.pushed_sets.get(name) {
            self.set("owner", &pushed.owner);
            self.set_some("version", pushed.versions.last().map(|version| version.number));
            self.set_list("readers", &pushed.readers);
            self.set_list("owner_countries", &pushed.rules.countries);
            self.set_list("owner_sites", &pushed.rules.sites);
        }
        let set = state.data_sets.get(name)?;
        self.set("bytes", set.bytes);
        self.set("held", set.held);
        self.set_some("account", set.account.as_ref());
        self.set_list("countries", &set.countries);
        self.set_list("sites", &set.sites);
        Some(())
    }

    fn of_user(&mut self, state: &State, name: &UserId) -> Option<()> {
        let user = state.users.get(name)?;
        self.set("role", user.rights.role);
        self.set_list("accounts", &user.rights.accounts);
        self.set_some("expires_ms", user.rights.expires_at);
        self.set("known_keys_only", !user.rights.accepts_unknown_keys);
        self.set_some("unix_name", user.unix_name.as_ref());
        self.set_some("email", Some(&user.email).filter(|email| !email.is_empty()));
        self.set_some("sends", user.sends);
        self.set_some("oidc_issuer", user.open_id.as_ref().map(|it| &it.issuer));
        self.set_some("oidc_subject", user.open_id.as_ref().map(|it| &it.subject));
        if user.follows_groups && state.version >= ClusterVersion::KEY_ROTATION {
            self.set("group_rights", if user.is_suspended { "suspended" } else { "active" });
        }
        self.set_list("groups", user.profile.iter().flat_map(|it| &it.groups));
        self.set_keys(state, &KeyHolder::User(name.clone()));
        Some(())
    }

    fn of_key(&mut self, state: &State, id: KeyId) -> Option<()> {
        let record = state.keys.get(&id)?;
        match &record.holder {
            KeyHolder::User(name) => self.set("user", name),
            KeyHolder::Node(name) => self.set("node", name),
            KeyHolder::Controller(id) => self.set("controller", id),
        }
        self.set("kind", record.kind);
        self.set_some("role", record.role);
        self.set_some("name", Some(&record.name).filter(|name| !name.is_empty()));
        self.set_some("expires_ms", record.expires_at);
        Some(())
    }

    fn of_sso(&mut self, state: &State) -> Option<()> {
        for mapping in &state.sso.mappings {
            let group = format!("{}group.{}", provider_prefix(&mapping.provider), mapping.group);
            self.set(&format!("{group}.role"), mapping.role);
            self.set_list(&format!("{group}.accounts"), &mapping.accounts);
            self.set_some(
                &format!("{group}.subgroups"),
                mapping.includes_subgroups.then_some(true),
            );
        }
        for provider in state.sso.providers() {
            let prefix = provider_prefix(&provider.name);
            self.set(&format!("{prefix}issuer"), &provider.issuer);
            self.set(&format!("{prefix}client_id"), &provider.client_id);
            self.set(&format!("{prefix}groups_claim"), &provider.groups_claim);
            self.set(&format!("{prefix}trusts_names"), provider.trusts_names);
            self.set_some(&format!("{prefix}role_max"), provider.role_max);
            self.set_list(&format!("{prefix}accounts"), &provider.accounts);
            self.set_list(&format!("{prefix}scopes"), &provider.scopes);
            self.set_some(&format!("{prefix}user_info"), provider.skips_user_info.then_some(false));
            for (name, text) in
                [("label", &provider.label), ("groups_separator", &provider.groups_separator)]
            {
                self.set_some(&format!("{prefix}{name}"), (!text.is_empty()).then_some(text));
            }
        }
        self.set("suspended_users", state.users.values().filter(|it| it.is_suspended).count());
        self.set("sign_in_within_ms", state.sso.sign_in_within?);
        Some(())
    }

    fn of_site(&mut self, state: &State) -> Option<()> {
        let site = state.site.as_ref()?;
        self.set("version", state.version.0);
        self.set("country", site.country);
        for (name, listed) in state.listed_sites.iter() {
            let value = format!("{} sha256:{}", listed.country, hex::encode(&listed.key_hash.0));
            self.set(&format!("listed.{name}"), value);
        }
        self.set("revocations", state.revocations.len());
        self.set_some("recovery", state.recovering);
        self.set("node_lease_ms", site.terms.node_lease);
        self.set("loan_term_ms", site.terms.loan_term);
        self.set("suspect_node_after_ms", site.terms.suspect_node_after);
        self.set("suspect_peer_after_ms", site.terms.suspect_peer_after);
        self.set("grant_idle_ms", site.terms.grant_idle);
        self.set("grant_term_ms", site.terms.grant_term);
        self.set("heard_percent_min", site.terms.heard_percent_min);
        self.set("spill_after_ms", site.terms.spill_after);
        if state.version >= ClusterVersion::REPAIRS {
            self.set("repair_preemption", state.repairs_preempt_equal_priority);
        }
        self.set_some("network_check_nodes", state.network_check_nodes);
        if let Some(notebooks) = &state.notebook_settings {
            self.set_list("notebook_images", &notebooks.images);
            self.set("notebook_command", &notebooks.command);
            self.set("notebook_idle_limit_ms", notebooks.idle_limit);
        }
        self.set_some("token_ttl_max_ms", state.access.token_ttl_max);
        for rule in &site.lend {
            let peer = rule.to.as_ref().map_or("all", SiteId::as_str);
            let class = rule.class.as_ref().map_or("all", |class| class.as_str());
            self.set_list(&format!("lend.{peer}.{class}"), [rule.gpus_max, rule.keep_free]);
            let Some(terms) = rule.terms else { continue };
            self.set_some(&format!("lend.{peer}.{class}.notice_ms"), terms.notice);
            self.set(&format!("lend.{peer}.{class}.min_run_ms"), terms.min_run);
            self.set(&format!("lend.{peer}.{class}.weight"), terms.weight);
        }
        self.of_isolation(state);
        self.of_health_limits(state);
        self.of_costs(state);
        self.of_weights(state);
        Some(())
    }

    fn of_endpoint(&mut self, endpoint: &BucketEndpoint) {
        let BucketEndpoint { server, country, buckets, keys, .. } = endpoint;
        self.set("url", &server.url);
        self.set("region", &server.region);
        self.set("virtual_hosted", server.is_virtual_hosted);
        self.set_some("ca", (!server.ca.is_empty()).then(|| blake3::hash(server.ca.as_bytes())));
        self.set("country", country);
        self.set_list("buckets", buckets);
        self.set_list("secrets", keys.iter().flat_map(BucketKeyNames::all));
    }

    fn of_registry_login(&mut self, state: &State, key: &CredentialKey) -> Option<()> {
        let login = state.registry_logins.get(key)?;
        self.set("username", &login.username);
        self.set_list("shared_with", &login.shared_with);
        self.set("updated_ms", login.updated_at.0);
        Some(())
    }

    fn of_isolation(&mut self, state: &State) {
        if state.version < ClusterVersion::ISOLATION {
            return;
        }
        let policy = state.isolation();
        self.set("run_as", &policy.run_as);
        self.set("uid_range", policy.uids);
        self.set("guests", policy.guests);
        if state.version >= ClusterVersion::SESSIONS {
            self.set("guest_sessions", policy.guest_sessions());
        }
        if state.version >= ClusterVersion::BILLING {
            self.set("names_at_peers", policy.names_at_peers());
        }
        if state.version >= ClusterVersion::V35 {
            self.set("credentials_at_peers", policy.credentials_at_peers());
        }
        if state.version >= ClusterVersion::TENANT_SEPARATION {
            self.set("job_networks", policy.network.mode());
            self.set("site_networks", list_text(&policy.network.site_networks));
            self.set("jobs_may_reach", list_text(&policy.network.jobs_may_reach));
            self.set("guests_may_reach", list_text(&policy.network.guests_may_reach));
        }
    }

    fn of_health_limits(&mut self, state: &State) {
        let Some(limits) = &state.health_limits else { return };
        for (name, bound) in [
            ("retests", &limits.retests),
            ("admissions", &limits.admissions),
            ("quarantined", &limits.quarantined),
        ] {
            self.set(name, format_args!("{} {}", bound.value, bound.unit));
        }
        self.set("quarantines", limits.quarantines);
        self.set("withholds_outliers", limits.withholds_outliers);
    }

    fn of_costs(&mut self, state: &State) {
        let Some(costs) = &state.signals else { return };
        for price in &costs.prices {
            let class = price.class.as_ref().map_or("all", |class| class.as_str());
            self.set(&format!("price_micro_euro.{class}"), price.signal.value);
        }
        self.set_some("energy", costs.energy.as_ref().map(|figure| figure.value));
        self.set_some("pue", costs.pue.as_ref().map(|figure| figure.value));
        self.set_some("carbon", costs.carbon.as_ref().map(|figure| figure.value));
        self.set_some("water", costs.water.as_ref().map(|figure| figure.value));
    }

    fn of_weights(&mut self, state: &State) {
        let Some(weights) = &state.weights else { return };
        self.set("weight.wait_micro_euro", weights.wait);
        self.set("weight.price_permille", weights.price_permille);
        self.set("weight.energy_permille", weights.energy_permille);
        self.set("weight.carbon_micro_euro", weights.carbon);
        self.set("weight.water_micro_euro", weights.water);
        self.set("weight.gpu_watts", weights.gpu_watts);
        self.set("weight.stale_after_ms", weights.stale_after);
        self.set("weight.unknown_wait_ms", weights.unknown_wait);
        self.set("weight.work_rate_micro", weights.work_rate_micro);
        self.set("weight.patience_max_ms", weights.patience_max);
        self.set_some("weight.price_max_micro_euro", weights.price_max);
    }
}
