//! Reads the gauges of a GPU from NVML, under the metric names of NVIDIA's exporter.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use gpu_agent_core::GpuSample;
use nvml_wrapper::enum_wrappers::device::{
    Clock, EccCounter, MemoryError, PerformancePolicy, TemperatureSensor,
};
use nvml_wrapper::enum_wrappers::nv_link::ErrorCounter;
use nvml_wrapper::enums::device::SampleValue;
use nvml_wrapper::enums::gpm::GpmMetricId;
use nvml_wrapper::gpm::gpm_metrics_get;
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::{Device, Nvml};
use nvml_wrapper_sys::bindings::nvmlFieldValue_t;
use serde::{Deserialize, Serialize};

/// Fields of the library (nvml.h, `NVML_FI_DEV_*`).
const MEMORY_TEMPERATURE: u32 = 82;
const RECOVERY_ACTION: u32 = 230;
/// The only counters that fifth-generation NVLinks have: the exporter's name, and NVML's field
/// (nvml.h, `NVML_FI_DEV_NVLINK_COUNT_*`).
const LINK_COUNTERS: [(&str, u32); 4] = [
    ("NVLINK_COUNT_RX_ERRORS", 208),
    ("NVLINK_COUNT_LINK_RECOVERY_FAILED_EVENTS", 214),
    ("NVLINK_COUNT_LINK_RECOVERY_EVENTS", 215),
    ("NVLINK_COUNT_RX_SYMBOL_ERRORS", 221),
];
/// How long utilization is sampled.
const PROFILE_SPAN: Duration = Duration::from_millis(100);
/// The utilization metrics: the exporter's name, NVML's id, and the factor between their units.
/// NVML counts in percent and in MiB per second (nvml.h, `nvmlGpmMetricId_t`).
const PROFILE: [(&str, GpmMetricId, f64); 9] = [
    ("GR_ENGINE_ACTIVE", GpmMetricId::GraphicsUtil, PERCENT),
    ("SM_ACTIVE", GpmMetricId::SmUtil, PERCENT),
    ("SM_OCCUPANCY", GpmMetricId::SmOccupancy, PERCENT),
    ("PIPE_TENSOR_ACTIVE", GpmMetricId::AnyTensorUtil, PERCENT),
    ("DRAM_ACTIVE", GpmMetricId::DramBwUtil, PERCENT),
    ("PCIE_TX_BYTES", GpmMetricId::PcieTxPerSec, MIB),
    ("PCIE_RX_BYTES", GpmMetricId::PcieRxPerSec, MIB),
    ("NVLINK_TX_BYTES", GpmMetricId::NvlinkTotalTxPerSec, MIB),
    ("NVLINK_RX_BYTES", GpmMetricId::NvlinkTotalRxPerSec, MIB),
];
const PERCENT: f64 = 0.01;
const MIB: f64 = 1_048_576.0;
/// Links that a GPU can have.
pub(super) const LINKS_MAX: u32 = 18;

/// One reading. A gauge that the GPU does not have is absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Gauges {
    pub model: String,
    /// The driver's version.
    #[serde(default)]
    pub driver: String,
    /// The PCI bus id.
    pub place: String,
    /// The recommended recovery action, as NVML numbers it.
    pub recovery: Option<u64>,
    /// By name.
    pub values: BTreeMap<String, f64>,
}

impl Gauges {
    /// The figures for usage records.
    pub fn sample(&self) -> GpuSample {
        GpuSample {
            millijoules: self.whole("TOTAL_ENERGY_CONSUMPTION", 1.0),
            milliwatts: self.whole("POWER_USAGE", 1e3),
            utilization_percent: self.whole("GPU_UTIL", 1.0),
            memory_mib: self.whole("FB_USED", 1.0),
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "NVML has counted it"
    )]
    fn whole(&self, name: &str, factor: f64) -> Option<u64> {
        Some((self.values.get(&format!("DCGM_FI_DEV_{name}"))? * factor).round() as u64)
    }

    fn set(&mut self, name: &str, value: Option<f64>) {
        if let Some(value) = value {
            self.values.insert(format!("DCGM_FI_DEV_{name}"), value);
        }
    }
}

/// `rows` are the counts of remapped rows, which the caller has read.
pub(super) fn read(nvml: &Nvml, device: &Device, rows: Option<[u32; 4]>) -> Gauges {
    let mut gauges = Gauges {
        model: device.name().unwrap_or_default(),
        driver: nvml.sys_driver_version().unwrap_or_default(),
        place: device.pci_info().map(|it| it.bus_id).unwrap_or_default(),
        recovery: field(device, RECOVERY_ACTION),
        values: BTreeMap::new(),
    };
    gauges.set("SM_CLOCK", device.clock_info(Clock::SM).ok().map(f64::from));
    gauges.set("MEM_CLOCK", device.clock_info(Clock::Memory).ok().map(f64::from));
    gauges.set("GPU_TEMP", device.temperature(TemperatureSensor::Gpu).ok().map(f64::from));
    gauges.set("MEMORY_TEMP", field(device, MEMORY_TEMPERATURE).map(real));
    gauges.set("POWER_USAGE", device.power_usage().ok().map(|milli| f64::from(milli) / 1e3));
    gauges.set("TOTAL_ENERGY_CONSUMPTION", device.total_energy_consumption().ok().map(real));
    gauges.set("PCIE_REPLAY_COUNTER", device.pcie_replay_counter().ok().map(f64::from));
    let rates = device.utilization_rates().ok();
    gauges.set("GPU_UTIL", rates.as_ref().map(|it| f64::from(it.gpu)));
    gauges.set("MEM_COPY_UTIL", rates.as_ref().map(|it| f64::from(it.memory)));
    gauges.set("ENC_UTIL", device.encoder_utilization().ok().map(|it| f64::from(it.utilization)));
    gauges.set("DEC_UTIL", device.decoder_utilization().ok().map(|it| f64::from(it.utilization)));
    let memory = device.memory_info().ok();
    gauges.set("FB_USED", memory.as_ref().map(|it| real(it.used >> 20)));
    gauges.set("FB_FREE", memory.as_ref().map(|it| real(it.free >> 20)));
    gauges.set("FB_RESERVED", memory.as_ref().map(|it| real(it.reserved >> 20)));
    for (name, kind, since) in [
        ("ECC_SBE_VOL_TOTAL", MemoryError::Corrected, EccCounter::Volatile),
        ("ECC_DBE_VOL_TOTAL", MemoryError::Uncorrected, EccCounter::Volatile),
        ("ECC_SBE_AGG_TOTAL", MemoryError::Corrected, EccCounter::Aggregate),
        ("ECC_DBE_AGG_TOTAL", MemoryError::Uncorrected, EccCounter::Aggregate),
    ] {
        gauges.set(name, device.total_ecc_errors(kind, since).ok().map(real));
    }
    gauges.set("CORRECTABLE_REMAPPED_ROWS", rows.map(|it| f64::from(it[0])));
    gauges.set("UNCORRECTABLE_REMAPPED_ROWS", rows.map(|it| f64::from(it[1])));
    gauges.set("ROW_REMAP_PENDING", rows.map(|it| f64::from(it[2])));
    gauges.set("ROW_REMAP_FAILURE", rows.map(|it| f64::from(it[3])));
    for (name, policy) in [
        ("POWER_VIOLATION", PerformancePolicy::Power),
        ("THERMAL_VIOLATION", PerformancePolicy::Thermal),
    ] {
        gauges.set(
            name,
            device.violation_status(policy).ok().map(|status| real(status.violation_time)),
        );
    }
    for (name, counter) in [
        ("NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL", ErrorCounter::DlCrcFlit),
        ("NVLINK_REPLAY_ERROR_COUNT_TOTAL", ErrorCounter::DlReplay),
        ("NVLINK_RECOVERY_ERROR_COUNT_TOTAL", ErrorCounter::DlRecovery),
    ] {
        gauges.set(name, links(device, counter).map(real));
    }
    for (name, field) in LINK_COUNTERS {
        gauges.set(name, all_links(nvml, device, field).map(real));
    }
    gauges.values.extend(profile(nvml, device).unwrap_or_default());
    gauges
}

/// The utilization of the GPU's units; none if the GPU does not report it.
fn profile(nvml: &Nvml, device: &Device) -> Option<BTreeMap<String, f64>> {
    if !device.gpm_support().ok()? {
        return None;
    }
    let before = device.gpm_sample().ok()?;
    thread::sleep(PROFILE_SPAN);
    let after = device.gpm_sample().ok()?;
    let metrics = gpm_metrics_get(nvml, &before, &after, &PROFILE.map(|it| it.1)).ok()?;
    let read = PROFILE.into_iter().zip(metrics);
    let known = read.filter_map(|((name, _, unit), it)| {
        Some((format!("DCGM_FI_PROF_{name}"), it.ok()?.value * unit))
    });
    Some(known.filter(|(_, value)| value.is_finite()).collect())
}

/// The sum of a counter over all links; none if no link has it. The wrapper crate reads only the
/// first link.
#[expect(unsafe_code, reason = "a question that the wrapper of the library lacks")]
fn all_links(nvml: &Nvml, device: &Device, field: u32) -> Option<u64> {
    let query = nvml.lib().nvmlDeviceGetFieldValues.as_ref().ok()?;
    // SAFETY: the structure consists of numbers, for which zero is valid.
    let mut all: Vec<nvmlFieldValue_t> =
        (0..LINKS_MAX).map(|_| unsafe { std::mem::zeroed() }).collect();
    for (link, value) in (0_u32..).zip(&mut all) {
        value.fieldId = field;
        value.scopeId = link;
    }
    let count = i32::try_from(all.len()).ok()?;
    // SAFETY: the device belongs to this library, and the array has `count` elements.
    let code = unsafe { query(device.handle(), count, all.as_mut_ptr()) };
    let known = all.iter().filter(|it| code == 0 && it.nvmlReturn == 0);
    // SAFETY: these counters are 64-bit integers, and the union was zeroed before.
    let values: Vec<u64> = known.map(|it| unsafe { it.value.ullVal }).collect();
    (!values.is_empty()).then(|| values.iter().sum())
}

/// The sum over all links that are up; none without any.
fn links(device: &Device, counter: ErrorCounter) -> Option<u64> {
    let active = (0..LINKS_MAX).map(|link| device.link_wrapper_for(link));
    let active = active.filter(|link| link.is_active().unwrap_or(false));
    let counted: Vec<u64> = active.filter_map(|link| link.error_counter(counter).ok()).collect();
    if counted.is_empty() { None } else { Some(counted.iter().sum()) }
}

fn field(device: &Device, id: u32) -> Option<u64> {
    let values = device.field_values_for(&[FieldId(id)]).ok()?;
    match values.into_iter().next()?.ok()?.value.ok()? {
        SampleValue::U32(it) => Some(it.into()),
        SampleValue::U64(it) => Some(it),
        SampleValue::I64(it) => u64::try_from(it).ok(),
        SampleValue::F64(_) => None,
    }
}

#[expect(clippy::cast_precision_loss, reason = "what is shown has 53 bits")]
fn real(value: u64) -> f64 {
    value as f64
}
