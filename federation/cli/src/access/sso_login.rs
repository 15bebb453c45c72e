//! `federation login --sso`: obtains a token through a shared web server and a browser.

use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::{Token, TokenKind};
use federation_client::documents::sso::{DeviceCode, DeviceSession, DeviceStatus};
use federation_oidc::http::{self, HttpAnswer};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use specs::fault::{Fault, FaultCode};
use specs::released;
use specs::text::error_chain;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::TokenRegistered;

const POLL_INTERVAL: Millis = Millis(1_000);
/// The server forgets a code after this time.
const CODE_SPAN: Millis = Millis(10 * 60_000);

/// An error of the web server.
#[derive(Deserialize)]
struct ServerError {
    code: String,
    message: String,
    hint: String,
}

/// Prints the link and the code, and waits for the user. The token's secret stays in this process.
pub(super) async fn obtain_token(app: &App, url: &str) -> Outcome<Token> {
    let env = app.env();
    let url = if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
    let parsed = http::parse_url(&url)?;
    let authority = parsed.authority().map(ToString::to_string).unwrap_or_default();
    let route = format!("{}://{authority}/auth/device", parsed.scheme_str().unwrap_or_default());
    let secret =
        UnregisteredToken::generate(env).map_err(|it| Failure::internal(error_chain(&it)))?;
    let public_key = hex::encode(secret.public_key().0);
    let answer = http::post(&route, &[("public_key", &public_key)], None).await?;
    let DeviceCode { code, link } = read(&answer)?;
    note(&format!(
        "Open this link in any browser:\n  {link}\nConfirm that it shows the code {code}"
    ));
    let until = env.clock.now().after(app.timeout().unwrap_or(CODE_SPAN));
    let fields = [("public_key", public_key.as_str()), ("code", &code)];
    let mut last =
        Fault::new(FaultCode::Timeout, format!("the code {code} was not confirmed in time"));
    while env.clock.now() < until {
        env.sleep(POLL_INTERVAL).await;
        match http::post(&format!("{route}/poll"), &fields, None).await {
            Err(fault) => last = fault,
            Ok(answer) if answer.status >= 500 => {}
            Ok(answer) => {
                if let DeviceStatus { session: Some(session) } = read(&answer)? {
                    return into_token(secret, session)
                        .ok_or_else(|| Failure::internal("the server's answer is not a session"));
                }
            }
        }
    }
    Err(last.with_hint("run the command again").into())
}

fn read<T: DeserializeOwned>(answer: &HttpAnswer) -> Result<T, Fault> {
    match answer.json::<ServerError>() {
        Ok(error) if error.message != released::NO_SUCH_ROUTE => {
            let code = error.code.parse().unwrap_or(FaultCode::Internal);
            Err(Fault::new(code, error.message).with_hint(error.hint))
        }
        Ok(_) | Err(_) => answer.json().map_err(|fault| {
            fault.with_hint(
                "pass the address of the site's page; its server must be of this release",
            )
        }),
    }
}

fn into_token(secret: UnregisteredToken, session: DeviceSession) -> Option<Token> {
    let registered = TokenRegistered {
        key: session.key.parse().ok()?,
        expires_at: Timestamp(session.expires_ms),
        controllers: session.controllers,
        new_accounts: Vec::new(),
    };
    let pin = hex::decode(session.pin).ok()?.try_into().ok()?;
    let site = session.site.parse().ok()?;
    Some(secret.into_token(
        TokenKind::Reusable,
        site,
        pin,
        &session.user.parse().ok()?,
        &registered,
    ))
}
