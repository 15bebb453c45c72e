//! The GPUs of a hollow node. A burn-in takes a fixed time, and yields a signed proof and a result
//! of the size that a B200 has.

use std::collections::{BTreeMap, BTreeSet};

use fabric_quic::env::Env;
use gpu_agent_core::Runner;
use gpu_agent_core::burn_in::measured::{self, Compared, Measured, RECIPE};
use gpu_agent_core::health::{Evidence, Health, KeptHealth, Policy};
use gpu_agent_gpu::health::proof::{self, Signer};
use specs::codec::OrDefault;
use specs::gpu::measure::{ComparisonGroup, Digests};
use specs::gpu::{BurnInResult, BurnInTier, GpuClass, GpuInfo, GpuReport, InventorySource};
use specs::id::{GpuIndex, NodeId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Inventory, NodeFacts};

const PRODUCT: &str = "NVIDIA B200";
const CLASS: &str = "b200";
const MEMORY_MIB: u64 = 183_359;
/// The threads and the memory of a DGX B200.
const NODE_CPU_MILLI: u32 = 224_000;
const NODE_MEMORY_MIB: u32 = 2 << 20;
const FAULT: &str = "a simulated fault";
/// A measurement differs from its nominal value by at most one part in this many.
const NOISE_PART: u64 = 1_000;
const NOMINAL_RATE: u64 = 4_000_000_000_000;
const NOMINAL_CYCLES: u64 = 2_000_000;

const RATES: [&str; 9] = [
    measured::MEMORY,
    measured::COPY,
    measured::HOST_TO_DEVICE,
    measured::DEVICE_TO_HOST,
    measured::BOTH_WAYS,
    measured::PEERS,
    measured::CLOCK,
    measured::POWER,
    measured::WARMTH,
];
/// Each has a digest and a number of cycles.
const KERNELS: [&str; 20] = [
    "golden_bf16",
    "golden_fp16",
    "tensor_bf16",
    "tensor_fp16",
    "tensor_fp64",
    "tensor_fp8",
    "tensor_int8",
    "tensor_tcgen05_bf16",
    "tensor_tcgen05_exact",
    "tensor_tf32",
    "unit_atomic",
    "unit_constant",
    "unit_float",
    "unit_integer",
    "unit_l1",
    "unit_l2",
    "unit_registers",
    "unit_shared",
    "unit_shuffle",
    "unit_special",
];

/// The inventory of a node. The ids of its GPUs follow from its name.
pub(super) fn inventory(env: &Env, site: &SiteId, node: &NodeId, count: u16) -> Inventory {
    let gpus = (0..count).map(|index| {
        let digest = env.crypto.sha256(format!("{site} {node} {index}").as_bytes());
        let digits = hex::encode(&digest[..16]);
        GpuInfo {
            index: GpuIndex(index),
            class: GpuClass::new(CLASS).expect("the name is valid"),
            uuid: format!("GPU-hollow-{digits}"),
            memory_mib: MEMORY_MIB,
        }
    });
    let facts = NodeFacts {
        cpu_milli: NODE_CPU_MILLI,
        memory_mib: NODE_MEMORY_MIB,
        ..NodeFacts::default()
    };
    Inventory {
        source: InventorySource::Nvml,
        gpus: gpus.collect(),
        address: node.to_string(),
        version: env!("CARGO_PKG_VERSION").into(),
        facts: OrDefault(facts),
    }
}

/// What a real agent stores of its GPUs.
#[derive(Default)]
pub(super) struct StoredHealth {
    states: Vec<KeptHealth>,
    results: BTreeMap<GpuIndex, Vec<BurnInResult>>,
}

struct HollowBurnIn {
    tier: BurnInTier,
    ends_at: Instant,
}

pub(super) struct HollowGpus {
    env: Env,
    gpus: Vec<GpuInfo>,
    signer: Signer,
    health: Health,
    burn_in_span: Millis,
    running: BTreeMap<GpuIndex, HollowBurnIn>,
    last_reports: Vec<GpuReport>,
}

impl HollowGpus {
    pub(super) fn new(
        env: &Env,
        gpus: Vec<GpuInfo>,
        signer: Signer,
        burn_in_span: Millis,
        stored: Option<StoredHealth>,
    ) -> Self {
        let StoredHealth { states, results } = stored.unwrap_or_default();
        // Idle checks that pass change no report, and would only keep this process busy.
        let policy = Policy { idle_after: Millis(u64::MAX), ..Policy::default() };
        let mut states = states.into_iter();
        let health =
            Health::new(env.clock.now(), gpus.iter().map(|gpu| (gpu.index, states.next())));
        Self {
            env: env.clone(),
            signer,
            health: health.with(policy).staggered(env.random_u64()).remembering(results),
            gpus,
            burn_in_span,
            running: BTreeMap::new(),
            last_reports: Vec::new(),
        }
    }

    pub(super) fn store(&self, now: Instant) -> StoredHealth {
        let results = self.health.results().map(|(index, results)| (index, results.to_vec()));
        StoredHealth { states: self.health.kept(now), results: results.collect() }
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.running.values().map(|burn_in| burn_in.ends_at).min()
    }

    pub(super) fn fail_first(&mut self, now: Instant) {
        self.running.remove(&GpuIndex(0));
        self.health.handle_evidence(now, GpuIndex(0), Evidence::Fault(FAULT.into()));
    }

    pub(super) fn stop_burn_ins(&mut self, now: Instant, gpus: &[GpuIndex]) {
        for gpu in gpus.iter().filter(|gpu| self.running.remove(gpu).is_some()) {
            self.health.handle_interrupted(now, *gpu);
        }
    }

    /// Ends and begins burn-ins, and passes the GPUs' health to the runner. Returns true if there is
    /// a change to report at once.
    pub(super) fn handle_timeout(
        &mut self,
        now: Instant,
        runner: &mut Runner,
        busy: BTreeSet<GpuIndex>,
        is_sick: bool,
    ) -> bool {
        let ended: Vec<_> = self.running.extract_if(.., |_, it| it.ends_at <= now).collect();
        for (gpu, burn_in) in ended {
            if is_sick && gpu == GpuIndex(0) {
                self.fail_first(now);
            } else {
                self.pass(now, gpu, burn_in.tier);
            }
        }
        self.health.follow_runner(now, self.env.clock.wall(), runner, busy);
        while let Some(gpu) = self.health.poll_interrupt() {
            self.running.remove(&gpu);
            self.health.handle_interrupted(now, gpu);
        }
        while let Some(burn_in) = self.health.poll_burn_in(now) {
            let ends_at = now.after(self.burn_in_span);
            self.running.insert(burn_in.gpu, HollowBurnIn { tier: burn_in.tier, ends_at });
        }
        let reports = self.health.reports();
        let has_changed = Health::is_news(&reports, &self.last_reports);
        if has_changed {
            self.last_reports.clone_from(&reports);
        }
        let is_urgent = has_changed && !runner.may_defer_health(&reports);
        runner.set_health(reports);
        is_urgent
    }

    fn pass(&mut self, now: Instant, gpu: GpuIndex, tier: BurnInTier) {
        let info = &self.gpus[usize::from(gpu.0)];
        let evidence = match self.signer.sign(&self.env, info, PRODUCT.into(), tier) {
            Ok(proof) => Evidence::Passed { tier, proof, warning: String::new() },
            Err(error) => Evidence::Hindered { why: error.to_string(), stops_jobs: false },
        };
        self.health.handle_evidence(now, gpu, evidence);
        if tier != BurnInTier::T4 {
            self.health.handle_numbers(gpu, measure(&self.env));
        }
    }
}

fn measure(env: &Env) -> Compared {
    let noise = env.random_u64();
    let mut numbers = Measured::default();
    for name in RATES {
        numbers.add(name, NOMINAL_RATE + noise % (NOMINAL_RATE / NOISE_PART));
    }
    for kernel in KERNELS {
        let cycles = NOMINAL_CYCLES + noise % (NOMINAL_CYCLES / NOISE_PART);
        numbers.add(&measured::cycles_of(kernel), cycles);
    }
    let by_kernel = KERNELS.into_iter().zip((0..u64::MAX).rev()).collect();
    let make = ComparisonGroup {
        product: PRODUCT.into(),
        vbios: "hollow".into(),
        driver: 580,
        power_limit_milliwatts: 1_000_000,
        kernels: proof::kernels(env),
    };
    let digests = Some(Digests { recipe: RECIPE, by_kernel });
    Compared { measured: numbers, digests, make: Some(make), is_capped: false }
}
