//! `/endpoints`: the addresses of exposed jobs, and their keys. `assets/tokens.js` creates a key.

use askama::Template;
use federation_client::display::texts;
use federation_client::endpoint_keys;
use federation_client::jobs::show::select;
use specs::wire::client::{Empty, EndpointKeyView};
use specs::wire::endpoint::EndpointView;
use specs::wire::method::{Method, rpc};

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::job_table::last_outcome;
use crate::widgets::state::{Badge, badge};
use crate::widgets::text::{Moment, moment};

const ROWS_MAX: usize = 200;
/// Most addresses on the first screen.
const ADDRESSES_MAX: usize = 8;
/// Most endpoints whose newest job is looked up.
const OUTCOMES_MAX: usize = 8;

#[derive(Template)]
#[template(path = "endpoints.html")]
struct EndpointsPage {
    endpoints: Vec<EndpointRow>,
    keys: Vec<EndpointKeyRow>,
    omitted: usize,
    may_add: bool,
    /// The form's initial values.
    name: String,
    account: String,
}

struct EndpointRow {
    view: EndpointView,
    sites: String,
    /// How the last attempt of its newest job has ended, if that job is pending.
    outcome: String,
    audience: String,
    share: Option<Action>,
}

struct EndpointKeyRow {
    key: EndpointKeyView,
    state: Badge,
    expiry: Option<Moment>,
    revoke: Action,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let account = request.account()?;
    let mut views = request.client().call(rpc::ExposedList, &Empty {}).await?.endpoints;
    views.retain(|view| account.as_ref().is_none_or(|it| view.endpoint.account.is_within(it)));
    let keys = endpoint_keys::list(request.client(), None, account).await?.keys;
    let first = views.iter().map(|view| &view.endpoint).find(|endpoint| endpoint.user.is_none());
    let mut page = EndpointsPage {
        name: first.map(|endpoint| endpoint.name.to_string()).unwrap_or_default(),
        account: first.map(|endpoint| endpoint.account.to_string()).unwrap_or_default(),
        omitted: views.len().saturating_sub(ROWS_MAX) + keys.len().saturating_sub(ROWS_MAX),
        endpoints: views.into_iter().take(ROWS_MAX).map(|it| endpoint_row(request, it)).collect(),
        keys: keys.into_iter().take(ROWS_MAX).map(key_row).collect(),
        may_add: request.may_call(Method::EndpointKeyAdd),
    };
    let pending = Vec::from_iter(page.endpoints.iter_mut().filter(|row| row.view.pending > 0));
    for row in pending.into_iter().take(OUTCOMES_MAX) {
        let id = row.view.newest_job.to_string();
        let found = select(request.client(), &id).await.unwrap_or_default();
        row.outcome = found.iter().filter(|it| !it.state.is_terminal()).map(last_outcome).collect();
    }
    screen("Endpoints", &page)
}

fn endpoint_row(request: &PageRequest, mut view: EndpointView) -> EndpointRow {
    // The browser is signed in at this server, which need not be the one that the site names.
    if let Some(domain) = &request.server.apps_domain {
        view.url = domain.origin(view.endpoint.label().as_str());
    }
    EndpointRow {
        sites: texts(&view.sites).join(", "),
        outcome: String::new(),
        audience: audience_text(&view),
        share: share_action(request, &view),
        view,
    }
}

pub(super) fn audience_text(view: &EndpointView) -> String {
    let Some(share) = &view.share else { return "its submitter only".into() };
    format!("{} and {}", share.submitter, share.audience.text(&view.endpoint.account))
}

/// A personal server has only one user.
pub(super) fn share_action(request: &PageRequest, view: &EndpointView) -> Option<Action> {
    let may_share =
        view.has_own_job && view.endpoint.user.is_none() && !request.server.browser.is_personal;
    (may_share && request.may_call(Method::ExposedShare)).then(|| Action::share(view))
}

/// The name and the address of each running endpoint that the user can open.
pub(super) async fn open_addresses(request: &mut PageRequest) -> ApiResult<Vec<(String, String)>> {
    let Some(domain) = request.server.apps_domain.clone() else { return Ok(Vec::new()) };
    let views = request.client().call(rpc::ExposedList, &Empty {}).await?.endpoints;
    let user = &request.user;
    let open = views.iter().filter(|view| {
        let audience = view.share.as_ref().map(|share| &share.audience);
        let is_invited = audience.is_some_and(|it| it.has_account || it.users.contains(&user.user));
        view.running > 0 && (view.has_own_job || is_invited)
    });
    let endpoints = open.take(ADDRESSES_MAX).map(|view| &view.endpoint);
    Ok(endpoints.map(|it| (it.name.to_string(), domain.origin(it.label().as_str()))).collect())
}

fn key_row(key: EndpointKeyView) -> EndpointKeyRow {
    EndpointKeyRow {
        state: if key.refusal.is_empty() {
            badge("fit", "valid")
        } else {
            badge("cancelled", "refused")
        },
        expiry: key.expires_at.map(moment),
        revoke: Action::revoke_key(&key),
        key,
    }
}
