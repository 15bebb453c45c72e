//! Passes the calls of batch scripts from their supervisors to a controller
//! (`specs/decisions/batch-scripts.md`).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fabric_quic::connection::CallError;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::protocol::Inbox;
use gpu_agent_attempts::slurm::job_calls::JobCallAnswer;
use gpu_agent_machine::error;
use specs::codec::Message;
use specs::fault::Fault;
use specs::unit::Millis;
use specs::wire::job_call::AttemptCall;
use specs::wire::method::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use super::Link;

/// The pause after the socket has failed, as it does on a full disk.
const RETRY_PAUSE: Millis = Millis(1_000);
/// The longest time that a connection stays open.
const CONNECTION_SPAN: Millis = Millis(30_000);

struct CallForwarder {
    link: Link,
    /// Selects the controller, so that a repeated call tries another one.
    failed_calls: AtomicU32,
}

/// Serves the agent's socket until the agent ends.
pub(crate) async fn run(link: Link, attempts: Attempts) {
    let forwarder = Arc::new(CallForwarder { link, failed_calls: AtomicU32::new(0) });
    while let Err(error) = forwarder.accept(&attempts).await {
        tracing::debug!(%error, "cannot accept the calls of batch scripts");
        forwarder.link.endpoint.env().sleep(RETRY_PAUSE).await;
    }
}

impl CallForwarder {
    async fn accept(self: &Arc<Self>, attempts: &Attempts) -> io::Result<()> {
        let listener = UnixListener::from_std(attempts.listen_for_job_calls()?)?;
        loop {
            let (stream, _) = listener.accept().await?;
            let forwarder = self.clone();
            self.link.endpoint.env().spawn(async move {
                let env = forwarder.link.endpoint.env();
                // The caller repeats a call that gets no answer.
                let _ = env.timeout(CONNECTION_SPAN, forwarder.serve(stream)).await;
            });
        }
    }

    async fn serve(&self, mut stream: UnixStream) -> io::Result<()> {
        if stream.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
            return Ok(());
        }
        let call = read_call(&mut stream).await?;
        let answer = self.send(&call).await;
        if answer.as_ref().is_err_and(|fault| fault.code.is_retryable()) {
            self.failed_calls.fetch_add(1, Ordering::Relaxed);
        }
        stream.write_all(&JobCallAnswer::of(answer).encode()).await
    }

    async fn send(&self, call: &AttemptCall) -> Result<Vec<u8>, Fault> {
        let failed = self.failed_calls.load(Ordering::Relaxed);
        let connection = self.link.nth(failed).ok_or_else(error::not_connected)?;
        let answer = connection.call(Method::NodeJobCall, call.encode(), None).await;
        answer.map(Vec::from).map_err(CallError::into_fault)
    }
}

async fn read_call(stream: &mut UnixStream) -> io::Result<AttemptCall> {
    let mut inbox = Inbox::default();
    let mut bytes = vec![0; 4_096];
    loop {
        if let Some(call) = inbox.pop()? {
            return Ok(call);
        }
        match stream.read(&mut bytes).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => inbox.push(&bytes[..len]),
        }
    }
}
