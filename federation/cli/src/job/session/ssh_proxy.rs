//! `federation job ssh-proxy`: an SSH server on stdin and stdout, whose channels are sessions in a
//! job. Its only client is the `ssh` that has started it, so it accepts any user without a key.

use std::sync::Arc;

use clap::Args;
use federation_client::Client;
use federation_client::jobs::session::TaskAccess;
use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session, run_stream};
use russh::{Channel, ChannelId, Pty};
use specs::wire::client::JobView;
use specs::wire::session::{JobTask, SessionKind};
use tokio::signal::unix::{SignalKind, signal};

use super::ssh_channel::SshTarget;
use super::ssh_config::HOST_SUFFIX;
use super::target::{find_job, require_running};
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::output::raw_note;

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
    let server = SshServer { client: client.clone(), job, target: None };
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

/// Requests are confirmed here. The task of their channel receives them too, and carries them out.
impl Handler for SshServer {
    type Error = russh::Error;

    async fn auth_none(&mut self, user: &str) -> Result<Auth, Self::Error> {
        let task = user.strip_prefix(TASK_PREFIX).and_then(|number| number.parse().ok());
        self.target = Some(SshTarget::new(&self.client, self.job.clone(), task.unwrap_or(0)));
        Ok(Auth::Accept)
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
        _: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        raw_note("spillway: jobs have no SFTP server; use `rsync` or `scp -O`\r\n");
        session.channel_failure(channel)
    }
}
