//! Decides who enters an endpoint. See `specs/decisions/endpoints.md`.
//!
//! # Invariants
//! * A job receives no key, pass or token, and sets no cookie for another host.
//! * A page of another origin can use a visitor's pass only to follow a link.
//! * The answer to a stranger does not depend on whether the endpoint exists.

mod cache;
mod errors;
mod headers;

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, header};
use axum::response::Response;
use federation_client::endpoint_keys::key_digest;
use specs::fault::FaultCode;
use specs::id::{EndpointLabel, JobId, UserId};
use specs::unit::Millis;
use specs::wire::client::{EndpointCredential, PASS_SPAN};

use crate::browser::apps_domain::AppsDomain;
use crate::browser::pass::{self, CALLBACK_PATH, SIGN_IN_PATH};
use crate::browser::{Cookie, is_navigation, is_same_origin, local_path};
use crate::error::{ApiError, ApiResult};
use crate::request::{Parameters, ServerState};
use crate::widgets::layout::redirect;
use crate::widgets::text::link;
use cache::{ValidCredential, VisitorCache};
pub(crate) use errors::error_response;
use headers::CredentialKind;

const FAILURE_PATH: &str = "/.spillway-failure";
const NONCE_SPAN: Millis = Millis(600_000);
const KEY_HINT: &str = "send `Authorization: Bearer KEY` with a key from the Endpoints page or from `federation endpoint key add`";

pub(crate) struct EndpointAccess {
    server: Arc<ServerState>,
    cache: Arc<VisitorCache>,
}

specs::collections!(EndpointAccess: cache);

/// The sender of an admitted request.
#[derive(Clone)]
pub(crate) struct Visitor {
    credential: ValidCredential,
    kind: CredentialKind,
    /// The job that has answered this browser before.
    pub(crate) replica: Option<JobId>,
}

enum AccessDecision {
    Admit(Visitor),
    Answer(Box<Response>),
}

impl Visitor {
    /// True if the visitor may reach a job of this submitter, and learn its state.
    pub(crate) fn may_enter(&self, submitter: Option<&UserId>) -> bool {
        let holder = &self.credential.holder;
        holder.enters_all || submitter == Some(&holder.user)
    }

    /// False for the holder of a key, who need not be a user of the site.
    pub(crate) fn is_signed_in(&self) -> bool {
        matches!(self.kind, CredentialKind::Pass)
    }

    /// True if the job's submitter shares the address with the visitor.
    pub(crate) fn is_invited(&self) -> bool {
        self.credential.holder.is_invited
    }

    /// Completes when the visitor's key or pass is no longer valid.
    pub(crate) fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut validity = self.credential.validity.clone();
        async move {
            let _ = validity.changed().await;
        }
    }

    /// Limits the effects of a job's response to the job's own origin.
    pub(crate) fn clean_response(&self, response: &mut HeaderMap) {
        headers::clean_response(response, self.kind);
    }
}

impl EndpointAccess {
    pub(crate) fn new(server: Arc<ServerState>) -> Self {
        Self { cache: VisitorCache::start(server.clone()), server }
    }

    /// Admits a request and removes its credentials, or returns the complete answer to it.
    pub(crate) async fn admit(
        &self,
        label: &EndpointLabel,
        parts: &mut Parts,
    ) -> Result<Visitor, Box<Response>> {
        match self.decide(label, parts).await {
            Ok(AccessDecision::Admit(visitor)) => {
                headers::clean_request(&mut parts.headers, &self.domain().origin(label.as_str()));
                Ok(visitor)
            }
            Ok(AccessDecision::Answer(response)) => Err(response),
            Err(error) => Err(error_response(&parts.headers, &error).into()),
        }
    }

    fn domain(&self) -> &AppsDomain {
        self.server.apps_domain.as_ref().expect("only an apps domain has endpoints")
    }

    async fn decide(&self, label: &EndpointLabel, parts: &Parts) -> ApiResult<AccessDecision> {
        if parts.uri.path() == CALLBACK_PATH {
            return Ok(AccessDecision::Answer(self.finish_sign_in(label, parts).await.into()));
        }
        if parts.uri.path() == FAILURE_PATH {
            let message = "this sign-in has ended, or was begun in another browser";
            return Err(ApiError::new(FaultCode::TokenInvalid, message)
                .with_hint("allow cookies for this address, and open it again"));
        }
        if parts.method == Method::OPTIONS
            && parts.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
        {
            return Ok(AccessDecision::Answer(headers::preflight_response().into()));
        }
        let Some(key) = headers::endpoint_key(&parts.headers) else {
            return self.decide_by_pass(label, parts).await;
        };
        let id = EndpointCredential { label: label.clone(), digest: key_digest(key) }.id();
        let credential = self.cache.check(id).await?.ok_or_else(|| {
            let message = "the key is not valid: it has ended, or is not for this address";
            ApiError::new(FaultCode::TokenInvalid, message)
                .with_hint("see `federation endpoint key ls`")
        })?;
        Ok(AccessDecision::Admit(Visitor { credential, kind: CredentialKind::Key, replica: None }))
    }

    async fn decide_by_pass(
        &self,
        label: &EndpointLabel,
        parts: &Parts,
    ) -> ApiResult<AccessDecision> {
        check_initiator(parts, &self.domain().origin(label.as_str()))?;
        let cookie = self.server.browser.read(&parts.headers, Cookie::Pass);
        if let Some(credential) = self.check_pass(label, cookie.unwrap_or_default()).await? {
            let replica = self.server.browser.read(&parts.headers, Cookie::Replica);
            let replica = replica.and_then(|id| id.parse().ok());
            return Ok(AccessDecision::Admit(Visitor {
                credential,
                kind: CredentialKind::Pass,
                replica,
            }));
        }
        if is_navigation(parts) {
            return Ok(AccessDecision::Answer(self.begin_sign_in(label, parts).into()));
        }
        if cookie.is_some() {
            return Err(ApiError::new(FaultCode::TokenExpired, "the sign-in has ended")
                .with_hint("open this address in another tab to sign in again"));
        }
        Err(ApiError::new(FaultCode::TokenInvalid, "the request has no key for this address")
            .with_hint(KEY_HINT))
    }

    async fn check_pass(
        &self,
        label: &EndpointLabel,
        cookie: &str,
    ) -> ApiResult<Option<ValidCredential>> {
        let Some((nonce, code)) = cookie.split_once('.') else { return Ok(None) };
        self.cache.check(pass::credential(label, &pass::challenge(nonce), code).id()).await
    }

    fn begin_sign_in(&self, label: &EndpointLabel, parts: &Parts) -> Response {
        let browser = &self.server.browser;
        let fresh = hex::encode(self.server.access.env().random_bytes::<32>());
        // Tabs that sign in at the same time share the nonce.
        let nonce = browser.read(&parts.headers, Cookie::Nonce).unwrap_or(&fresh);
        let next = local_path(parts.uri.path_and_query().map_or("/", |path| path.as_str()));
        let challenge = pass::challenge(nonce);
        let path = link(
            SIGN_IN_PATH,
            &[("label", label.as_str()), ("challenge", &challenge), ("next", next)],
        );
        let mut response = redirect(&format!("{}{path}", self.domain().page_origin));
        browser.write(response.headers_mut(), Cookie::Nonce, nonce, NONCE_SPAN);
        response
    }

    /// Always redirects, because a job's script could read the code from a document's URL.
    async fn finish_sign_in(&self, label: &EndpointLabel, parts: &Parts) -> Response {
        let browser = &self.server.browser;
        let parameters = Parameters::from_query(parts.uri.query().unwrap_or_default());
        let Some(nonce) = browser.read(&parts.headers, Cookie::Nonce) else {
            return redirect(FAILURE_PATH);
        };
        let cookie = format!("{nonce}.{}", parameters.text("code"));
        if !matches!(self.check_pass(label, &cookie).await, Ok(Some(_))) {
            return redirect(FAILURE_PATH);
        }
        let mut response = redirect(local_path(parameters.text("next")));
        browser.write(response.headers_mut(), Cookie::Pass, &cookie, PASS_SPAN);
        response
    }
}

/// Checks the cause of a request to which the browser adds the pass by itself. Other endpoints are
/// of the same site, so `SameSite` does not stop their scripts.
fn check_initiator(parts: &Parts, origin: &str) -> ApiResult<()> {
    if !is_navigation(parts) && !is_same_origin(&parts.headers, |sender| sender == origin) {
        let message = "the request comes from a page of another origin";
        return Err(ApiError::new(FaultCode::Forbidden, message).with_hint(KEY_HINT));
    }
    // A worker controls its script's folder. In the root, it would see the code of each sign-in.
    if parts.headers.contains_key("service-worker") && parts.uri.path().rfind('/') == Some(0) {
        let message = "a service worker may not control the whole address";
        return Err(ApiError::new(FaultCode::Forbidden, message)
            .with_hint("serve its script from a subfolder"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn another_origin_uses_a_pass_only_to_follow_a_link() {
        let cases = [
            ("POST / sec-fetch-site=same-origin", true),
            ("GET / upgrade=websocket origin=https://a.example", true),
            ("GET / upgrade=websocket origin=https://b.example", false),
            ("GET / accept=text/html origin=null", false),
            ("GET / sec-fetch-site=same-site sec-fetch-dest=document", true),
            ("POST / sec-fetch-site=same-site sec-fetch-dest=document", false),
            ("GET / sec-fetch-site=same-site sec-fetch-dest=iframe accept=text/html", false),
            ("GET / sec-fetch-site=same-site sec-fetch-dest=script", false),
            ("GET /worker.js?a/b service-worker=script", false),
            ("GET /static/worker.js service-worker=script", true),
        ];
        for (text, is_accepted) in cases {
            let words: Vec<&str> = text.split(' ').collect();
            let mut request = Request::builder().method(words[0]).uri(words[1]);
            for (name, value) in words.iter().filter_map(|word| word.split_once('=')) {
                request = request.header(name, value);
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(check_initiator(&parts, "https://a.example").is_ok(), is_accepted, "{text}");
        }
    }
}
