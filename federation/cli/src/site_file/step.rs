//! One step of `apply`: the requests that change one object, and how they are shown and sent.

use std::collections::BTreeSet;
use std::fmt;

use fabric_quic::redeem::login::UnregisteredToken;
use federation_client::Client;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use serde::Serialize;
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::id::UserId;
use specs::jobfile::Path;
use specs::site::SiteSetRequest;
use specs::text::error_chain;
use specs::unit::Millis;
use specs::wire::client::{
    LendRuleRequest, RemoveQuotaRequest, SetCostsRequest, SetQuotaRequest, SetWeightsRequest,
    SsoChange, TenantPrices, TokenRequest, UserAdd, UserRemove, UserSet,
};
use specs::wire::method::{Method, rpc};

use super::desired::to_tree;

#[derive(Debug)]
pub(super) struct ApplyStep {
    /// Such as `account acme`.
    pub(super) object: String,
    /// Its entry in the file.
    pub(super) path: Path,
    pub(super) action: StepAction,
    pub(super) fields: Vec<FieldChange>,
    pub(super) requests: Vec<SiteRequest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepAction {
    Create,
    Change,
    Remove,
}

#[derive(Debug, Serialize)]
pub(super) struct FieldChange {
    /// Such as `limits.all.max`.
    name: String,
    before: Option<Value>,
    after: Option<Value>,
}

/// The requests of today's commands, so that permissions and audit entries are the same.
#[derive(Debug)]
pub(super) enum SiteRequest {
    Settings(Box<SiteSetRequest>),
    Weights(SetWeightsRequest),
    Costs(SetCostsRequest),
    Lend(LendRuleRequest),
    Account(Box<SetQuotaRequest>),
    RemoveAccount(RemoveQuotaRequest),
    Prices(TenantPrices),
    AddUser(Box<UserAdd>),
    User(Box<UserSet>),
    RemoveUser(UserId),
    Sso(Box<SsoChange>),
}

impl ApplyStep {
    /// None if the two entries are equal. The step has no requests yet.
    pub(super) fn between<T: Serialize + PartialEq>(
        object: String,
        path: Path,
        before: Option<&T>,
        after: Option<&T>,
    ) -> Option<Self> {
        let action = match (before, after) {
            _ if before == after => return None,
            (None, _) => StepAction::Create,
            (_, None) => StepAction::Remove,
            (Some(_), Some(_)) => StepAction::Change,
        };
        let [before, after] = [before, after].map(|entry| entry.map(to_tree));
        let mut fields = Vec::new();
        compare("", before.as_ref(), after.as_ref(), &mut fields);
        Some(Self { object, path, action, fields, requests: Vec::new() })
    }

    pub(super) fn sending(self, requests: Vec<SiteRequest>) -> Self {
        Self { requests, ..self }
    }

    pub(super) fn json(&self) -> Value {
        json!({ "object": self.object, "action": self.action.verb(), "fields": self.fields })
    }

    /// Such as `create account acme`.
    pub(super) fn summary(&self) -> String {
        format!("{} {}", self.action.verb(), self.object)
    }
}

/// Lists the values of two trees that differ.
fn compare(name: &str, before: Option<&Value>, after: Option<&Value>, all: &mut Vec<FieldChange>) {
    let mappings: Vec<_> = before.into_iter().chain(after).filter_map(Value::as_object).collect();
    if mappings.is_empty() && before != after {
        all.push(FieldChange { name: name.into(), before: before.cloned(), after: after.cloned() });
    }
    for key in mappings.iter().flat_map(|it| it.keys()).collect::<BTreeSet<_>>() {
        let inner = if name.is_empty() { key.clone() } else { format!("{name}.{key}") };
        compare(&inner, before.and_then(|it| it.get(key)), after.and_then(|it| it.get(key)), all);
    }
}

impl StepAction {
    fn verb(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Change => "change",
            Self::Remove => "remove",
        }
    }
}

impl fmt::Display for ApplyStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        for FieldChange { name, before, after } in &self.fields {
            let [before, after] = [before, after].map(|value| value.as_ref().map(value_text));
            match (before, after) {
                (Some(before), Some(after)) => write!(f, "\n  ~ {name}: {before} -> {after}")?,
                (None, Some(after)) => write!(f, "\n  + {name}: {after}")?,
                (before, None) => write!(f, "\n  - {name}: {}", before.unwrap_or_default())?,
            }
        }
        Ok(())
    }
}

fn value_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.escape_debug().to_string())
}

impl SiteRequest {
    pub(super) fn method(&self) -> Method {
        match self {
            Self::Settings(_) => Method::SiteSet,
            Self::Weights(_) => Method::WeightsSet,
            Self::Costs(_) => Method::SignalsSet,
            Self::Lend(_) => Method::LendSet,
            Self::Account(_) => Method::QuotaSet,
            Self::RemoveAccount(_) => Method::QuotaRemove,
            Self::Prices(_) => Method::PriceSet,
            Self::AddUser(_) => Method::UserAdd,
            Self::User(_) => Method::UserSet,
            Self::RemoveUser(_) => Method::UserRemove,
            Self::Sso(_) => Method::SsoSet,
        }
    }

    /// What an operator has to know after such a request.
    pub(super) fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Settings(request) => request.terms.node_lease.or(request.terms.loan_term).and(Some(
                "make a backup now: restoring one with shorter timeouts would restart jobs too early",
            )),
            Self::AddUser(_) => {
                Some("a new user logs in with single sign-on, or with `federation user token NAME`")
            }
            Self::RemoveAccount(_) => {
                Some("a removed account keeps its files until `federation account rm NAME --purge`")
            }
            Self::Weights(_)
            | Self::Costs(_)
            | Self::Lend(_)
            | Self::Account(_)
            | Self::Prices(_)
            | Self::User(_)
            | Self::RemoveUser(_)
            | Self::Sso(_) => None,
        }
    }

    pub(super) async fn send(&self, client: &mut Client) -> Outcome<()> {
        match self {
            Self::Settings(request) => _ = client.call(rpc::SiteSet, request).await?,
            Self::Weights(request) => _ = client.call(rpc::WeightsSet, request).await?,
            Self::Costs(request) => _ = client.call(rpc::SignalsSet, request).await?,
            Self::Lend(request) => _ = client.call(rpc::LendSet, request).await?,
            Self::Account(request) => _ = client.call(rpc::QuotaSet, request).await?,
            Self::RemoveAccount(request) => _ = client.call(rpc::QuotaRemove, request).await?,
            Self::Prices(request) => _ = client.call(rpc::PriceSet, request).await?,
            Self::User(request) => _ = client.call(rpc::UserSet, request).await?,
            Self::AddUser(request) => {
                let secret = UnregisteredToken::generate(client.env())
                    .map_err(|error| Failure::internal(error_chain(&error)))?;
                let request =
                    UserAdd { token: unused_token(secret.public_key()), ..*request.clone() };
                client.call(rpc::UserAdd, &request).await?;
            }
            Self::RemoveUser(user) => {
                let request = UserRemove { user: user.clone(), key: None, cancel_jobs: false };
                let jobs = client.call(rpc::UserRemove, &request).await?.active_jobs;
                if jobs > 0 {
                    note(&format!("note: {jobs} jobs of {user} continue"));
                }
            }
            Self::Sso(request) => {
                let remarks = client.call(rpc::SsoSet, request).await?.remarks;
                remarks.iter().for_each(|remark| note(&format!("warning: {remark}")));
            }
        }
        Ok(())
    }
}

/// A new user needs a token. This one expires at once, because the output may be a public log.
pub(super) fn unused_token(public_key: Blob) -> TokenRequest {
    TokenRequest { public_key, ttl: Millis(1), is_reusable: false, role: None }
}
