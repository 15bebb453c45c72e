//! `federation notify`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use fabric_daemon::systemd;
use federation_notify::{MailLogin, MailServer, Sender, Transport, Webhook, send_test};
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::Outcome;
use federation_terminal::input_file::read_secret;
use federation_terminal::output::note;

use crate::context::server_client::server_client;

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send the site's notifications until stopped
    Serve {
        /// The directory for the sender's position and its unsent messages
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// Serve Prometheus metrics about this process at this address
        #[arg(long, value_name = "IP:PORT")]
        metrics: Option<SocketAddr>,
        #[command(flatten)]
        transport: TransportArgs,
    },
    /// Send a test message; this needs no site
    Test {
        /// The recipient of the mail
        #[arg(long, required_unless_present = "webhook_url_file", value_name = "ADDRESS")]
        to: Option<String>,
        #[command(flatten)]
        transport: TransportArgs,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("receiver").required(true).args(["smtp", "webhook_url_file"])))]
pub(crate) struct TransportArgs {
    /// The mail server: `smtp://HOST[:587]` for STARTTLS, `smtps://HOST[:465]` for TLS, or
    /// `smtp+insecure://HOST[:25]`
    #[arg(long, requires = "from", value_name = "URL")]
    smtp: Option<String>,
    /// The sender's address
    #[arg(long, conflicts_with = "webhook_url_file", value_name = "ADDRESS")]
    from: Option<String>,
    /// The login at the mail server
    #[arg(
        long,
        requires = "smtp_password_file",
        conflicts_with = "webhook_url_file",
        value_name = "NAME"
    )]
    smtp_user: Option<String>,
    /// A file with the password of that login
    #[arg(long, requires = "smtp_user", value_name = "FILE")]
    smtp_password_file: Option<PathBuf>,
    /// A file with the URL to which each message is posted as JSON
    #[arg(long, value_name = "FILE")]
    webhook_url_file: Option<PathBuf>,
    /// A file with a bearer token for the webhook
    #[arg(long, conflicts_with = "smtp", value_name = "FILE")]
    webhook_token_file: Option<PathBuf>,
    /// Add an Adaptive Card to each message; the default for a workflow of Microsoft Teams
    #[arg(long, conflicts_with = "smtp")]
    webhook_card: bool,
}

pub(crate) async fn run(app: &App, command: NotifyCommand) -> Outcome<()> {
    match command {
        NotifyCommand::Serve { dir, metrics, transport } => {
            Box::pin(serve(app, transport.read()?, &dir, metrics)).await
        }
        NotifyCommand::Test { to, transport } => {
            send_test(app.env(), transport.read()?, to.unwrap_or_default()).await?;
            note("the test message was accepted");
            Ok(())
        }
    }
}

async fn serve(
    app: &App,
    transport: Transport,
    dir: &Path,
    metrics: Option<SocketAddr>,
) -> Outcome<()> {
    let (client, saving) = server_client(app)?;
    let sender = Box::pin(Sender::start(client, transport, dir)).await?;
    if let Some(address) = metrics {
        sender.serve_metrics(address).await?;
    }
    let stopped = shutdown_signal(app, || {})?;
    tracing::info!("sending notifications");
    systemd::ready(app.env(), "sending notifications");
    tokio::select! {
        biased;
        outcome = Box::pin(sender.run(stopped)) => Ok(outcome?),
        () = saving => Ok(()),
    }
}

impl TransportArgs {
    fn read(self) -> Outcome<Transport> {
        if let Some(path) = &self.webhook_url_file {
            let token = self.webhook_token_file.as_deref().map(read_secret).transpose()?;
            let webhook = Webhook::new(&read_secret(path)?, token.as_deref())?;
            let webhook = if self.webhook_card { webhook.with_card() } else { webhook };
            return Ok(Transport::Webhook(webhook));
        }
        let password = self.smtp_password_file.as_deref().map(read_secret).transpose()?;
        let login =
            self.smtp_user.zip(password).map(|(user, password)| MailLogin { user, password });
        let url = self.smtp.unwrap_or_default();
        Ok(Transport::Mail(MailServer::new(&url, &self.from.unwrap_or_default(), login)?))
    }
}
