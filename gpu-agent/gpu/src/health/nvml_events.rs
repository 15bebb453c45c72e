//! Receives NVML events, as a second source besides the kernel log. A child process listens
//! (`gpu-agent listen`), because NVML may hang; it is restarted when it exits.

use std::process::Stdio;

use fabric_quic::env::Env;
use gpu_agent_core::xid::{DriverEvent, Source};
use gpu_agent_machine::THIS_PROGRAM;
use specs::gpu::GpuInfo;
use specs::unit::Millis;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};

use super::HealthUpdate;
use crate::burn_in::ListenerLine;

/// The pause before a process that ended is started again.
const PAUSE: Millis = Millis(10_000);
/// Longest line that is read.
const LINE_BYTES_MAX: u64 = 4 << 10;

/// Listens indefinitely, except during a reset.
pub(super) async fn run(
    env: &Env,
    gpus: &[GpuInfo],
    sender: &mpsc::Sender<HealthUpdate>,
    mut resets: watch::Receiver<bool>,
) {
    let mut why = String::new();
    while !sender.is_closed() {
        if resets.wait_for(|is_resetting| !is_resetting).await.is_err() {
            return;
        }
        let ended = tokio::select! {
            ended = listen(gpus, sender) => ended,
            _ = resets.wait_for(|is_resetting| *is_resetting) => continue,
        };
        let ended = match ended {
            Ok(ended) => ended,
            Err(error) => error.to_string(),
        };
        // A driver without events fails in the same way each time.
        if ended != why {
            tracing::warn!(
                why = ended,
                "NVML events are unavailable; Xid events will be missed unless the agent reads the \
                 kernel log"
            );
            why = ended;
        }
        env.sleep(PAUSE).await;
    }
}

/// Listens until the child exits, and returns the reason.
async fn listen(gpus: &[GpuInfo], sender: &mpsc::Sender<HealthUpdate>) -> std::io::Result<String> {
    let mut command = Command::new(THIS_PROGRAM);
    command.arg("listen").args(gpus.iter().map(|gpu| &gpu.uuid)).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    let Some(out) = child.stdout.take() else { return Ok("it has no output".into()) };
    let mut lines = BufReader::new(out);
    loop {
        let mut line = String::new();
        let read = (&mut lines).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if read == 0 {
            return Ok(format!("the process ended ({})", child.wait().await?));
        }
        match serde_json::from_str(&line) {
            Ok(ListenerLine::Event { uuid, code }) => {
                let Some(gpu) = gpus.iter().find(|gpu| gpu.uuid == uuid) else { continue };
                let update =
                    HealthUpdate::DriverEvent(gpu.index, DriverEvent::of(code), Source::Library);
                if sender.send(update).await.is_err() {
                    return Ok("the agent ends".into());
                }
            }
            Ok(ListenerLine::Deaf(why)) => return Ok(why),
            Err(error) => return Ok(format!("it said what makes no sense: {error}")),
        }
    }
}
