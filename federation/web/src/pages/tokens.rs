//! `/tokens`: the user's own tokens. `assets/tokens.js` creates one through the HTTP API, so that no
//! page contains a secret.

use askama::Template;
use specs::jobfile::written_span;
use specs::unit::Millis;
use specs::wire::client::{ApiTokenView, Empty, PrincipalView, UserRole};
use specs::wire::method::rpc;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::state::{Badge, badge};
use crate::widgets::text::{Moment, moment};

const ROWS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "tokens.html")]
struct TokensPage {
    rows: Vec<TokenRow>,
    omitted: usize,
    may_create: bool,
    ttl_max: String,
    ttl_default: String,
    /// The user's own role is the first.
    roles: Vec<UserRole>,
}

struct TokenRow {
    token: ApiTokenView,
    state: Badge,
    expiry: Moment,
    /// Absent if the token has expired, or has a higher role than the caller.
    revoke: Option<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let views = request.client().call(rpc::ApiTokenList, &Empty {}).await?;
    let user = &request.user;
    let roles = UserRole::ALL.iter().rev().copied().filter(|role| user.role.includes(*role));
    let page = TokensPage {
        omitted: views.tokens.len().saturating_sub(ROWS_MAX),
        rows: views.tokens.into_iter().take(ROWS_MAX).map(|token| row(user, token)).collect(),
        may_create: views.ttl_max > Millis::ZERO,
        ttl_max: written_span(views.ttl_max),
        ttl_default: written_span(views.ttl_default),
        roles: roles.filter(|it| *it != UserRole::Submitter || !user.accounts.is_empty()).collect(),
    };
    screen("Tokens", &page)
}

fn row(user: &PrincipalView, token: ApiTokenView) -> TokenRow {
    let is_current = user.key.as_ref().is_some_and(|key| key.id == token.id);
    let may_revoke = !token.has_expired && user.role.includes(token.role);
    let word = if is_current { "signed in" } else { "valid" };
    TokenRow {
        state: if token.has_expired { badge("cancelled", "expired") } else { badge("fit", word) },
        expiry: moment(token.expires_at),
        revoke: may_revoke.then(|| Action::revoke_token(&token, is_current)),
        token,
    }
}
