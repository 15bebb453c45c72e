//! Delivery over SMTP. The commands are sent one by one, because only the failed step tells a
//! refused recipient from a server that takes no mail.

use std::time::Duration;

use fabric_daemon::http_client::is_loopback;
use federation_client::{ClientError, ClientResult};
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, Message};
use specs::id::SiteId;
use ureq::http::Uri;

use crate::message::Notification;
use crate::outbox::DeliveryError;

const STEP_SPAN: Duration = Duration::from_secs(30);
/// The server is closing, or requires a login.
const SERVER_CODES: [&str; 2] = ["421", "530"];

pub struct MailLogin {
    pub user: String,
    pub password: String,
}

pub struct MailServer {
    host: String,
    port: u16,
    encryption: Encryption,
    from: Mailbox,
    credentials: Option<Credentials>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encryption {
    Implicit,
    StartTls,
    None,
}

impl MailServer {
    /// # Errors
    /// The URL or the address is invalid, or the password would cross a network without TLS.
    pub fn new(url: &str, from: &str, login: Option<MailLogin>) -> ClientResult<Self> {
        let uri: Uri = url.parse().map_err(|_| invalid_url())?;
        let (encryption, default_port) = match uri.scheme_str() {
            Some("smtps") => (Encryption::Implicit, 465),
            Some("smtp") => (Encryption::StartTls, 587),
            Some("smtp+insecure") => (Encryption::None, 25),
            Some(_) | None => return Err(invalid_url()),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(invalid_url)?;
        let has_bad_port = uri.port().is_none() && uri.authority().is_some_and(|it| it != host);
        if has_bad_port || url.contains(['@', '?']) || uri.path().len() > 1 {
            return Err(invalid_url());
        }
        if encryption == Encryption::None && login.is_some() && !is_loopback(host) {
            return Err(ClientError::usage("a password is not sent without TLS")
                .with_hint("use smtp:// or smtps://"));
        }
        let from = from.parse().map_err(|_| {
            ClientError::usage("--from is not an e-mail address")
                .with_hint("write gpu@example.org or 'GPU cluster <gpu@example.org>'")
        })?;
        Ok(Self {
            host: host.trim_matches(['[', ']']).into(),
            port: uri.port_u16().unwrap_or(default_port),
            encryption,
            from,
            credentials: login.map(|login| Credentials::new(login.user, login.password)),
        })
    }

    /// Sends to the message's first recipient. `idle` keeps the connection for the next message.
    pub(crate) fn send(
        &self,
        idle: &mut Option<SmtpConnection>,
        site: &SiteId,
        message: &Notification,
    ) -> Result<(), DeliveryError> {
        let to = message.recipients.first().and_then(|it| it.email.parse::<Address>().ok());
        let to = to.ok_or_else(|| DeliveryError::Refused("the address is invalid".into()))?;
        let bytes = self.format(site, message, &to)?;
        let mut connection =
            idle.take().map_or_else(|| self.connect(), Ok).map_err(|it| self.unavailable(&it))?;
        let from = Mail::new(Some(self.from.email.clone()), Vec::new());
        connection.command(from).map_err(|error| self.unavailable(&error))?;
        connection.command(Rcpt::new(to, Vec::new())).map_err(|error| self.refusal(&error))?;
        connection.command(Data).map_err(|error| self.refusal(&error))?;
        connection.message(&bytes).map_err(|error| self.refusal(&error))?;
        *idle = Some(connection);
        Ok(())
    }

    fn connect(&self) -> Result<SmtpConnection, SmtpError> {
        let name = ClientId::Domain(self.from.email.domain().into());
        let tls = TlsParameters::new(self.host.clone())?;
        let implicit = (self.encryption == Encryption::Implicit).then_some(&tls);
        let address = (self.host.as_str(), self.port);
        let mut connection =
            SmtpConnection::connect(address, Some(STEP_SPAN), &name, implicit, None)?;
        if self.encryption == Encryption::StartTls {
            connection.starttls(&tls, &name)?;
        }
        if let Some(credentials) = &self.credentials {
            connection.auth(DEFAULT_MECHANISMS, credentials)?;
        }
        Ok(connection)
    }

    fn format(
        &self,
        site: &SiteId,
        message: &Notification,
        to: &Address,
    ) -> Result<Vec<u8>, DeliveryError> {
        let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
        let built = Message::builder()
            .from(self.from.clone())
            .to(Mailbox::new(None, to.clone()))
            .subject(message.title(site))
            .message_id(Some(format!("<{site}.{}@{}>", message.id, self.from.email.domain())))
            .raw_header(HeaderValue::new(automatic, "auto-generated".into()))
            .singlepart(SinglePart::plain(message.body.clone()));
        built
            .map(|mail| mail.formatted())
            .map_err(|error| DeliveryError::Refused(error.to_string()))
    }

    fn unavailable(&self, error: &SmtpError) -> DeliveryError {
        DeliveryError::Unavailable(format!("{}:{}: {error}", self.host, self.port))
    }

    fn refusal(&self, error: &SmtpError) -> DeliveryError {
        if error.status().is_none_or(|code| SERVER_CODES.contains(&code.to_string().as_str())) {
            return self.unavailable(error);
        }
        DeliveryError::Refused(error.to_string())
    }
}

/// The URL is not repeated, because it may hold a password.
fn invalid_url() -> ClientError {
    ClientError::usage("--smtp is not of the form SCHEME://HOST[:PORT]").with_hint(
        "the schemes are smtp (STARTTLS), smtps (TLS) and smtp+insecure; a login needs --smtp-user",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str) -> ClientResult<MailServer> {
        let login = MailLogin { user: "gpu".into(), password: "example".into() };
        MailServer::new(url, "GPU <gpu@example.org>", Some(login))
    }

    #[test]
    fn a_url_has_only_a_scheme_a_host_and_a_port() {
        assert_eq!(server("smtps://mail.example").unwrap().port, 465);
        assert_eq!(server("smtp+insecure://[::1]:2525").unwrap().host, "::1");
        for url in [
            "mail.example:25",
            "smtp://a:b@mail.example:25",
            "smtp://mail.example:x",
            "smtp+insecure://mail.example",
        ] {
            assert!(server(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_subject_adds_no_header() {
        let subject = "\u{e9}\r\nBcc: eve@example.org\r\n\r\nx".into();
        let message = Notification { subject, body: "\u{e9}".into(), ..Notification::default() };
        let to = "ada@example.org".parse().unwrap();
        let bytes = server("smtp://mail.example").unwrap().format(
            &"berlin".parse().unwrap(),
            &message,
            &to,
        );
        let text = String::from_utf8(bytes.unwrap()).unwrap();
        assert!(text.is_ascii() && !text.contains("\nBcc"), "{text}");
    }
}
