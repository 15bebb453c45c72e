//! Samples a GPU under load through NVML, on a separate thread. If NVML hangs, samples are lost,
//! but the check continues.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use nvml_wrapper::enum_wrappers::device::{Clock, TemperatureSensor};
use nvml_wrapper::{Device, Nvml};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How long the first sample is waited for.
const PATIENCE: Duration = Duration::from_secs(2);
/// The pause between two samples.
const PAUSE: Duration = Duration::from_millis(20);
const SAMPLES_MAX: usize = 100_000;

/// The values read at one time. None if the GPU does not report the value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sample {
    pub power_milliwatts: Option<u32>,
    pub clock_megahertz: Option<u32>,
    pub celsius: Option<u32>,
    /// The bits of the throttle reasons.
    pub throttle: Option<u64>,
    pub lanes: Option<u32>,
    pub lanes_max: Option<u32>,
    pub generation: Option<u32>,
    pub generation_max: Option<u32>,
}

pub(super) struct Sampler {
    is_over: Arc<AtomicBool>,
    samples: Arc<Mutex<Vec<Sample>>>,
}

impl Sampler {
    /// Starts, and waits a limited time for the first sample.
    pub(super) fn start(uuid: &str) -> Self {
        Self::start_within(uuid, PATIENCE)
    }

    /// Starts without waiting, after NVML was silent. It may answer by now.
    pub(super) fn start_again(uuid: &str) -> Self {
        Self::start_within(uuid, Duration::ZERO)
    }

    fn start_within(uuid: &str, patience: Duration) -> Self {
        let sampler = Self { is_over: Arc::default(), samples: Arc::default() };
        let is_over = sampler.is_over.clone();
        let samples = sampler.samples.clone();
        let (first, came) = mpsc::channel();
        let uuid = uuid.to_owned();
        let spawned = thread::Builder::new().name("sampler".into()).spawn(move || {
            let nvml = Nvml::init().ok()?;
            let device = nvml.device_by_uuid(uuid).ok()?;
            while !is_over.load(Ordering::Relaxed) {
                let sample = read(&device);
                let mut samples = samples.lock();
                if samples.len() < SAMPLES_MAX {
                    samples.push(sample);
                }
                drop(samples);
                // Only the first is waited for.
                let _ = first.send(());
                thread::sleep(PAUSE);
            }
            Some(())
        });
        if spawned.is_ok() {
            let _ = came.recv_timeout(patience);
        }
        sampler
    }

    /// All samples until now.
    pub(super) fn samples(&self) -> Vec<Sample> {
        self.samples.lock().clone()
    }

    /// All samples until now. The thread ends by itself.
    pub(super) fn end(self) -> Vec<Sample> {
        self.is_over.store(true, Ordering::Relaxed);
        std::mem::take(&mut *self.samples.lock())
    }
}

fn read(device: &Device) -> Sample {
    Sample {
        power_milliwatts: device.power_usage().ok(),
        clock_megahertz: device.clock_info(Clock::SM).ok(),
        celsius: device.temperature(TemperatureSensor::Gpu).ok(),
        throttle: device.current_throttle_reasons().ok().map(|it| it.bits()),
        lanes: device.current_pcie_link_width().ok(),
        lanes_max: device.max_pcie_link_width().ok(),
        generation: device.current_pcie_link_gen().ok(),
        generation_max: device.max_pcie_link_gen().ok(),
    }
}
