//! Reads a person's names and groups from verified claims.

use serde_json::{Map, Value};

const TEXT_BYTES_MAX: usize = 255;
/// The claims that describe a token, not a person.
const PROTOCOL_CLAIMS: &[&str] = &[
    "acr",
    "amr",
    "at_hash",
    "aud",
    "auth_time",
    "azp",
    "c_hash",
    "exp",
    "iat",
    "iss",
    "jti",
    "nbf",
    "nonce",
    "sid",
    "typ",
];

/// A JSON object with a subject.
#[derive(Debug)]
pub struct Claims(pub(crate) Value);

impl Claims {
    /// Adds the claims that are absent or empty. The others stay, so they do not depend on whether
    /// the UserInfo endpoint answers.
    pub fn merge(&mut self, mut user_info: Self) {
        // `email_verified` holds only for the address beside it.
        if self.text("email").is_none() {
            self.0["email_verified"] = Value::Null;
        } else if self.0["email"] != user_info.0["email"] {
            user_info.0["email_verified"] = Value::Null;
        }
        fill(&mut self.0, &user_info.0);
    }

    #[must_use]
    pub fn subject(&self) -> &str {
        self.0["sub"].as_str().unwrap_or_default()
    }

    /// The user name, or else the verified e-mail address.
    #[must_use]
    pub fn user_name(&self) -> Option<&str> {
        let email = self.text("email").filter(|_| self.is_email_verified() == Some(true));
        self.text("preferred_username").or(self.text("upn")).or(email)
    }

    #[must_use]
    pub fn full_name(&self) -> Option<String> {
        if let Some(name) = self.text("name") {
            return Some(name.to_owned());
        }
        let parts = [self.text("given_name"), self.text("family_name")];
        let name = parts.into_iter().flatten().collect::<Vec<_>>().join(" ");
        (1..=TEXT_BYTES_MAX).contains(&name.len()).then_some(name)
    }

    /// The address, unless the provider calls it unverified. Some providers never say.
    #[must_use]
    pub fn email(&self) -> Option<&str> {
        self.text("email").filter(|_| self.is_email_verified() != Some(false))
    }

    /// True if UserInfo could add nothing to the person's names.
    #[must_use]
    pub fn has_profile(&self) -> bool {
        ["preferred_username", "name", "email"].iter().all(|claim| self.text(claim).is_some())
    }

    /// The values of a claim; dots in its name may select a nested one. None if it is absent.
    ///
    /// A text is split at `separator`, unless that is empty. "Domain Admins" is one group, so spaces
    /// separate by default only values that cannot contain any.
    #[must_use]
    pub fn groups(&self, claim: &str, separator: &str) -> Option<Vec<String>> {
        let value = self.value(claim);
        let Some(text) = value.as_str() else { return texts(value) };
        let is_word_list = claim.to_ascii_lowercase().starts_with("eduperson")
            || text.split_whitespace().all(|word| word.starts_with("urn:"));
        let separator = match separator {
            "" if is_word_list => " ",
            "" => return texts(value),
            given => given,
        };
        let parts = text.split(separator).map(str::trim).filter(|it| !it.is_empty());
        Some(parts.map(str::to_owned).collect())
    }

    /// True if the claim is not empty, and is neither a text nor a list of texts.
    #[must_use]
    pub fn has_other_form(&self, claim: &str) -> bool {
        let value = self.value(claim);
        let is_list = value.as_array().is_some_and(|items| items.iter().all(Value::is_string));
        let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
        !(is_list || value.is_string() || is_empty)
    }

    /// True if the provider refers to another source for the claim, as it does for too many groups.
    #[must_use]
    pub fn omits(&self, claim: &str) -> bool {
        !self.0["_claim_names"][claim].is_null()
            || (claim == "groups" && self.0["hasgroups"] == true)
    }

    /// The names of the claims about the person, in alphabetical order.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let members = self.0.as_object().into_iter().flatten();
        let mut names: Vec<String> = members
            .filter(|(name, value)| !value.is_null() && !PROTOCOL_CLAIMS.contains(&name.as_str()))
            .map(|(name, _)| name.clone())
            .collect();
        names.sort();
        names
    }

    fn value(&self, claim: &str) -> &Value {
        let nested = claim.split('.').fold(&self.0, |value, key| &value[key]);
        self.0.get(claim).filter(|it| !it.is_null()).unwrap_or(nested)
    }

    /// Some providers send the flag as a text.
    fn is_email_verified(&self) -> Option<bool> {
        let value = &self.0["email_verified"];
        value.as_bool().or_else(|| value.as_str()?.parse().ok())
    }

    fn text(&self, claim: &str) -> Option<&str> {
        let text = self.0[claim].as_str().filter(|it| !it.contains(char::is_control));
        text.filter(|it| (1..=TEXT_BYTES_MAX).contains(&it.len()))
    }
}

/// A list of texts, or one text.
pub(crate) fn texts(value: &Value) -> Option<Vec<String>> {
    if let Some(text) = value.as_str() {
        return Some(vec![text.into()]);
    }
    Some(value.as_array()?.iter().filter_map(Value::as_str).map(str::to_owned).collect())
}

/// The JSON parser limits the depth of this recursion.
fn fill(own: &mut Value, other: &Value) {
    if own.is_null() || own.as_str() == Some("") || own.as_array().is_some_and(Vec::is_empty) {
        own.clone_from(other);
    } else if own.is_object() {
        for (name, value) in other.as_object().into_iter().flatten() {
            fill(&mut own[name], value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn groups_are_a_list_a_text_or_joined_values() {
        let cases = [
            ("hd", "", json!({ "hd": "example.org" }), "example.org"),
            ("realm.roles", "", json!({ "realm": { "roles": ["a", 1] } }), "a"),
            ("https://id.example/g", "", json!({ "https://id.example/g": ["a"] }), "a"),
            ("groups", "", json!({ "groups": "Domain Admins" }), "Domain Admins"),
            ("groups", "", json!({ "groups": "urn:a urn:b" }), "urn:a|urn:b"),
            ("groups", "", json!({ "groups": "not urn:b" }), "not urn:b"),
            ("eduPersonAffiliation", "", json!({ "eduPersonAffiliation": "a b" }), "a|b"),
            ("groups", ",", json!({ "groups": "a b, c," }), "a b|c"),
            ("groups", " ", json!({ "groups": ["a b"] }), "a b"),
        ];
        for (claim, separator, claims, groups) in cases {
            assert_eq!(Claims(claims).groups(claim, separator).unwrap().join("|"), groups);
        }
        assert_eq!(Claims(json!({})).groups("groups", ""), None);
        let claims = Claims(json!({ "a": { "b": [] }, "c": [1] }));
        assert_eq!(
            ["a", "a.b", "c", "d"].map(|it| claims.has_other_form(it)),
            [true, false, true, false]
        );
    }

    #[test]
    fn user_info_fills_only_absent_and_empty_claims() {
        let mut claims = Claims(json!({ "a": ["1"], "b": [], "c": { "d": "1" }, "nonce": "n" }));
        claims.merge(Claims(json!({ "a": ["2"], "b": ["2"], "c": { "e": "2" }, "f": "2" })));
        let values = ["a", "b", "c.d", "c.e", "f"].map(|it| claims.groups(it, "").unwrap());
        assert_eq!(values.concat(), ["1", "2", "1", "2", "2"]);
        assert_eq!(claims.names(), ["a", "b", "c", "f"]);
    }

    #[test]
    fn a_verification_holds_only_for_its_own_address() {
        let mut claims = Claims(json!({ "email": "a@example.org" }));
        claims.merge(Claims(json!({ "email": "b@example.org", "email_verified": true })));
        assert_eq!(claims.user_name(), None);
        claims.merge(Claims(json!({ "email": "a@example.org", "email_verified": "true" })));
        assert_eq!(claims.user_name(), Some("a@example.org"));
    }

    #[test]
    fn unusable_names_are_skipped() {
        let claims = Claims(json!({
            "preferred_username": "", "upn": "ada@example.org", "name": "a\nb",
            "given_name": "Ada", "family_name": "King", "email": "a@b", "email_verified": false,
        }));
        assert_eq!(claims.user_name(), Some("ada@example.org"));
        assert_eq!(claims.full_name().unwrap(), "Ada King");
        assert_eq!(claims.email(), None);
    }
}
