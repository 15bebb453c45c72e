//! `federation job ssh-proxy`: an SSH server on stdin and stdout, whose channels are sessions in a
//! job. Its only client is the `ssh` that has started it, so it accepts any user without a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use federation_client::Client;
use federation_client::jobs::session::TaskAccess;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::raw_note;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::server::{
    Auth, ChannelOpenHandle, Config, Handle, Handler, Msg, Session, VerifiedPublicKey, run_stream,
};
use russh::{Channel, ChannelId, Pty};
use specs::fault::Fault;
use specs::wire::client::JobView;
use specs::wire::session::{JobTask, SessionKind};
use tokio::signal::unix::{SignalKind, signal};

use super::ssh_channel::{SFTP, SshTarget, fault_line};
use super::ssh_config::HOST_SUFFIX;
use super::ssh_reverse::{ReverseForwarder, ReverseListener};
use super::target::{find_job, require_running};

/// The login name `task3` selects task 3.
const TASK_PREFIX: &str = "task";

#[derive(Debug, Args)]
pub(crate) struct SshProxyArgs {
    /// `JOB.spillway`
    host: String,
}

struct SshServer {
    client: Client,
    job: JobView,
    /// Present after the login.
    target: Option<Arc<SshTarget>>,
    /// The listeners of `ssh -R`, by their port.
    listeners: BTreeMap<u32, ReverseListener>,
}

pub(crate) async fn run(app: &App, args: SshProxyArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let job =
        find_job(&mut client, args.host.strip_suffix(HOST_SUFFIX).unwrap_or(&args.host)).await?;
    TaskAccess::new(&client, JobTask { job: job.id, task: 0 }).stores(SessionKind::Exec).await?;
    let job = require_running(&mut client, job).await?;
    let key = Ed25519Keypair::from_seed(&app.env().random_bytes());
    let mut config = Config::default();
    config.keys = vec![key.into()];
    config.inactivity_timeout = None;
    // AsyncSSH and WinSCP use OpenSSH's order of the arguments of a link only for such a banner.
    config.server_id = russh::SshId::Standard("SSH-2.0-OpenSSH_compatible Spillway".into());
    let server =
        SshServer { client: client.clone(), job, target: None, listeners: BTreeMap::new() };
    let streams = tokio::io::join(tokio::io::stdin(), tokio::io::stdout());
    // `ssh` sends SIGHUP when it exits.
    let mut hang_up = signal(SignalKind::hangup()).map_err(Failure::signal)?;
    let running =
        Box::pin(run_stream(Arc::new(config), streams, server)).await.map_err(|error| {
            Failure::usage(format!("the input is not from an SSH client: {error}"))
                .with_hint("see `federation job ssh-config`")
        })?;
    // `ssh` reports the errors of its connection.
    tokio::select! {
        _ = running => {}
        _ = hang_up.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    client.close().await;
    Ok(())
}

impl SshServer {
    /// Returns the port, which the job chooses for zero.
    async fn listen(
        &mut self,
        target: &SshTarget,
        address: &str,
        port: u16,
        connection: Handle,
    ) -> Result<u32, Fault> {
        let session = target.port_session(connection.clone()).await?.clone();
        let env = self.client.env().clone();
        let forwarder = ReverseForwarder { env, session, connection, address: address.into() };
        let listener = forwarder.listen(port).await?;
        let port = u32::from(listener.port);
        self.listeners.insert(port, listener);
        Ok(port)
    }
}

/// Requests are confirmed here. The task of their channel receives them too, and carries them out.
impl Handler for SshServer {
    type Error = russh::Error;

    async fn auth_none(&mut self, user: &str) -> Result<Auth, Self::Error> {
        let task = user.strip_prefix(TASK_PREFIX).and_then(|number| number.parse().ok());
        self.target = Some(SshTarget::new(&self.client, self.job.clone(), task.unwrap_or(0)));
        Ok(Auth::Accept)
    }

    /// Libraries such as Paramiko do not try a login without credentials.
    async fn auth_password(&mut self, user: &str, _: &str) -> Result<Auth, Self::Error> {
        self.auth_none(user).await
    }

    async fn auth_publickey(
        &mut self,
        user: &str,
        _: VerifiedPublicKey<'_>,
    ) -> Result<Auth, Self::Error> {
        self.auth_none(user).await
    }

    async fn tcpip_forward(
        &mut self,
        address: &str,
        port: &mut u32,
        session: &mut Session,
    ) -> Result<bool, Self::Error> {
        let target = self.target.clone().ok_or(russh::Error::NotAuthenticated)?;
        let Ok(requested) = u16::try_from(*port) else { return Ok(false) };
        let bound = Box::pin(self.listen(&target, address, requested, session.handle())).await;
        match &bound {
            Ok(bound) => *port = *bound,
            Err(fault) => raw_note(&fault_line(fault)),
        }
        Ok(bound.is_ok())
    }

    async fn cancel_tcpip_forward(
        &mut self,
        _: &str,
        port: u32,
        _: &mut Session,
    ) -> Result<bool, Self::Error> {
        let Some(listener) = self.listeners.remove(&port) else { return Ok(false) };
        listener.close().await;
        Ok(true)
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<(), Self::Error> {
        let target = self.target.clone().ok_or(russh::Error::NotAuthenticated)?;
        self.client.env().spawn(async move {
            reply.accept().await;
            Box::pin(target.serve_command(channel)).await;
        });
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        reply: ChannelOpenHandle,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let target = self.target.clone().ok_or(russh::Error::NotAuthenticated)?;
        let host = host.to_owned();
        let connection = session.handle();
        self.client.env().spawn(async move {
            Box::pin(target.serve_port(channel, reply, &host, port, connection)).await;
        });
        Ok(())
    }

    async fn pty_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        _: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn shell_request(
        &mut self,
        channel: ChannelId,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn exec_request(
        &mut self,
        channel: ChannelId,
        _: &[u8],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn env_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        _: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_failure(channel)
    }

    async fn x11_request(
        &mut self,
        channel: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_failure(channel)
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        if name == SFTP {
            session.channel_success(channel)
        } else {
            session.channel_failure(channel)
        }
    }
}
