//! Delivery as JSON over HTTP. The URL may be a secret, so no error names more than its host.

use std::time::Duration;

use fabric_daemon::http_client;
use federation_client::{ClientError, ClientResult};
use serde_json::{Value, json};
use specs::id::SiteId;
use ureq::Agent;
use ureq::http::{HeaderValue, Uri, header};

use crate::message::Notification;
use crate::outbox::DeliveryError;

const REQUEST_SPAN: Duration = Duration::from_secs(30);
/// One message can cause these statuses, and must not block the others.
const REFUSALS: [u16; 5] = [400, 409, 413, 422, 500];
/// The workflows of Microsoft Teams. They answer 202 to any object, and post only an Adaptive Card.
const TEAMS_DOMAINS: [&str; 2] = [".logic.azure.com", ".powerplatform.com"];

pub struct Webhook {
    agent: Agent,
    uri: Uri,
    authorization: Option<HeaderValue>,
    has_card: bool,
}

impl Webhook {
    /// # Errors
    /// The URL or the bearer token is invalid.
    pub fn new(url: &str, token: Option<&str>) -> ClientResult<Self> {
        let uri = url.parse::<Uri>().ok().filter(is_protected).ok_or_else(|| {
            ClientError::usage("the webhook's URL is invalid")
                .with_hint("it begins with https://, or with http:// for this machine")
        })?;
        let authorization = token.map(|token| HeaderValue::from_str(&format!("Bearer {token}")));
        let authorization = authorization
            .transpose()
            .map_err(|_| ClientError::usage("the webhook's token is not one line of text"))?;
        let host = uri.host().unwrap_or_default().to_ascii_lowercase();
        let has_card = TEAMS_DOMAINS.iter().any(|domain| host.ends_with(domain));
        Ok(Self { agent: http_client::agent(&uri, REQUEST_SPAN), uri, authorization, has_card })
    }

    /// Adds an Adaptive Card to each message, whatever the URL is.
    #[must_use]
    pub fn with_card(self) -> Self {
        Self { has_card: true, ..self }
    }

    pub(crate) fn send(&self, site: &SiteId, message: &Notification) -> Result<(), DeliveryError> {
        let host = self.uri.host().unwrap_or_default();
        let mut request = self.agent.post(self.uri.clone()).content_type("application/json");
        if let Some(value) = &self.authorization {
            request = request.header(header::AUTHORIZATION, value.clone());
        }
        let mut document = document(site, message);
        if self.has_card {
            add_card(&mut document);
        }
        let response = request.send(document.to_string());
        let status = response
            .map_err(|error| DeliveryError::Unavailable(format!("{host}: {error}")))?
            .status();
        if status.is_success() {
            return Ok(());
        }
        let reason = format!("{host} has answered {status}");
        if REFUSALS.contains(&status.as_u16()) {
            return Err(DeliveryError::Refused(reason));
        }
        Err(DeliveryError::Unavailable(reason))
    }
}

fn is_protected(uri: &Uri) -> bool {
    let is_local = uri.host().is_some_and(http_client::is_loopback);
    uri.scheme_str() == Some("https") || (uri.scheme_str() == Some("http") && is_local)
}

/// Chat services render `text` as markup, so a job's name must form no mention or hidden link.
fn document(site: &SiteId, message: &Notification) -> Value {
    let recipients = message.recipients.iter().map(|it| {
        json!({ "user": it.user.as_str(), "email": Some(&it.email).filter(|it| !it.is_empty()) })
    });
    json!({
        "id": format!("{site}.{}", message.id),
        "event": message.event,
        "site": site.as_str(),
        "text": message.title(site).replace(['<', '>', '@'], "_").replace("](", "] ("),
        "details": message.body,
        "job": message.job.map(|id| id.to_string()),
        "account": message.account.as_ref().map(ToString::to_string),
        "recipients": Vec::from_iter(recipients),
    })
}

/// A `TextRun` is not read as Markdown, unlike a `TextBlock`.
fn add_card(document: &mut Value) {
    let body = [("text", "bolder"), ("details", "default")].map(|(key, weight)| {
        let run = json!({ "type": "TextRun", "text": document[key], "weight": weight });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    });
    document["type"] = json!("message");
    document["attachments"] = json!([{
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": { "type": "AdaptiveCard", "version": "1.2", "body": body },
    }]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_forms_no_markup() {
        let message =
            Notification { subject: "<!here> @all [a](b)".into(), ..Notification::default() };
        let text = &document(&"lab".parse().unwrap(), &message)["text"];
        assert_eq!(text, "[lab] _!here_ _all [a] (b)");
    }

    #[test]
    fn only_the_hosts_of_teams_get_a_card_by_default() {
        let hosts = ["a.westeurope.logic.azure.com:443", "a.api.PowerPlatform.com", "chat.example"];
        let webhooks = hosts.map(|host| Webhook::new(&format!("https://{host}/a"), None).unwrap());
        assert_eq!(webhooks.map(|webhook| webhook.has_card), [true, true, false]);
    }
}
