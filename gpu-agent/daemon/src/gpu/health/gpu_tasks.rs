//! Finds things out about GPUs, and does what the core wants done to them; each in a task of its
//! own.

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
/// How often they are asked for that did not come.
const ASK_AGAIN_SPAN: Millis = Millis(1_000);
/// In which processes that watch GPUs end before a reset.
const LET_GO_SPAN: Millis = Millis(1_000);
/// How long a reading may take. With both spans, a library that stops to answer is known as one
/// within half a minute.
const READ_PATIENCE: Duration = Duration::from_secs(5);
/// How long one check of a burn-in may take beyond the time that it is kept at work.
const CHECK_PATIENCE: Duration = Duration::from_secs(120);
/// How long a command that resets may take, and then how long a machine may take to go down.
const RESET_SPAN: Millis = Millis(600_000);

/// The findings and measurements of a burn-in.
type BurnInFindings = (Evidence, Compared);

/// A burn-in that is under way.
pub(super) struct UnderWay {
    pub(super) number: u64,
    pub(super) tier: BurnInTier,
    pub(super) begun: Instant,
    stop: StopHandle,
    /// Closed when its child has ended, or is left behind.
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
    /// The driver was silent about a GPU: what it says of the others now tells whether the GPU is lost.
    silence: Notify,
    /// True while a GPU is reset: the driver refuses that as long as anybody watches it.
    is_resetting: watch::Sender<bool>,
}

impl BurnInRunner {
    pub(super) fn new(
        env: &Env,
        gpus: Vec<GpuInfo>,
        signer: Signer,
        options: HealthOptions,
        (tell, heard): (mpsc::Sender<News>, HeardLines),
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

    /// Starts a burn-in; what comes of it is told. Copies go to these `peers`.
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
            // Nobody listens once the agent has ended.
            let _ = doctor.tell.send(News::BurntIn(number, it, told)).await;
        });
        UnderWay { number, tier: it.tier, begun: self.env.clock.now(), stop: handle, ended }
    }

    /// None if it was stopped.
    async fn burnt_in(&self, it: BurnIn, peers: Vec<String>, stop: Stop) -> Option<BurnInFindings> {
        let hindered = |why: String, stops_jobs| {
            Some((Evidence::Hindered { why, stops_jobs }, Compared::default()))
        };
        let Some(info) = self.info(it.gpu) else {
            return hindered("the GPU is gone".into(), true);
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
            Err(fault) => return hindered(fault.to_string(), true),
        };
        let sound = |warning| self.passed(info, report.product(), it.tier, warning);
        let evidence = Evidence::of_burn_in(report.conclusion(), sound);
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

    /// Resets a GPU, or the machine, by the operator's command; what comes of it is told.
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
                    // This process ends with the machine; the next life sees that it was restarted.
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

    /// Reads counters for ever, follows the kernel's log, and listens to the management library.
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
            // The sender lives as long as this.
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
