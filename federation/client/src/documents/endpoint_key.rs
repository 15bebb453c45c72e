//! The bearer keys of endpoints.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::client::EndpointKeyView;

use super::{CellStyle, Item, Listed, to_json};
use crate::display::{age, local};
use crate::endpoint_keys::NewEndpointKey;

document! {
    /// A key for one endpoint, without its secret.
    pub struct EndpointKeyDocument(view: &EndpointKeyView) {
        id: String = view.id.to_string(),
        name: Option<String> = Some(view.name.clone()).filter(|name| !name.is_empty()),
        endpoint: String = view.endpoint.name.to_string(),
        account: String = view.endpoint.account.to_string(),
        /// The user that has created it.
        user: String = view.user.to_string(),
        /// True for an admin's key. Any other reaches only the jobs of its user.
        reaches_all_replicas: bool = view.enters_all,
        /// Milliseconds since 1970.
        created_ms: u64 = view.created_at.0,
        /// Milliseconds since 1970; null if it does not expire.
        expires_ms: Option<u64> = view.expires_at.map(|end| end.0),
        /// Why it is refused at present; null if it is valid.
        refusal: Option<String> = Some(view.refusal.clone()).filter(|why| !why.is_empty()),
    }
}

document! {
    /// A key that was just added.
    pub struct NewEndpointKeyDocument(new: &NewEndpointKey) {
        /// The secret. No later answer contains it.
        key: String = new.text.clone(),
        #[serde(flatten)]
        details: EndpointKeyDocument = EndpointKeyDocument::from(&new.view),
    }
}

impl Listed for EndpointKeyView {
    const KIND: &'static str = "EndpointKey";
    const HEADERS: &'static [&'static str] =
        &["ID", "NAME", "ENDPOINT", "ACCOUNT", "USER", "AGE", "EXPIRES", "STATE"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.id),
            Item::maybe(Some(&self.name).filter(|name| !name.is_empty())),
            Item::of(&self.endpoint.name),
            Item::of(&self.endpoint.account),
            Item::of(&self.user),
            Item::of(age(self.created_at, now)),
            Item::maybe(self.expires_at.map(local)),
            if self.refusal.is_empty() {
                Item::with(CellStyle::Good, "valid")
            } else {
                Item::of(&self.refusal)
            },
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn json(&self) -> Value {
        to_json(EndpointKeyDocument::from(self))
    }
}
