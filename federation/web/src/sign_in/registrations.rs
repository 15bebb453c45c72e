//! The providers that this server offers.

use federation_client::jobs::lookup::is_unsupported;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{Empty, SsoProvider, provider_name};
use specs::wire::method::rpc;

use crate::error::{ApiError, ApiResult};
use crate::request::ServerState;

/// How long the form waits for the site's settings.
const SETTINGS_SPAN: Millis = Millis(4_000);

/// The site's registrations at its providers.
pub(super) struct Registrations {
    pub(super) origin: String,
    /// Invariant: not empty.
    pub(super) providers: Vec<SsoProvider>,
}

/// A button that leads to a provider.
pub(super) struct ProviderChoice {
    pub(super) name: String,
    pub(super) label: String,
}

impl Registrations {
    pub(super) async fn read(server: &ServerState) -> ApiResult<Self> {
        let origin = server.browser.public_origin.clone().ok_or_else(|| {
            ApiError::new(FaultCode::Conflict, "this server offers no single sign-on")
                .with_hint("its operator starts it with a gateway's context and --public-url")
        })?;
        let providers = providers(server).await?;
        if providers.is_empty() {
            return Err(ApiError::new(FaultCode::Conflict, "the site has no single sign-on")
                .with_hint("an admin sets it up with `federation sso set`"));
        }
        Ok(Self { origin, providers })
    }

    /// The provider with a name as people write it. An empty name selects the first one.
    pub(super) fn select(&self, name: &str) -> ApiResult<&SsoProvider> {
        let mut providers = self.providers.iter();
        providers.find(|it| name.is_empty() || provider_name(&it.name) == name).ok_or_else(|| {
            ApiError::new(FaultCode::Conflict, "the site has no such provider")
                .with_hint("sign in again, with one of the listed providers")
        })
    }

    pub(super) fn redirect_uri(&self, provider: &SsoProvider) -> String {
        format!("{}{}", self.origin, provider.callback_path())
    }
}

impl From<&SsoProvider> for ProviderChoice {
    fn from(provider: &SsoProvider) -> Self {
        let label = [&provider.label, &provider.name].into_iter().find(|it| !it.is_empty());
        Self {
            name: provider_name(&provider.name).to_owned(),
            label: label.map_or("single sign-on", String::as_str).to_owned(),
        }
    }
}

pub(super) async fn providers(server: &ServerState) -> ApiResult<Vec<SsoProvider>> {
    match server.access.own_client().within(SETTINGS_SPAN).call(rpc::SsoShow, &Empty {}).await {
        Err(error) if is_unsupported(&error) => Ok(Vec::new()),
        answer => Ok(answer?.providers().cloned().collect()),
    }
}
