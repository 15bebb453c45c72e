//! `federation login --sso`: the command line sends a public key and gets a code, the user confirms
//! the code in a browser, and the command line polls for the result. Only this server's memory has
//! the codes, so a restart ends the pending logins.

use std::collections::BTreeMap;

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use federation_client::documents::sso::{DeviceCode, DeviceSession, DeviceStatus};
use federation_client::documents::to_json;
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::unit::{Instant, Millis};

use super::SignInRequest;
use super::registrations::{ProviderChoice, Registrations};
use crate::error::{ApiError, ApiResult};
use crate::response;

const CODE_SPAN: Millis = Millis(10 * 60_000);
/// No vowels and no digits, as RFC 8628 recommends in section 6.1.
const CODE_LETTERS: &[u8; 20] = b"BCDFGHJKLMNPQRSTVWXZ";
const PENDING_MAX: usize = 10_000;
/// One caller cannot take all codes, and a class behind one address can still log in.
const ADDRESS_PENDING_MAX: usize = 200;
const PUBLIC_KEY_BYTES_MAX: usize = 128;

/// By code.
#[derive(Default)]
pub(super) struct PendingLogins(BTreeMap<String, PendingLogin>);

specs::collections!(PendingLogins: 0);

struct PendingLogin {
    public_key: Blob,
    address: String,
    since: Instant,
    outcome: Option<ApiResult<DeviceSession>>,
}

#[derive(Template)]
#[template(path = "sign_in/confirm.html")]
struct Confirmation<'a> {
    site: &'a str,
    code: &'a str,
    /// That of the command line.
    address: &'a str,
    choices: Vec<ProviderChoice>,
}

#[derive(Template)]
#[template(path = "sign_in/confirmed.html")]
struct Confirmed<'a> {
    user: &'a str,
}

pub(super) async fn begin(request: &SignInRequest) -> ApiResult<Response> {
    let server = request.server();
    let env = server.access.env();
    let public_key = requested_key(request)?;
    let origin = Registrations::read(server).await?.origin;
    let address = server.caller_address(&request.parts);
    let now = env.clock.now();
    let pending = &mut request.state.pending_logins.lock().0;
    pending.retain(|_, login| now.since(login.since) < CODE_SPAN);
    let of_address = pending.values().filter(|login| login.address == address).count();
    let letters = env.random_bytes::<8>().map(|byte| CODE_LETTERS[usize::from(byte) % 20]);
    let code = with_hyphen(&String::from_utf8_lossy(&letters));
    if pending.len() >= PENDING_MAX
        || of_address >= ADDRESS_PENDING_MAX
        || pending.contains_key(&code)
    {
        return Err(ApiError::new(FaultCode::Busy, "too many logins are pending")
            .with_hint("try again in ten minutes"));
    }
    pending.insert(code.clone(), PendingLogin { public_key, address, since: now, outcome: None });
    let link = format!("{origin}/auth/confirm?code={code}");
    Ok(response::json(&to_json(DeviceCode { code, link })))
}

pub(super) fn poll(request: &SignInRequest) -> ApiResult<Response> {
    let public_key = requested_key(request)?;
    let outcome = with_login(request, &requested_code(request), |login| {
        (login.public_key == public_key).then(|| login.outcome.clone())
    })?;
    let session = outcome.transpose().map_err(|error| {
        // The command line repeats a poll after a fault of the server, and this one is final.
        error.with_status(StatusCode::FORBIDDEN)
    })?;
    Ok(response::json(&to_json(DeviceStatus { session })))
}

pub(super) async fn show(request: &SignInRequest) -> ApiResult<Response> {
    let code = requested_code(request);
    let address =
        with_login(request, &code, |login| login.outcome.is_none().then(|| login.address.clone()))?;
    let providers = Registrations::read(request.server()).await?.providers;
    let page = Confirmation {
        site: request.server().site.as_str(),
        code: &code,
        address: &address,
        choices: providers.iter().map(ProviderChoice::from).collect(),
    };
    Ok(request.layout().leading_to_other_origin().respond("Confirm the login", &page.render()?))
}

/// The key of a login that still waits for its user.
pub(super) fn public_key(request: &SignInRequest, code: &str) -> ApiResult<Blob> {
    with_login(request, code, |login| login.outcome.is_none().then(|| login.public_key.clone()))
}

/// Passes the result to the command line, and shows it in the browser.
pub(super) fn complete(
    request: &SignInRequest,
    code: &str,
    outcome: ApiResult<DeviceSession>,
) -> ApiResult<Response> {
    with_login(request, code, |login| {
        login.outcome.get_or_insert_with(|| outcome.clone());
        Some(())
    })?;
    let page = Confirmed { user: &outcome?.user }.render()?;
    Ok(request.layout().respond("Logged in", &page))
}

fn with_login<T>(
    request: &SignInRequest,
    code: &str,
    read: impl FnOnce(&mut PendingLogin) -> Option<T>,
) -> ApiResult<T> {
    let now = request.server().access.env().clock.now();
    let pending = &mut request.state.pending_logins.lock().0;
    let login = pending.get_mut(code).filter(|login| now.since(login.since) < CODE_SPAN);
    login.and_then(read).ok_or_else(|| {
        ApiError::new(FaultCode::TokenExpired, "the code is unknown, used or expired")
            .with_hint("run `federation login --sso URL` again")
            .with_status(StatusCode::NOT_FOUND)
    })
}

/// The code in its printed form, however it was typed.
pub(super) fn requested_code(request: &SignInRequest) -> String {
    let letters = request.parameters.text("code").chars().filter(char::is_ascii_alphabetic);
    with_hyphen(&letters.take(9).collect::<String>().to_ascii_uppercase())
}

fn with_hyphen(letters: &str) -> String {
    let (first, second) = letters.split_at(letters.len() / 2);
    format!("{first}-{second}")
}

fn requested_key(request: &SignInRequest) -> ApiResult<Blob> {
    let key = hex::decode(request.parameters.text("public_key")).ok();
    let key = key.filter(|key| (1..=PUBLIC_KEY_BYTES_MAX).contains(&key.len()));
    key.map(Blob)
        .ok_or_else(|| ApiError::invalid("`public_key` is not a key in hexadecimal digits"))
}
