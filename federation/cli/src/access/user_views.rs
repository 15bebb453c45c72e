//! The table and JSON forms of users and of the caller.

use federation_client::display::local;
use federation_client::documents::user::accounts_text;
use specs::id::SiteId;
use specs::unit::Timestamp;
use specs::wire::client::{KeyView, PrincipalView, UserView, provider_name};

pub(super) fn user_details(view: &UserView) -> Vec<(&'static str, String)> {
    let rights = &view.rights;
    let mut details = vec![
        ("User", view.user.to_string()),
        ("Role", rights.role.to_string()),
        ("Accounts", accounts_text(&rights.accounts)),
        ("Expires", expiry_text(rights.expires_at)),
    ];
    details.extend(view.unix_name.iter().map(|name| ("Unix name", name.to_string())));
    details.extend(view.address().map(|address| ("E-mail", address.clone())));
    details.extend(view.sends.map(|channel| ("Sends", format!("notifications by {channel}"))));
    if let Some(identity) = &view.open_id {
        details.push(("OpenID", format!("{} at {}", identity.subject, identity.issuer)));
    }
    if let Some(profile) = &view.profile {
        let facts = [
            ("Provider", provider_name(&profile.provider).to_owned()),
            ("Name there", profile.name.clone()),
            ("Full name", profile.full_name.clone()),
            ("Groups", profile.groups.join(", ")),
            ("Signed in", local(profile.signed_in_at)),
        ];
        details.extend(facts.into_iter().filter(|(_, text)| !text.is_empty()));
    }
    if view.follows_groups || view.profile.is_some() {
        details.push(("Rights", origin_text(view)));
    }
    if rights.accepts_unknown_keys {
        details.push(("Other keys", "recorded on their first use".into()));
    }
    details.extend(view.keys.iter().map(|key| ("Key", key_text(key))));
    details
}

pub(super) fn principal_details(
    view: &PrincipalView,
    site: &SiteId,
) -> Vec<(&'static str, String)> {
    let scope = if view.sees_all_accounts { "all accounts" } else { "its accounts" };
    let mut details = vec![
        ("User", view.user.to_string()),
        ("Site", site.to_string()),
        ("Role", view.role.to_string()),
        ("Accounts", accounts_text(&view.accounts)),
        ("Sees", format!("the jobs of {scope}")),
        ("Credential", view.key.as_ref().map_or_else(|| "certificate".into(), key_text)),
        ("Expires", expiry_text(view.expires_at)),
    ];
    details.extend(view.sign_in_by.map(|end| ("Sign in by", local(end))));
    details.push(("May call", view.methods.join(" ")));
    details
}

fn origin_text(view: &UserView) -> String {
    if !view.follows_groups {
        return "set by an admin".into();
    }
    if view.is_suspended {
        return "suspended until a sign-in with a mapped group".into();
    }
    let until = view.sign_in_by.map(|end| format!(", until {} without a sign-in", local(end)));
    format!("from groups{}", until.unwrap_or_default())
}

fn expiry_text(expires_at: Option<Timestamp>) -> String {
    expires_at.map_or_else(|| "never".into(), local)
}

fn key_text(key: &KeyView) -> String {
    let role = key.role.map(|role| format!(", role {role}")).unwrap_or_default();
    let kind = if key.is_session { "session" } else { key.kind.as_str() };
    let until = match key.expires_at {
        // The site ends a session by setting its expiry before its beginning.
        Some(end) if end < key.added_at => ", ended".into(),
        Some(end) => format!(", until {}", local(end)),
        None => String::new(),
    };
    let name = if key.name.is_empty() { String::new() } else { format!(" {}", key.name) };
    format!("{} ({}{name}, added {}{role}{until})", key.id, kind, local(key.added_at))
}
