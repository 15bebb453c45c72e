//! Verifies an ID token and its UserInfo: OpenID Connect Core 1.0, sections 3.1.3.7 and 5.3.2.

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;
use specs::fault::{Fault, FaultCode};
use specs::unit::{Millis, Timestamp};

use crate::claims::{Claims, texts};

/// How far the provider's clock may be ahead.
const CLOCK_SKEW: Millis = Millis(120_000);
/// The limit of the specification.
const SUBJECT_BYTES_MAX: usize = 255;

/// A provider's key set. Keys of unknown types are ignored.
#[derive(Debug, Deserialize)]
pub struct SigningKeys {
    keys: Vec<Value>,
}

/// What an ID token must state.
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub nonce: &'a str,
    pub now: Timestamp,
    pub age_max: Millis,
}

/// # Errors
/// `token-expired` for an old token, and `token-invalid` for any other that is not acceptable.
pub fn verify(token: &str, keys: &SigningKeys, expected: &Expected<'_>) -> Result<Claims, Fault> {
    let claims = signed_claims(token, keys, invalid)?;
    if claims["iss"] != expected.issuer {
        return Err(invalid("it is from another issuer"));
    }
    let audiences = texts(&claims["aud"]).unwrap_or_default();
    let is_for_client = match claims["azp"].as_str() {
        Some(party) => party == expected.client_id && audiences.iter().any(|it| it == party),
        None => audiences == [expected.client_id],
    };
    if !is_for_client {
        return Err(invalid("it was issued to another client"));
    }
    check_times(&claims, expected)?;
    if claims["nonce"] != expected.nonce {
        return Err(invalid("it belongs to another sign-in"));
    }
    let subject = claims["sub"].as_str().filter(|it| (1..=SUBJECT_BYTES_MAX).contains(&it.len()));
    let subject = subject.filter(|it| !it.contains(char::is_control));
    subject.ok_or_else(|| invalid("it has no usable subject"))?;
    Ok(Claims(claims))
}

/// Verifies the body of a UserInfo response, which is a JSON object or a signed JWT.
///
/// # Errors
/// `token-invalid` if it is neither, or is not about the subject of the ID token.
pub fn verify_user_info(
    body: &str,
    subject: &str,
    keys: &SigningKeys,
    expected: &Expected<'_>,
) -> Result<Claims, Fault> {
    let claims = match serde_json::from_str(body) {
        Ok(claims) => claims,
        Err(_) => signed_user_info(body.trim(), keys, expected)?,
    };
    let claims = Claims(claims);
    if claims.subject() != subject {
        return Err(invalid_user_info("its subject is not that of the ID token"));
    }
    Ok(claims)
}

/// Before its second errata, the specification did not require the issuer and the audience.
fn signed_user_info(
    token: &str,
    keys: &SigningKeys,
    expected: &Expected<'_>,
) -> Result<Value, Fault> {
    let claims = signed_claims(token, keys, invalid_user_info)?;
    if claims.get("iss").is_some_and(|issuer| issuer != expected.issuer) {
        return Err(invalid_user_info("it is from another issuer"));
    }
    if texts(&claims["aud"]).is_some_and(|all| all.iter().all(|it| it != expected.client_id)) {
        return Err(invalid_user_info("it was issued to another client"));
    }
    if moment(&claims["exp"]).is_some_and(|expires| expires <= expected.now) {
        return Err(invalid_user_info("it has expired"));
    }
    Ok(claims)
}

/// Checks only the signature. The library would read the system's clock for the other checks.
fn signed_claims(
    token: &str,
    keys: &SigningKeys,
    refuse: fn(&str) -> Fault,
) -> Result<Value, Fault> {
    let header =
        jsonwebtoken::decode_header(token).map_err(|_| refuse("it is not a signed JWT"))?;
    // The gateway knows the client's secret, and could sign such a token itself.
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err(refuse("it is signed with a shared secret")
            .with_hint("the operator selects RS256 or ES256 for this client at the provider"));
    }
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    let candidates = keys.keys.iter().filter_map(|key| Jwk::deserialize(key).ok()).filter(|key| {
        key.common.public_key_use != Some(PublicKeyUse::Encryption)
            && (header.kid.is_none() || key.common.key_id == header.kid)
    });
    let candidates = candidates.filter_map(|key| DecodingKey::from_jwk(&key).ok());
    let mut candidates = candidates.filter(|key| key.family() == header.alg.family());
    let verified = candidates.find_map(|key| jsonwebtoken::decode(token, &key, &validation).ok());
    verified.map(|it| it.claims).ok_or_else(|| refuse("no key of the provider has signed it"))
}

fn check_times(claims: &Value, expected: &Expected<'_>) -> Result<(), Fault> {
    let issued = moment(&claims["iat"]).ok_or_else(|| invalid("it has no time of issue"))?;
    let expires = moment(&claims["exp"]).ok_or_else(|| invalid("it has no expiry"))?;
    let hint = "sign in again; if this repeats, compare the clocks of provider and controllers";
    if expires <= expected.now || expected.now.since(issued) > expected.age_max {
        return Err(Fault::new(FaultCode::TokenExpired, "the ID token has expired").with_hint(hint));
    }
    let valid_from = moment(&claims["nbf"]).unwrap_or_default().max(issued);
    if valid_from.since(expected.now) > CLOCK_SKEW {
        return Err(invalid("its validity has not begun").with_hint(hint));
    }
    Ok(())
}

/// A number of seconds, which may have a fraction.
fn moment(value: &Value) -> Option<Timestamp> {
    let span = std::time::Duration::try_from_secs_f64(value.as_f64()?).ok()?;
    u64::try_from(span.as_millis()).ok().map(Timestamp)
}

fn invalid_user_info(why: &str) -> Fault {
    Fault::new(FaultCode::TokenInvalid, format!("the UserInfo response is refused: {why}"))
}

fn invalid(why: &str) -> Fault {
    Fault::new(FaultCode::TokenInvalid, format!("the ID token is refused: {why}"))
        .with_hint("sign in again")
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{Algorithm, EncodingKey, Header};
    use serde_json::json;

    use super::*;
    use crate::base64_url;

    const NOW: u64 = 1_800_000_000;
    const EXPECTED: Expected<'_> = Expected {
        issuer: "https://id.example",
        client_id: "spillway",
        nonce: "n",
        now: Timestamp(NOW * 1_000),
        age_max: Millis(600_000),
    };

    fn new_key() -> EncodingKey {
        EncodingKey::from_ec_der(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
        )
    }

    fn key_set(key: &EncodingKey) -> SigningKeys {
        let public = Jwk::from_encoding_key(key, Algorithm::ES256).unwrap();
        SigningKeys { keys: vec![json!({ "kty": "future" }), json!(public)] }
    }

    /// Valid claims with some changes. Null removes a claim.
    fn claims(changes: &Value) -> Value {
        let mut claims = json!({
            "iss": "https://id.example", "aud": "spillway", "sub": "1", "nonce": "n",
            "iat": NOW - 5, "exp": NOW + 300, "preferred_username": "ada", "groups": ["ml"],
        });
        let members = claims.as_object_mut().unwrap();
        members.extend(changes.as_object().unwrap().clone());
        members.retain(|_, value| !value.is_null());
        claims
    }

    fn sign(key: &EncodingKey, changes: &Value) -> String {
        jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims(changes), key).unwrap()
    }

    #[test]
    fn a_valid_token_yields_its_claims() {
        let key = new_key();
        let found = verify(&sign(&key, &json!({})), &key_set(&key), &EXPECTED).unwrap();
        assert_eq!(found.0, claims(&json!({})));
    }

    #[test]
    fn user_info_is_json_or_signed_and_has_the_subject_of_the_id_token() {
        let key = new_key();
        let keys = key_set(&key);
        let accepted = [
            json!({ "sub": "1" }).to_string(),
            sign(&key, &json!({ "aud": ["grafana", "spillway"] })) + "\n",
            sign(&key, &json!({ "iss": null, "aud": null, "exp": null })),
        ];
        for body in accepted {
            verify_user_info(&body, "1", &keys, &EXPECTED).unwrap();
        }
        let refused = [
            (json!({ "sub": "2" }).to_string(), "its subject"),
            (json!({ "groups": ["ml"] }).to_string(), "its subject"),
            ("[]".to_owned(), "its subject"),
            ("<html>".to_owned(), "not a signed JWT"),
            (sign(&key, &json!({ "sub": "2" })), "its subject"),
            (sign(&key, &json!({ "iss": "https://other.example" })), "another issuer"),
            (sign(&key, &json!({ "aud": "grafana" })), "another client"),
            (sign(&key, &json!({ "exp": NOW })), "has expired"),
            (sign(&new_key(), &json!({})), "no key of the provider"),
        ];
        for (body, why) in refused {
            let fault = verify_user_info(&body, "1", &keys, &EXPECTED).unwrap_err();
            assert!(fault.message.contains(why), "{body}: {}", fault.message);
        }
    }

    #[test]
    fn each_wrong_claim_is_refused() {
        let key = new_key();
        let cases = [
            (json!({ "iss": "https://id.example/other" }), "another issuer"),
            (json!({ "iss": null }), "another issuer"),
            (json!({ "aud": "grafana" }), "another client"),
            (json!({ "aud": null }), "another client"),
            (json!({ "aud": ["spillway", "grafana"] }), "another client"),
            (json!({ "aud": ["spillway", "grafana"], "azp": "grafana" }), "another client"),
            (json!({ "aud": "grafana", "azp": "spillway" }), "another client"),
            (json!({ "exp": NOW }), "has expired"),
            (json!({ "exp": null }), "no expiry"),
            (json!({ "iat": NOW - 601 }), "has expired"),
            (json!({ "iat": NOW + 121 }), "has not begun"),
            (json!({ "nbf": NOW + 121 }), "has not begun"),
            (json!({ "nonce": "m" }), "another sign-in"),
            (json!({ "nonce": null }), "another sign-in"),
            (json!({ "sub": "" }), "no usable subject"),
        ];
        for (changes, why) in cases {
            let fault = verify(&sign(&key, &changes), &key_set(&key), &EXPECTED).unwrap_err();
            assert!(fault.message.contains(why), "{changes}: {}", fault.message);
        }
    }

    #[test]
    fn only_a_key_of_the_provider_signs() {
        let keys = key_set(&new_key());
        let body = claims(&json!({}));
        let secret = EncodingKey::from_secret(&[7; 32]).unwrap();
        let unsigned =
            [r#"{"alg":"none"}"#, &body.to_string(), ""].map(|it| base64_url(it.as_bytes()));
        let tokens = [
            sign(&new_key(), &json!({})),
            jsonwebtoken::encode(&Header::new(Algorithm::HS256), &body, &secret).unwrap(),
            unsigned.join("."),
            String::new(),
        ];
        for token in tokens {
            assert_eq!(verify(&token, &keys, &EXPECTED).unwrap_err().code, FaultCode::TokenInvalid);
        }
    }
}
