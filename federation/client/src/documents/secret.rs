//! Secrets, without their values.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::wire::secret::SecretView;

use super::{Item, Listed, to_json};
use crate::display::{age, joined, moment_ms, texts};

document! {
    /// A secret of an account, without its value.
    pub struct SecretDocument(view: &SecretView) {
        name: String = view.name.to_string(),
        account: String = view.account.to_string(),
        /// The peers that may receive it with a job.
        shared_with: Vec<String> = texts(&view.shared_with),
        /// When its value was last set, in milliseconds since 1970.
        updated_ms: Option<u64> = moment_ms(view.updated_at),
    }
}

impl Listed for SecretView {
    const KIND: &'static str = "Secret";
    const HEADERS: &'static [&'static str] = &["SECRET", "ACCOUNT", "SHARED WITH", "AGE"];

    fn row(&self, now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.name),
            Item::of(&self.account),
            Item::maybe(Some(joined(&self.shared_with)).filter(|peers| !peers.is_empty())),
            Item::of(age(self.updated_at, now)),
        ]
    }

    fn name(&self) -> String {
        self.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(SecretDocument::from(self))
    }
}
