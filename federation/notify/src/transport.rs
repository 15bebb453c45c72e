//! The choice between mail and a webhook.

use specs::id::SiteId;
use specs::wire::client::NotifyChannel;

use crate::mail::MailServer;
use crate::message::Notification;
use crate::outbox::DeliveryError;
use crate::webhook::Webhook;

pub enum Transport {
    Mail(MailServer),
    Webhook(Webhook),
}

impl Transport {
    pub(crate) fn channel(&self) -> NotifyChannel {
        match self {
            Self::Mail(_) => NotifyChannel::Mail,
            Self::Webhook(_) => NotifyChannel::Webhook,
        }
    }

    /// A webhook gets the message once. Each address gets its own mail, and learns of no other.
    pub(crate) fn copies(&self, mut message: Notification) -> Vec<Notification> {
        if self.channel() == NotifyChannel::Webhook {
            return vec![message];
        }
        let mut recipients = std::mem::take(&mut message.recipients);
        recipients.retain(|recipient| !recipient.email.is_empty());
        if recipients.is_empty() {
            tracing::info!(id = message.id, "no recipient of a message has an address");
        }
        recipients
            .into_iter()
            .map(|it| Notification { recipients: vec![it], ..message.clone() })
            .collect()
    }

    /// Blocks. The outcomes end with the first that finds the receiver unavailable.
    pub(crate) fn send_all(
        &self,
        site: &SiteId,
        messages: &[Notification],
    ) -> Vec<Result<(), DeliveryError>> {
        let mut connection = None;
        let mut outcomes = Vec::new();
        for message in messages {
            outcomes.push(match self {
                Self::Mail(server) => server.send(&mut connection, site, message),
                Self::Webhook(webhook) => webhook.send(site, message),
            });
            if let Some(Err(DeliveryError::Unavailable(_))) = outcomes.last() {
                break;
            }
        }
        if let Some(mut connection) = connection {
            // The messages are accepted already.
            let _ = connection.quit();
        }
        outcomes
    }
}
