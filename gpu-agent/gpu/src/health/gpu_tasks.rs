//! The background tasks that work on GPUs: burn-ins, resets, and reading counters and events.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_core::burn_in::Tier;
use gpu_agent_core::burn_in::measured::{Compared, FIRST_SEED};
use gpu_agent_core::health::{BurnIn, CounterHistory, Evidence, Reset, ResetLevel, SILENCES_MAX};
use specs::gpu::{BurnInTier, GpuInfo};
use specs::id::GpuIndex;
use specs::unit::{Instant, Millis};
use tokio::process::Command;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::kernel_log::LogCursor;
use super::proof::{self, Signer};
use super::{HealthOptions, HealthUpdate, kernel_log, nvml_events};
use crate::burn_in::{self, BurnInOptions, Reading, Stop, StopHandle};

/// How often counters are read.
const READ_SPAN: Millis = Millis(10_000);
/// The pause before a read is retried that was not answered.
const RETRY_PAUSE: Millis = Millis(1_000);
/// The time for monitoring processes to exit before a reset.
const RELEASE_SPAN: Millis = Millis(1_000);
/// The timeout of a read. With the two intervals above, a hung NVML is detected within half a
/// minute.
const READ_PATIENCE: Duration = Duration::from_secs(5);
/// How long one check of a burn-in may take beyond its load time.
const CHECK_PATIENCE: Duration = Duration::from_secs(120);
/// How long a reset command may take, and then how long a machine may take to shut down.
const RESET_SPAN: Millis = Millis(600_000);

/// The findings and measurements of a burn-in.
type BurnInFindings = (Evidence, Compared);

/// A running burn-in.
pub(super) struct RunningBurnIn {
    pub(super) number: u64,
    pub(super) tier: BurnInTier,
    pub(super) begun: Instant,
    stop: StopHandle,
    /// Closed when its child has exited or is abandoned.
    ended: oneshot::Receiver<()>,
}

impl RunningBurnIn {
    pub(super) fn stop(&self) {
        self.stop.stop();
    }

    /// Waits until its child has ended.
    pub(super) async fn gone(self) {
        let _ = self.ended.await;
    }
}

pub(super) struct GpuTasks {
    env: Env,
    pub(super) gpus: Vec<GpuInfo>,
    pub(super) signer: Signer,
    options: HealthOptions,
    sender: mpsc::Sender<HealthUpdate>,
    pub(super) cursor: LogCursor,
    /// Notified when the driver did not answer for a GPU. Its answers for the other GPUs then show
    /// whether that GPU is lost.
    silence: Notify,
    /// True during a reset, which the driver refuses while any process monitors the GPU.
    is_resetting: watch::Sender<bool>,
}

impl GpuTasks {
    pub(super) fn new(
        env: &Env,
        gpus: Vec<GpuInfo>,
        signer: Signer,
        options: HealthOptions,
        sender: mpsc::Sender<HealthUpdate>,
        cursor: LogCursor,
    ) -> Arc<Self> {
        let silence = Notify::new();
        let is_resetting = watch::Sender::new(false);
        Arc::new(Self {
            env: env.clone(),
            gpus,
            signer,
            options,
            sender,
            cursor,
            silence,
            is_resetting,
        })
    }

    fn info(&self, index: GpuIndex) -> Option<&GpuInfo> {
        self.gpus.iter().find(|gpu| gpu.index == index)
    }

    /// Starts a burn-in, whose result is sent as an update. It tests copies to `peers`.
    pub(super) fn burn_in(
        self: &Arc<Self>,
        number: u64,
        request: BurnIn,
        peers: &[GpuIndex],
    ) -> RunningBurnIn {
        tracing::info!(gpu = %request.gpu, tier = %request.tier, "a burn-in begins");
        let (handle, stop) = StopHandle::new();
        let (end, ended) = oneshot::channel();
        let others = peers.iter().filter(|peer| **peer != request.gpu);
        let peers = others.filter_map(|peer| Some(self.info(*peer)?.uuid.clone())).collect();
        let tasks = self.clone();
        self.env.spawn(async move {
            let result = tasks.run_burn_in(request, peers, stop).await;
            drop(end);
            // The receiver is gone once the agent has exited.
            let _ = tasks.sender.send(HealthUpdate::BurntIn(number, request, result)).await;
        });
        RunningBurnIn {
            number,
            tier: request.tier,
            begun: self.env.clock.now(),
            stop: handle,
            ended,
        }
    }

    /// None if it was stopped.
    async fn run_burn_in(
        &self,
        request: BurnIn,
        peers: Vec<String>,
        stop: Stop,
    ) -> Option<BurnInFindings> {
        let Some(info) = self.info(request.gpu) else {
            return Some(hindered("the GPU is no longer in the node's inventory".into()));
        };
        let tier = Tier::from(request.tier);
        let seconds = load_seconds(tier, self.options.burn_in_seconds, self.options.soak_minutes);
        let mut seed = [0; 8];
        self.env.random.fill(&mut seed);
        let options = BurnInOptions {
            tier,
            gpu: None,
            uuid: Some(info.uuid.clone()),
            seconds,
            rounds_min: 1,
            seed: u64::from_le_bytes(seed),
            first: Some(FIRST_SEED),
            patience: CHECK_PATIENCE,
            turn: request.turn,
            pcie_lanes: self.options.pcie_lanes,
            peers: Some(peers),
            stop,
            clock: self.env.clock.clone(),
        };
        let report = match burn_in::run(&options, &mut |_| ()).await {
            Ok(report) => report?,
            Err(fault) => return Some(hindered(fault.to_string())),
        };
        let evidence = Evidence::of_burn_in(report.conclusion(), |warning| {
            self.passed(info, report.product(), request.tier, warning)
        });
        Some((evidence, report.compared(proof::kernels(&self.env))))
    }

    fn passed(
        &self,
        info: &GpuInfo,
        product: String,
        tier: BurnInTier,
        warning: String,
    ) -> Evidence {
        match self.signer.sign(&self.env, info, product, tier) {
            Ok(proof) => Evidence::Passed { tier, proof, warning },
            Err(error) => {
                let why = format!("cannot sign the health proof: {error}");
                Evidence::Hindered { why, stops_jobs: false }
            }
        }
    }

    /// Resets a GPU or the machine with the operator's command. The result is sent as an update.
    pub(super) fn reset(self: &Arc<Self>, request: Reset) {
        let Some(program) = self.options.reset_command.clone() else { return };
        let Reset { gpu, rung, .. } = request;
        tracing::warn!(
            %gpu, %rung, program = %program.display(),
            "running the reset command; the GPU is out of service until it passes a burn-in"
        );
        let tasks = self.clone();
        self.env.spawn(async move {
            tasks.is_resetting.send_replace(true);
            tasks.env.sleep(RELEASE_SPAN).await;
            let outcome = tasks.run_reset(&program, request).await;
            tasks.is_resetting.send_replace(false);
            let outcome = match (request.rung, outcome) {
                (ResetLevel::Gpu, outcome) => outcome,
                (ResetLevel::Machine | ResetLevel::Power, Ok(())) => {
                    // This process ends with the machine; the next lifetime detects the reboot.
                    tasks.env.sleep(RESET_SPAN).await;
                    Err("the machine did not restart".to_owned())
                }
                (ResetLevel::Machine | ResetLevel::Power, Err(why)) => Err(why),
            };
            let _ = tasks.sender.send(HealthUpdate::Reset(request.gpu, outcome)).await;
        });
    }

    async fn run_reset(&self, program: &Path, request: Reset) -> Result<(), String> {
        let uuid = self.info(request.gpu).map(|info| info.uuid.clone()).unwrap_or_default();
        let mut command = Command::new(program);
        command.args([request.rung.as_str(), &uuid]).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::inherit());
        let ended = self.env.timeout(RESET_SPAN, command.status()).await;
        let program = program.display();
        match ended {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("{program}: {status}")),
            Ok(Err(error)) => Err(format!("cannot run {program}: {error}")),
            Err(_) => Err(format!("{program} timed out")),
        }
    }

    /// Starts the tasks that read counters, follow the kernel log, and listen to NVML.
    pub(super) fn watch(self: &Arc<Self>) {
        for info in &self.gpus {
            let tasks = self.clone();
            let info = info.clone();
            self.env.spawn(async move { tasks.read_counters(&info).await });
        }
        if !self.gpus.is_empty() {
            let log = &self.options.kernel_log;
            let cursor = self.cursor.clone();
            kernel_log::follow(log, self.gpus.clone(), cursor, self.sender.clone());
            let tasks = self.clone();
            self.env.spawn(async move {
                let resets = tasks.is_resetting.subscribe();
                nvml_events::run(&tasks.env, &tasks.gpus, &tasks.sender, resets).await;
            });
        }
    }

    async fn read_counters(&self, info: &GpuInfo) {
        let mut history = CounterHistory::requiring_lanes(self.options.pcie_lanes);
        let mut silences = 0;
        let mut resets = self.is_resetting.subscribe();
        loop {
            // The sender lives as long as `self`.
            let _ = resets.wait_for(|is_resetting| !is_resetting).await;
            let read = tokio::select! {
                read = burn_in::watch(&info.uuid, READ_PATIENCE) => read,
                _ = resets.wait_for(|is_resetting| *is_resetting) => continue,
            };
            let (evidence, gauges) = match read {
                Reading::Watched(sample) => {
                    let evidence = history.handle_reading(&sample.counters, sample.gauges.recovery);
                    (evidence, Some(Box::new(sample.gauges)))
                }
                Reading::Broken(why) => (vec![Evidence::Fault(why)], None),
                Reading::Refused(why) => (vec![Evidence::Refused(why)], None),
                Reading::None => (vec![Evidence::Silent], None),
            };
            let is_silent = evidence == [Evidence::Silent];
            silences = if is_silent { silences + 1 } else { 0 };
            let evidence = evidence.into_iter().map(|it| HealthUpdate::Evidence(info.index, it));
            for update in evidence.chain([HealthUpdate::Read(info.index, gauges)]) {
                if self.sender.send(update).await.is_err() {
                    return;
                }
            }
            if is_silent && silences <= SILENCES_MAX {
                self.silence.notify_waiters();
                self.env.sleep(RETRY_PAUSE).await;
            } else {
                tokio::select! {
                    () = self.env.sleep(READ_SPAN) => {}
                    () = self.silence.notified() => {}
                }
            }
        }
    }
}

/// The result of a burn-in that could not run, for a reason that would also stop jobs.
fn hindered(why: String) -> BurnInFindings {
    (Evidence::Hindered { why, stops_jobs: true }, Compared::default())
}

/// How long a burn-in keeps a GPU under load. An operator or a job can request a soak of a node
/// that has no length for soaks, and its proof must still mean more than an admission's.
fn load_seconds(tier: Tier, admission_seconds: u32, soak_minutes: u32) -> u32 {
    const ADMISSIONS_PER_SOAK: u32 = 30;
    match tier {
        Tier::T0 | Tier::T1 | Tier::T4 => admission_seconds.min(tier.work_seconds()),
        Tier::T2 => admission_seconds,
        Tier::T3 if soak_minutes == 0 => admission_seconds.saturating_mul(ADMISSIONS_PER_SOAK),
        Tier::T3 => soak_minutes.saturating_mul(60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_requested_soak_lasts_half_an_hour_with_default_settings() {
        assert_eq!(load_seconds(Tier::T3, 60, 0), 30 * 60);
        assert_eq!(load_seconds(Tier::T3, 60, 5), 5 * 60);
    }
}
