//! The reusable tokens of the caller.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::client::ApiTokenView;

use super::{CellStyle, Item, Listed, to_json};
use crate::api_tokens::NewApiToken;
use crate::display::{age, local};

document! {
    /// A reusable token, without its secret.
    pub struct ApiTokenDocument(view: &ApiTokenView) {
        id: String = view.id.to_string(),
        name: Option<String> = Some(view.name.clone()).filter(|name| !name.is_empty()),
        user: String = view.user.to_string(),
        /// The lower of its own role and its user's.
        role: &'static str = view.role.as_str(),
        /// The id of the key, session or token that created it; null if an admin issued it.
        created_with: Option<String> = view.creator.map(|key| key.to_string()),
        /// Milliseconds since 1970.
        created_ms: u64 = view.created_at.0,
        /// Milliseconds since 1970.
        expires_ms: u64 = view.expires_at.0,
        expired: bool = view.has_expired,
    }
}

document! {
    /// A token that was just created.
    pub struct NewApiTokenDocument(new: &NewApiToken) {
        /// The secret. No later answer contains it.
        token: String = new.text.clone(),
        #[serde(flatten)]
        details: ApiTokenDocument = ApiTokenDocument::from(&new.view),
    }
}

impl Listed for ApiTokenView {
    const KIND: &'static str = "ApiToken";
    const HEADERS: &'static [&'static str] = &["ID", "NAME", "ROLE", "STATE", "AGE", "EXPIRES"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.id),
            Item::maybe(Some(&self.name).filter(|name| !name.is_empty())),
            Item::of(self.role),
            if self.has_expired {
                Item::of("expired")
            } else {
                Item::with(CellStyle::Good, "valid")
            },
            Item::of(age(self.created_at, now)),
            Item::of(local(self.expires_at)),
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn json(&self) -> Value {
        to_json(ApiTokenDocument::from(self))
    }
}
