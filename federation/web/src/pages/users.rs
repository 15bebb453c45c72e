//! `/users`: the site's users, and the people whose sign-in was refused.

use askama::Template;
use federation_client::display::texts;
use specs::codec::Message;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{UserRole, UserView};
use specs::wire::method::Method;

use super::request::{PageAnswer, PageRequest, screen};
use crate::api::users::{RefusedSignIn, read_refusals, read_users};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::dialog_field::DialogField;
use crate::widgets::text::{Moment, counted, link, moment};

const ROWS_MAX: usize = 100;
/// A search of the audit log is kept for this many times its duration.
const REFUSALS_FACTOR: u64 = 50;
const REFUSALS_SPAN_MAX: Millis = Millis(60_000);
const ROLES: &[(&str, &str)] = &[
    ("viewer", "viewer: reads"),
    ("submitter", "submitter: runs jobs in its accounts"),
    ("operator", "operator: also manages nodes, quotas and prices"),
    ("admin", "admin: may do everything"),
];

#[derive(Template)]
#[template(path = "users.html")]
struct UsersPage {
    headline: String,
    add: Option<Action>,
    refused: Vec<RefusedRow>,
    filter: String,
    rows: Vec<UserRow>,
    omitted: usize,
}

struct RefusedRow {
    claims: String,
    at: Moment,
    admit: Option<Action>,
}

struct UserRow {
    view: UserView,
    accounts: String,
    sign_in: &'static str,
    actions: Vec<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let mut users = read_users(request.client()).await?;
    let refused = refusals(request, &users).await?;
    let may_change = request.may_call(Method::UserAdd);
    let headline =
        format!("The site has {}.", counted(users.len().try_into().unwrap_or(u32::MAX), "user"));
    let filter = request.parameters.text("q").to_owned();
    users.retain(|view| {
        let accounts = texts(&view.rights.accounts);
        accounts
            .iter()
            .map(String::as_str)
            .chain([view.user.as_str()])
            .any(|it| it.contains(&filter))
    });
    let effect = "The new user gets a token, with which it signs in to this page for 90 days.";
    let page = UsersPage {
        headline,
        add: may_change.then(|| {
            with_new_user(Action::new("add-user", "Add a user", "/api/v1/users".into(), effect))
        }),
        refused: refused.into_iter().map(|it| refused_row(it, may_change)).collect(),
        filter,
        omitted: users.len().saturating_sub(ROWS_MAX),
        rows: users.into_iter().take(ROWS_MAX).map(|view| user_row(view, may_change)).collect(),
    };
    screen("Users", &page)
}

/// The refused people who are no users.
pub(super) async fn refusals(
    request: &mut PageRequest,
    users: &[UserView],
) -> ApiResult<Vec<RefusedSignIn>> {
    let mut refusals = cached_refusals(request).await?;
    refusals.retain(|refusal| !refusal.is_admitted(users));
    Ok(refusals)
}

pub(super) async fn cached_refusals(request: &mut PageRequest) -> ApiResult<Vec<RefusedSignIn>> {
    let key = request.user.encode();
    let clock = request.client().env().clock.clone();
    let begun = clock.now();
    if let Some(known) = request.caches.refusals.get(&key, begun) {
        return Ok(known);
    }
    let found = read_refusals(request.client()).await?;
    let span = clock.now().since(begun).times(REFUSALS_FACTOR).min(REFUSALS_SPAN_MAX);
    request.caches.refusals.insert(&request.session.tenant, key, found.clone(), clock.now(), span);
    Ok(found)
}

fn with_new_user(action: Action) -> Action {
    action
        .with(DialogField::text("user", "User name", "").such_as("ada").required())
        .with(DialogField::text("role", "Role", "submitter").among(ROLES).always())
        .with(DialogField::text("accounts", "Accounts", "").such_as("acme"))
}

fn refused_row(refusal: RefusedSignIn, may_change: bool) -> RefusedRow {
    let RefusedSignIn { oidc_issuer, oidc_subject, claims, refused_ms } = refusal;
    let route =
        link("/api/v1/users", &[("oidc_issuer", &oidc_issuer), ("oidc_subject", &oidc_subject)]);
    let effect = format!(
        "The person signs in as this user from now on, whatever their groups are. Names are what the \
         provider has sent, so confirm with the person that the subject {oidc_subject} is theirs."
    );
    let action = Action::new(format!("admit-{refused_ms}"), "Admit", route, &effect);
    RefusedRow {
        claims,
        at: moment(Timestamp(refused_ms)),
        admit: may_change.then(|| with_new_user(action)),
    }
}

fn user_row(view: UserView, may_change: bool) -> UserRow {
    let sign_in = match &view.open_id {
        _ if view.is_suspended => "suspended",
        Some(_) if view.follows_groups => "provider, with rights from groups",
        Some(_) => "provider",
        None => "token",
    };
    let is_changeable = may_change && view.rights.role != UserRole::Gateway;
    UserRow {
        accounts: texts(&view.rights.accounts).join(", "),
        sign_in,
        actions: if is_changeable { user_actions(&view) } else { Vec::new() },
        view,
    }
}

fn user_actions(view: &UserView) -> Vec<Action> {
    let name = &view.user;
    let route = format!("/api/v1/users/{name}");
    let effect = if view.follows_groups {
        "After a change of the role or the accounts, the user's groups no longer decide its rights."
    } else {
        "The change applies within seconds, also to open pages."
    };
    let change = Action::new(format!("change-{name}"), "Change", route.clone(), effect)
        .asking(format!("Change {name}"))
        .with(DialogField::text("role", "Role", view.rights.role.as_str()).among(ROLES))
        .with(DialogField::text("accounts", "Accounts", texts(&view.rights.accounts).join(", ")))
        .with(DialogField::text("email", "E-mail", &view.email));
    let effect = "Whoever has it acts as this user for 90 days. Earlier tokens stay valid.";
    let token = Action::new(format!("token-{name}"), "New token", format!("{route}/token"), effect);
    let effect = "Its tokens and keys stop working. Its accounts keep their jobs and files.";
    let remove = Action::new(format!("remove-{name}"), "Remove", format!("{route}/remove"), effect)
        .asking(format!("Remove {name}?"))
        .with(DialogField::switch("cancel_jobs", "Also cancel its jobs", false));
    vec![change, token.asking(format!("Create a token for {name}?")), remove]
}
