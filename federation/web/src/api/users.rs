//! Users, and the people whose sign-in was refused. The requests are those of `federation user`.

use axum::response::Response;
use fabric_quic::pki::{PkiError, pin_of};
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::TokenKind;
use federation_client::Client;
use federation_client::documents::to_json;
use federation_client::documents::user::parse_role;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use specs::fault::FaultCode;
use specs::id::{AccountId, UserId};
use specs::text::error_chain;
use specs::unit::Millis;
use specs::wire::client::{
    AccountList, AuditEntry, AuditList, Empty, OpenIdIdentity, SsoSettings, TokenRegistered,
    TokenRequest, UserAdd, UserList, UserRemove, UserSet, UserToken, UserView, UserViews,
    provider_name,
};
use specs::wire::method::{Method, rpc};

use super::amounts::span;
use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, Parameters};
use crate::response;

/// As for `user token --reusable`.
const TOKEN_SPAN: Millis = Millis(90 * 86_400_000);
const REFUSAL_SPAN: Millis = Millis(14 * 86_400_000);
/// Most pages of the audit log that are searched for refusals.
const AUDIT_PAGES_MAX: usize = 8;
const REFUSALS_MAX: usize = 100;

/// A new user, or a new token of a user.
#[derive(Serialize, JsonSchema)]
pub(crate) struct UserTokenDocument {
    user: String,
    /// It signs in to the page, and is shown only once. Null for a user of a provider.
    token: Option<String>,
    warnings: Vec<String>,
}

/// A person whom a provider has identified, and who is no user.
#[derive(Clone, Serialize, JsonSchema)]
pub(crate) struct RefusedSignIn {
    pub(crate) oidc_issuer: String,
    pub(crate) oidc_subject: String,
    /// The name and the groups that the provider has sent.
    pub(crate) claims: String,
    /// The last try, in milliseconds since 1970.
    pub(crate) refused_ms: u64,
}

pub(crate) async fn read_users(client: &mut Client) -> ApiResult<Vec<UserView>> {
    Ok(read_all_pages(client).await?.users)
}

async fn read_all_pages(client: &mut Client) -> ApiResult<UserViews> {
    let mut users: Vec<UserView> = Vec::new();
    loop {
        let query = UserList { user: None, after: users.last().map(|view| view.user.clone()) };
        let page = client.call(rpc::UserList, &query).await?;
        users.extend(page.users);
        if !page.has_more {
            return Ok(UserViews { users, ..page });
        }
    }
}

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = read_all_pages(&mut request.session.client).await?;
    Ok(response::list(&views.users, Some(views.revision)))
}

pub(crate) async fn add(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let client = &mut request.session.client;
    let role = parameters.get_with("role", parse_role)?;
    let open_id = identity(parameters)?;
    let secret = UnregisteredToken::generate(client.env()).map_err(|error| internal(&error))?;
    // Each new user has a token. That of a provider's user expires at once.
    let ttl = if open_id.is_some() { Millis(1) } else { TOKEN_SPAN };
    let new = UserAdd {
        user: parameters.required("user")?,
        role: role.ok_or_else(|| ApiError::invalid("the parameter `role` is missing"))?,
        accounts: parameters.get_with("accounts", accounts)?.unwrap_or_default(),
        expires_at: None,
        open_id,
        unix_name: None,
        token: TokenRequest { public_key: secret.public_key(), ttl, is_reusable: true, role: None },
    };
    let registered = client.call(rpc::UserAdd, &new).await?;
    token_response(client, new.open_id.is_none().then_some(secret), &new.user, &registered)
}

pub(crate) async fn add_token(request: &mut ApiRequest) -> ApiResult<Response> {
    let client = &mut request.session.client;
    let secret = UnregisteredToken::generate(client.env()).map_err(|error| internal(&error))?;
    let ttl = request.parameters.get_with("ttl", span)?.unwrap_or(TOKEN_SPAN);
    let token =
        TokenRequest { public_key: secret.public_key(), ttl, is_reusable: true, role: None };
    let new = UserToken { user: request.parameters.required("user")?, token };
    let registered = client.call(rpc::UserToken, &new).await?;
    token_response(client, Some(secret), &new.user, &registered)
}

pub(crate) async fn set(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let email: Option<String> = parameters.get("email")?;
    let change = UserSet {
        role: parameters.get_with("role", parse_role)?,
        accounts: parameters
            .get_with("accounts", accounts)?
            .map(|accounts| AccountList { accounts }),
        email: email.map(|text| if text == "none" { String::new() } else { text }),
        ..UserSet::unchanged(parameters.required("user")?)
    };
    let changed = request.session.client.call(rpc::UserSet, &change).await?;
    Ok(response::done_with(account_warnings(&changed.new_accounts)))
}

pub(crate) async fn remove(request: &mut ApiRequest) -> ApiResult<Response> {
    let user = request.parameters.required("user")?;
    let removal =
        UserRemove { user, key: None, cancel_jobs: request.parameters.flag("cancel_jobs")? };
    let jobs = request.session.client.call(rpc::UserRemove, &removal).await?.active_jobs;
    let warning = format!("jobs of {} continue: {jobs}", removal.user);
    Ok(response::done_with(Vec::from_iter((jobs > 0 && !removal.cancel_jobs).then_some(warning))))
}

pub(crate) async fn refused(request: &mut ApiRequest) -> ApiResult<Response> {
    let client = &mut request.session.client;
    let users = read_users(client).await?;
    let mut refusals = read_refusals(client).await?;
    refusals.retain(|refusal| !refusal.is_admitted(&users));
    Ok(response::document("RefusedSignInList", json!({ "items": refusals }), None))
}

/// The newest refusal of each person in the audit log, the newest first.
pub(crate) async fn read_refusals(client: &mut Client) -> ApiResult<Vec<RefusedSignIn>> {
    let settings = client.call(rpc::SsoShow, &Empty {}).await?;
    let mut query = AuditList {
        since: client.env().clock.wall().before(REFUSAL_SPAN),
        user: String::new(),
        verb: Method::SsoSignIn.as_str().into(),
        before: 0,
        limit: 0,
    };
    let mut refusals: Vec<RefusedSignIn> = Vec::new();
    for _ in (0..AUDIT_PAGES_MAX).filter(|_| settings.providers().next().is_some()) {
        let page = client.call(rpc::AuditList, &query).await?;
        for refusal in page.entries.iter().filter_map(|entry| refusal_of(entry, &settings)) {
            let is_new = refusals.iter().all(|it| it.identity() != refusal.identity());
            if is_new && refusals.len() < REFUSALS_MAX {
                refusals.push(refusal);
            }
        }
        if page.next == 0 {
            break;
        }
        query.before = page.next;
    }
    Ok(refusals)
}

/// An entry names its provider only at the beginning of its description of the claims.
fn refusal_of(entry: &AuditEntry, settings: &SsoSettings) -> Option<RefusedSignIn> {
    let object = entry.objects.first()?;
    let claims = object.values.iter().find(|value| value.name == "claims")?.after.clone()?;
    let provider = settings.providers().find(|provider| {
        claims.starts_with(&format!("the provider {:?} ", provider_name(&provider.name)))
    })?;
    Some(RefusedSignIn {
        oidc_issuer: provider.issuer.clone(),
        oidc_subject: object.name.strip_prefix("oidc/")?.to_owned(),
        claims,
        refused_ms: entry.at.0,
    })
}

impl RefusedSignIn {
    fn identity(&self) -> OpenIdIdentity {
        OpenIdIdentity { issuer: self.oidc_issuer.clone(), subject: self.oidc_subject.clone() }
    }

    pub(crate) fn is_admitted(&self, users: &[UserView]) -> bool {
        let identity = Some(self.identity());
        users.iter().any(|user| user.open_id == identity)
    }
}

fn token_response(
    client: &Client,
    secret: Option<UnregisteredToken>,
    user: &UserId,
    registered: &TokenRegistered,
) -> ApiResult<Response> {
    let pin = pin_of(client.env(), &client.ca()).map_err(|error| internal(&error))?;
    let site = client.site().clone();
    let token = secret.map(|it| it.into_token(TokenKind::Reusable, site, pin, user, registered));
    let document = UserTokenDocument {
        user: user.to_string(),
        token: token.map(|token| token.to_text()),
        warnings: account_warnings(&registered.new_accounts),
    };
    Ok(response::document("UserToken", to_json(document), None))
}

fn account_warnings(new: &[AccountId]) -> Vec<String> {
    new.iter().map(|account| format!("the account {account} is new, and has no limit")).collect()
}

fn identity(parameters: &Parameters) -> ApiResult<Option<OpenIdIdentity>> {
    match (parameters.get("oidc_issuer")?, parameters.get("oidc_subject")?) {
        (Some(issuer), Some(subject)) => Ok(Some(OpenIdIdentity { issuer, subject })),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => {
            Err(ApiError::invalid("`oidc_issuer` and `oidc_subject` need each other"))
        }
    }
}

fn accounts(text: &str) -> Result<Vec<AccountId>, String> {
    // A viewer without accounts reads those of all tenants, which must not happen by mistake.
    if text.trim_matches([',', ' ']).is_empty() {
        return Err("name accounts, or write `none`".into());
    }
    let mut accounts = Vec::new();
    for name in text.split([',', ' ']).filter(|name| !name.is_empty() && text != "none") {
        let account = AccountId::new(name).map_err(|error| error.to_string())?;
        if !accounts.contains(&account) {
            accounts.push(account);
        }
    }
    Ok(accounts)
}

fn internal(error: &PkiError) -> ApiError {
    ApiError::new(FaultCode::Internal, error_chain(error))
}
