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

use super::kernel_log::HeardLines;
use super::proof::{self, Signer};
use super::{HealthOptions, News, kernel_log, nvml_events};
use crate::gpu::burn_in::{self, BurnInOptions, Reading, Stop, StopHandle};

/// How often counters are read.
const READ_SPAN: Millis = Millis(10_000);
/// The pause before a read is retried that was not answered.
const ASK_AGAIN_SPAN: Millis = Millis(1_000);
/// The time for monitoring processes to exit before a reset.
const LET_GO_SPAN: Millis = Millis(1_000);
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
pub(super) struct UnderWay {
    pub(super) number: u64,
    pub(super) tier: BurnInTier,
    pub(super) begun: Instant,
    stop: StopHandle,
    /// Closed when its child has exited or is abandoned.
    ended: oneshot::Receiver<()>,
}

impl UnderWay {
    pub(super) fn stop(&self) {
        self.stop.stop();
    }

    /// Waits until its child has ended.
    pub(super) async fn gone(self) {
        let _ = self.ended.await;
    }
}

pub(super) struct BurnInRunner {
    env: Env,
    pub(super) gpus: Vec<GpuInfo>,
    pub(super) signer: Signer,
    options: HealthOptions,
    tell: mpsc::Sender<News>,
    pub(super) heard: HeardLines,
    /// Notified when the driver did not answer for a GPU. Its answers for the other GPUs then show
    /// whether that GPU is lost.
    silence: Notify,
    /// True during a reset, which the driver refuses while any process monitors the GPU.
    is_resetting: watch::Sender<bool>,
}

impl BurnInRunner {
    pub(super) fn new(
        env: &Env,
        gpus: Vec<GpuInfo>,
        signer: Signer,
        options: HealthOptions,
        tell: mpsc::Sender<News>,
        heard: HeardLines,
    ) -> Arc<Self> {
        let silence = Notify::new();
        let is_resetting = watch::Sender::new(false);
        Arc::new(Self {
            env: env.clone(),
            gpus,
            signer,
            options,
            tell,
            heard,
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
        it: BurnIn,
        peers: &[GpuIndex],
    ) -> UnderWay {
        tracing::info!(gpu = %it.gpu, tier = %it.tier, "a burn-in begins");
        let (handle, stop) = StopHandle::new();
        let (end, ended) = oneshot::channel();
        let others = peers.iter().filter(|peer| **peer != it.gpu);
        let peers = others.filter_map(|peer| Some(self.info(*peer)?.uuid.clone())).collect();
        let doctor = self.clone();
        self.env.spawn(async move {
            let told = doctor.burnt_in(it, peers, stop).await;
            drop(end);
            // The receiver is gone once the agent has exited.
            let _ = doctor.tell.send(News::BurntIn(number, it, told)).await;
        });
        UnderWay { number, tier: it.tier, begun: self.env.clock.now(), stop: handle, ended }
    }

    /// None if it was stopped.
    async fn burnt_in(&self, it: BurnIn, peers: Vec<String>, stop: Stop) -> Option<BurnInFindings> {
        let Some(info) = self.info(it.gpu) else {
            return Some(hindered("the GPU is gone".into()));
        };
        let tier = Tier::from(it.tier);
        let most = self.options.burn_in_seconds;
        let seconds = match tier {
            Tier::T0 | Tier::T1 | Tier::T4 => most.min(tier.work_seconds()),
            Tier::T2 => most,
            Tier::T3 => self.options.soak_minutes.saturating_mul(60),
        };
        let mut seed = [0; 8];
        self.env.random.fill(&mut seed);
        let options = BurnInOptions {
            tier,
            gpu: None,
            uuid: Some(info.uuid.clone()),
            seconds,
            seed: u64::from_le_bytes(seed),
            first: Some(FIRST_SEED),
            patience: CHECK_PATIENCE,
            turn: it.turn,
            peers: Some(peers),
            stop,
            clock: self.env.clock.clone(),
        };
        let report = match burn_in::run(&options, &mut |_| ()).await {
            Ok(report) => report?,
            Err(fault) => return Some(hindered(fault.to_string())),
        };
        let evidence = Evidence::of_burn_in(report.conclusion(), |warning| {
            self.passed(info, report.product(), it.tier, warning)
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
                let why = format!("no proof can be signed: {error}");
                Evidence::Hindered { why, stops_jobs: false }
            }
        }
    }

    /// Resets a GPU or the machine with the operator's command. The result is sent as an update.
    pub(super) fn reset(self: &Arc<Self>, it: Reset) {
        let Some(program) = self.options.reset_command.clone() else { return };
        tracing::warn!(gpu = %it.gpu, rung = %it.rung, program = %program.display(), "a reset begins");
        let doctor = self.clone();
        self.env.spawn(async move {
            doctor.is_resetting.send_replace(true);
            doctor.env.sleep(LET_GO_SPAN).await;
            let outcome = doctor.run_reset(&program, it).await;
            doctor.is_resetting.send_replace(false);
            let outcome = match (it.rung, outcome) {
                (ResetLevel::Gpu, outcome) => outcome,
                (ResetLevel::Machine | ResetLevel::Power, Ok(())) => {
                    // This process ends with the machine; the next lifetime detects the reboot.
                    doctor.env.sleep(RESET_SPAN).await;
                    Err("the machine is still up".to_owned())
                }
                (ResetLevel::Machine | ResetLevel::Power, Err(why)) => Err(why),
            };
            let _ = doctor.tell.send(News::Reset(it.gpu, outcome)).await;
        });
    }

    async fn run_reset(&self, program: &Path, it: Reset) -> Result<(), String> {
        let uuid = self.info(it.gpu).map(|info| info.uuid.clone()).unwrap_or_default();
        let mut command = Command::new(program);
        command.args([it.rung.as_str(), &uuid]).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::inherit());
        let ended = self.env.timeout(RESET_SPAN, command.status()).await;
        let program = program.display();
        match ended {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("{program}: {status}")),
            Ok(Err(error)) => Err(format!("cannot run {program}: {error}")),
            Err(_) => Err(format!("{program} did not end in time")),
        }
    }

    /// Starts the tasks that read counters, follow the kernel log, and listen to NVML.
    pub(super) fn watch(self: &Arc<Self>) {
        for info in &self.gpus {
            let doctor = self.clone();
            let info = info.clone();
            self.env.spawn(async move { doctor.read_counters(&info).await });
        }
        if !self.gpus.is_empty() {
            let log = &self.options.kernel_log;
            let heard = self.heard.clone();
            kernel_log::follow(log, self.gpus.clone(), heard, self.tell.clone());
            let doctor = self.clone();
            self.env.spawn(async move {
                let resets = doctor.is_resetting.subscribe();
                nvml_events::hear(&doctor.env, &doctor.gpus, &doctor.tell, resets).await;
            });
        }
    }

    async fn read_counters(&self, info: &GpuInfo) {
        let mut history = CounterHistory::default();
        let mut silences = 0;
        let mut resets = self.is_resetting.subscribe();
        loop {
            // The sender lives as long as `self`.
            let _ = resets.wait_for(|is_resetting| !is_resetting).await;
            let read = tokio::select! {
                read = burn_in::watch(&info.uuid, READ_PATIENCE) => read,
                _ = resets.wait_for(|is_resetting| *is_resetting) => continue,
            };
            let (told, gauges) = match read {
                Reading::Watched(it) => {
                    let told = history.handle_reading(&it.counters, it.gauges.recovery);
                    (told, Some(Box::new(it.gauges)))
                }
                Reading::Broken(why) => (vec![Evidence::Fault(why)], None),
                Reading::Refused(why) => (vec![Evidence::Refused(why)], None),
                Reading::None => (vec![Evidence::Silent], None),
            };
            let is_silent = told == [Evidence::Silent];
            silences = if is_silent { silences + 1 } else { 0 };
            let told = told.into_iter().map(|it| News::Learnt(info.index, it));
            for news in told.chain([News::Read(info.index, gauges)]) {
                if self.tell.send(news).await.is_err() {
                    return;
                }
            }
            if is_silent && silences <= SILENCES_MAX {
                self.silence.notify_waiters();
                self.env.sleep(ASK_AGAIN_SPAN).await;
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
