//! Runs one check in a child process, and kills the child if it is late or the burn-in is stopped.

use std::process::Stdio;
use std::time::Duration;

use gpu_agent_machine::THIS_PROGRAM;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use super::cuda::Failure;
use super::request::{Check, CheckAnswer, Request};

/// Longest answer that is read.
const ANSWER_BYTES_MAX: u64 = 256 << 20;
/// How long a killed child may take to exit before it is abandoned.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a check has no measurements.
pub(super) enum Missed {
    Deadline {
        /// The driver had started by then, so the GPU is what hangs.
        is_of_gpu: bool,
    },
    /// The burn-in was stopped; the child has exited or is abandoned.
    Stopped,
    Died(String),
    Failed(Failure),
}

/// Stops a burn-in, immediately and permanently.
#[derive(Debug)]
pub struct StopHandle(watch::Sender<bool>);

/// The signal that a burn-in listens to.
#[derive(Debug, Clone)]
pub struct Stop(Option<watch::Receiver<bool>>);

impl StopHandle {
    /// A handle, and the signal that it controls.
    #[must_use]
    pub fn new() -> (Self, Stop) {
        let (handle, stop) = watch::channel(false);
        (Self(handle), Stop(Some(stop)))
    }

    /// Stops the burn-in and kills its child.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}

impl Stop {
    /// A signal that never fires.
    #[must_use]
    pub const fn never() -> Self {
        Self(None)
    }

    async fn stopped(&mut self) {
        if let Some(stopped) = &mut self.0
            && stopped.wait_for(|it| *it).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

/// The last child that a SIGKILL did not end.
static ABANDONED: Mutex<Option<Child>> = Mutex::new(None);

/// True while a child is blocked in the driver. Further children would accumulate.
pub(super) fn has_blocked_child() -> bool {
    ABANDONED.lock().as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
}

/// Runs one check in a child.
pub(super) async fn run_check(
    request: &Request,
    patience: Duration,
    stop: &Stop,
) -> Result<CheckAnswer, Missed> {
    let mut input = serde_json::to_vec(request).map_err(|error| Missed::Died(error.to_string()))?;
    input.push(b'\n');
    input.extend(&request.dump);
    let mut command = Command::new(THIS_PROGRAM);
    command.arg("gpu-check").kill_on_drop(true);
    if request.check == Check::Order {
        command.env_remove("CUDA_VISIBLE_DEVICES").env("CUDA_DEVICE_ORDER", "PCI_BUS_ID");
    }
    if !request.uuid.is_empty() && request.check != Check::Peers {
        // So that another, faulty GPU cannot prevent the driver from starting.
        command.env("CUDA_VISIBLE_DEVICES", &request.uuid);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut child =
        command.spawn().map_err(|error| Missed::Died(format!("cannot start: {error}")))?;
    let mut stop = stop.clone();
    let mut text = Vec::new();
    let exchanged = tokio::select! {
        biased;
        () = stop.stopped() => Err(None),
        exchanged = timeout(patience, exchange(&mut child, &input, &mut text)) => {
            exchanged.map_err(|_| Some(()))
        }
    };
    let exchanged = match exchanged {
        Ok(exchanged) => exchanged,
        Err(late) => {
            let is_of_gpu = !text.is_empty();
            let missed = late.map_or(Missed::Stopped, |()| Missed::Deadline { is_of_gpu });
            // A child that is blocked in the driver may not die; it is abandoned then.
            let _ = child.start_kill();
            if timeout(EXIT_TIMEOUT, child.wait()).await.is_err() {
                *ABANDONED.lock() = Some(child);
            }
            return Err(missed);
        }
    };
    exchanged.map_err(|error| Missed::Died(format!("the check's process: {error}")))?;
    match serde_json::from_slice(&text) {
        Ok(CheckAnswer::Failed(failure)) => Err(Missed::Failed(failure)),
        Ok(answer) => Ok(answer),
        Err(_) => {
            let status = timeout(EXIT_TIMEOUT, child.wait()).await;
            let status = status.ok().and_then(Result::ok);
            let how = status.map_or_else(|| "unknown".to_owned(), |it| it.to_string());
            Err(Missed::Died(format!("the check's process ended without an answer ({how})")))
        }
    }
}

/// Sends the request, and reads into `text` incrementally: an empty line signals that the driver
/// has started.
async fn exchange(child: &mut Child, input: &[u8], text: &mut Vec<u8>) -> std::io::Result<()> {
    if let Some(mut to) = child.stdin.take() {
        to.write_all(input).await?;
        to.shutdown().await?;
    }
    if let Some(from) = child.stdout.take() {
        from.take(ANSWER_BYTES_MAX).read_to_end(text).await?;
    }
    // The GPU and its memory are free only once the child has exited, which is after the end of its
    // answer. A child that cannot exit is abandoned.
    let _ = timeout(EXIT_TIMEOUT, child.wait()).await;
    Ok(())
}
