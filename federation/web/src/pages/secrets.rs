//! `/secrets`: the secrets of the user's accounts. `assets/secrets.js` sends a value to the HTTP API.

use askama::Template;
use federation_client::display::{age, texts};
use specs::wire::client::Empty;
use specs::wire::method::{Method, rpc};
use specs::wire::secret::SecretView;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::action::Action;

const ROWS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "secrets.html")]
struct SecretsPage {
    rows: Vec<SecretRow>,
    omitted: usize,
    may_set: bool,
    default_account: String,
}

struct SecretRow {
    secret: SecretView,
    peers: String,
    age: String,
    /// Absent if the user may not change the secret.
    remove: Option<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let mut secrets = request.client().call(rpc::SecretList, &Empty {}).await?.secrets;
    if let Some(account) = request.account()? {
        secrets.retain(|secret| secret.account.is_within(&account));
    }
    let page = SecretsPage {
        omitted: secrets.len().saturating_sub(ROWS_MAX),
        rows: secrets.into_iter().take(ROWS_MAX).map(|secret| row(request, secret)).collect(),
        may_set: request.may_call(Method::SecretSet),
        default_account: request.user.accounts.first().map(ToString::to_string).unwrap_or_default(),
    };
    screen("Secrets", &page)
}

fn row(request: &PageRequest, secret: SecretView) -> SecretRow {
    let user = &request.user;
    let is_own =
        user.sees_all_accounts || user.accounts.iter().any(|own| secret.account.is_within(own));
    let may_change = is_own && request.may_call(Method::SecretRemove);
    SecretRow {
        peers: texts(&secret.shared_with).join(", "),
        age: age(secret.updated_at, request.now),
        remove: may_change.then(|| Action::remove_secret(&secret)),
        secret,
    }
}
