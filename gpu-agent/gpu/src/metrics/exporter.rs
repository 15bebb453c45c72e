//! Exports GPU metrics under the names and labels of NVIDIA's exporter, so that its dashboards and
//! alerts work, and the health state of each GPU. A value that was not read is omitted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use gpu_agent_core::xid;
use parking_lot::Mutex;
use specs::gpu::{GpuInfo, GpuReport, GpuState};
use specs::id::{GpuIndex, NodeId};

use crate::burn_in::Gauges;

/// The name, type and help text of each metric. Other names are gauges with a generic help text.
const FIELDS: &[(&str, &str, &str)] = &[
    ("DCGM_FI_DEV_SM_CLOCK", "gauge", "SM clock frequency (in MHz)."),
    ("DCGM_FI_DEV_MEM_CLOCK", "gauge", "Memory clock frequency (in MHz)."),
    ("DCGM_FI_DEV_GPU_TEMP", "gauge", "GPU temperature (in C)."),
    ("DCGM_FI_DEV_MEMORY_TEMP", "gauge", "Memory temperature (in C)."),
    ("DCGM_FI_DEV_POWER_USAGE", "gauge", "Power draw (in W)."),
    ("DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION", "counter", "Energy since the driver came (in mJ)."),
    ("DCGM_FI_DEV_PCIE_REPLAY_COUNTER", "counter", "PCIe retries."),
    ("DCGM_FI_DEV_GPU_UTIL", "gauge", "GPU utilization (in %)."),
    ("DCGM_FI_DEV_FB_USED", "gauge", "Memory used (in MiB)."),
    ("DCGM_FI_DEV_FB_FREE", "gauge", "Memory free (in MiB)."),
    ("DCGM_FI_DEV_FB_RESERVED", "gauge", "Memory that the driver keeps (in MiB)."),
    ("DCGM_FI_DEV_MEM_COPY_UTIL", "gauge", "Time in which memory was read or written (in %)."),
    ("DCGM_FI_DEV_ENC_UTIL", "gauge", "Encoder utilization (in %)."),
    ("DCGM_FI_DEV_DEC_UTIL", "gauge", "Decoder utilization (in %)."),
    ("DCGM_FI_DEV_XID_ERRORS", "gauge", "The last Xid that was told."),
    ("DCGM_FI_DEV_ECC_SBE_VOL_TOTAL", "counter", "Corrected errors since the driver came."),
    ("DCGM_FI_DEV_ECC_DBE_VOL_TOTAL", "counter", "Uncorrected errors since the driver came."),
    ("DCGM_FI_DEV_ECC_SBE_AGG_TOTAL", "counter", "Corrected errors of the GPU's life."),
    ("DCGM_FI_DEV_ECC_DBE_AGG_TOTAL", "counter", "Uncorrected errors of the GPU's life."),
    ("DCGM_FI_DEV_CORRECTABLE_REMAPPED_ROWS", "counter", "Rows remapped for corrected errors."),
    ("DCGM_FI_DEV_UNCORRECTABLE_REMAPPED_ROWS", "counter", "Rows remapped for uncorrected errors."),
    ("DCGM_FI_DEV_ROW_REMAP_PENDING", "gauge", "Whether rows wait to be remapped."),
    ("DCGM_FI_DEV_ROW_REMAP_FAILURE", "gauge", "Whether remapping failed."),
    ("DCGM_FI_DEV_POWER_VIOLATION", "counter", "Time of low clocks for power, as NVML counts."),
    ("DCGM_FI_DEV_THERMAL_VIOLATION", "counter", "Time of low clocks for heat, as NVML counts."),
    ("DCGM_FI_DEV_NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL", "counter", "NVLink CRC errors of flits."),
    ("DCGM_FI_DEV_NVLINK_REPLAY_ERROR_COUNT_TOTAL", "counter", "NVLink retries."),
    ("DCGM_FI_DEV_NVLINK_RECOVERY_ERROR_COUNT_TOTAL", "counter", "NVLink recoveries."),
    ("DCGM_FI_DEV_NVLINK_COUNT_RX_ERRORS", "counter", "Packets that came damaged by NVLink."),
    ("DCGM_FI_DEV_NVLINK_COUNT_RX_SYMBOL_ERRORS", "counter", "Damaged symbols of NVLinks."),
    ("DCGM_FI_DEV_NVLINK_COUNT_LINK_RECOVERY_EVENTS", "counter", "NVLink recoveries."),
    (
        "DCGM_FI_DEV_NVLINK_COUNT_LINK_RECOVERY_FAILED_EVENTS",
        "counter",
        "NVLink recoveries after which the link stayed down.",
    ),
    ("DCGM_FI_PROF_GR_ENGINE_ACTIVE", "gauge", "Share of time in which anything was computed."),
    ("DCGM_FI_PROF_SM_ACTIVE", "gauge", "Share of time in which an SM had work, over all SMs."),
    ("DCGM_FI_PROF_SM_OCCUPANCY", "gauge", "Share of an SM's warps that were there."),
    ("DCGM_FI_PROF_PIPE_TENSOR_ACTIVE", "gauge", "Share of time in which tensor cores worked."),
    ("DCGM_FI_PROF_DRAM_ACTIVE", "gauge", "Share of the memory's rate that was used."),
    ("DCGM_FI_PROF_PCIE_TX_BYTES", "gauge", "Bytes per second to the host."),
    ("DCGM_FI_PROF_PCIE_RX_BYTES", "gauge", "Bytes per second from the host."),
    ("DCGM_FI_PROF_NVLINK_TX_BYTES", "gauge", "Bytes per second to other GPUs."),
    ("DCGM_FI_PROF_NVLINK_RX_BYTES", "gauge", "Bytes per second from other GPUs."),
];
const XID: &str = "DCGM_FI_DEV_XID_ERRORS";
const STATE: &str = "spillway_agent_gpu_state";

#[derive(Debug, Default)]
struct ExportedGpu {
    uuid: String,
    gauges: Option<Gauges>,
    xid: Option<u32>,
    state: Option<GpuState>,
}

impl ExportedGpu {
    fn value(&self, name: &str) -> Option<f64> {
        if name == XID {
            return self.xid.map(f64::from);
        }
        self.gauges.as_ref()?.values.get(name).copied()
    }
}

#[derive(Debug, Default)]
struct ExporterSample {
    host: String,
    gpus: BTreeMap<GpuIndex, ExportedGpu>,
}

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Exporter(Arc<Mutex<ExporterSample>>);

impl Exporter {
    pub(crate) fn set_node(&self, node: &NodeId, gpus: &[GpuInfo]) {
        let mut sample = self.0.lock();
        sample.host = node.to_string();
        sample.gpus.clear();
        for gpu in gpus {
            let exported = ExportedGpu { uuid: gpu.uuid.clone(), ..ExportedGpu::default() };
            sample.gpus.insert(gpu.index, exported);
        }
    }

    fn change(&self, index: GpuIndex, change: impl FnOnce(&mut ExportedGpu)) {
        if let Some(gpu) = self.0.lock().gpus.get_mut(&index) {
            change(gpu);
        }
    }

    /// `gauges` is none if the driver did not answer.
    pub(crate) fn set(&self, index: GpuIndex, gauges: Option<Gauges>) {
        self.change(index, |gpu| gpu.gauges = gauges);
    }

    pub(crate) fn note_event(&self, index: GpuIndex, code: u32) {
        self.change(index, |gpu| gpu.xid = Some(code));
    }

    pub(crate) fn set_states(&self, reports: &[GpuReport]) {
        for report in reports {
            self.change(report.health.index, |gpu| gpu.state = Some(report.health.state));
        }
    }

    /// All metrics in the Prometheus text format.
    pub fn text(&self) -> String {
        let sample = self.0.lock();
        let mut out = String::new();
        let read = sample.gpus.values().filter_map(|gpu| gpu.gauges.as_ref());
        let mut names: BTreeSet<&str> =
            read.flat_map(|it| it.values.keys().map(String::as_str)).collect();
        names.insert(XID);
        for name in names {
            let found =
                sample.gpus.iter().filter_map(|(index, gpu)| Some((index, gpu, gpu.value(name)?)));
            let lines: Vec<_> = found.collect();
            if lines.is_empty() {
                continue;
            }
            let known = FIELDS.iter().find(|(it, _, _)| *it == name);
            let (_, kind, help) =
                known.copied().unwrap_or((name, "gauge", "A number of the GPU's."));
            head(&mut out, name, kind, help);
            for (index, gpu, value) in lines {
                let mut labels = labels(&sample.host, *index, gpu);
                if let Some(code) = gpu.xid.filter(|_| name == XID) {
                    labels.push_str(&xid_labels(code));
                }
                line(&mut out, name, &labels, value);
            }
        }
        if sample.gpus.values().any(|gpu| gpu.state.is_some()) {
            head(&mut out, STATE, "gauge", "1 for the state that the GPU is in, and 0 for others.");
        }
        for (index, gpu) in &sample.gpus {
            let Some(state) = gpu.state else { continue };
            let labels = labels(&sample.host, *index, gpu);
            for it in GpuState::ALL.iter().copied() {
                let labels = format!("{labels},state=\"{it}\"");
                line(&mut out, STATE, &labels, f64::from(u8::from(it == state)));
            }
        }
        out
    }
}

// Writing to a string cannot fail.
fn head(out: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn line(out: &mut String, name: &str, labels: &str, value: f64) {
    let _ = writeln!(out, "{name}{{{labels}}} {value}");
}

fn labels(host: &str, index: GpuIndex, gpu: &ExportedGpu) -> String {
    let gauges = gpu.gauges.as_ref();
    let place = escaped(gauges.map_or("", |gauges| &gauges.place));
    let model = escaped(gauges.map_or("", |gauges| &gauges.model));
    let driver = escaped(gauges.map_or("", |gauges| &gauges.driver));
    let uuid = escaped(&gpu.uuid);
    let host = escaped(host);
    // Releases of NVIDIA's exporter differ in the spelling of the host label.
    format!(
        "gpu=\"{index}\",UUID=\"{uuid}\",pci_bus_id=\"{place}\",device=\"nvidia{index}\",\
         modelName=\"{model}\",Hostname=\"{host}\",hostname=\"{host}\",\
         DCGM_FI_DRIVER_VERSION=\"{driver}\""
    )
}

/// `err_code` and `err_msg` mean the same as in NVIDIA's exporter, whose users' rules group by
/// them.
fn xid_labels(code: u32) -> String {
    let name = match xid::name(code) {
        "" => format!("Xid {code}"),
        name => name.to_owned(),
    };
    format!(",err_code=\"{code}\",err_msg=\"{name}\",err_action=\"{}\"", xid::advice(code))
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exporter() -> Exporter {
        let info = |index: u16| GpuInfo {
            index: GpuIndex(index),
            class: "b200".parse().unwrap(),
            uuid: format!("GPU-{index}"),
            memory_mib: 0,
        };
        let it = Exporter::default();
        it.set_node(&"n01".parse().unwrap(), &[info(0), info(1)]);
        it
    }

    #[test]
    fn unread_values_are_absent_rather_than_zero() {
        let it = exporter();
        assert_eq!(it.text(), "");
        let values = [("DCGM_FI_DEV_GPU_TEMP".to_owned(), 45.0)].into();
        let model = "a \"b\"".into();
        let driver = "570.1".into();
        let gauges = Gauges { model, driver, values, ..Gauges::default() };
        it.set(GpuIndex(1), Some(gauges));
        it.note_event(GpuIndex(0), 79);
        let text = it.text();
        let expected = "DCGM_FI_DEV_GPU_TEMP{gpu=\"1\",UUID=\"GPU-1\",pci_bus_id=\"\",\
                        device=\"nvidia1\",modelName=\"a \\\"b\\\"\",Hostname=\"n01\",hostname=\"n01\",\
                        DCGM_FI_DRIVER_VERSION=\"570.1\"} 45\n";
        assert!(text.contains(expected), "{text}");
        assert_eq!(text.matches("DCGM_FI_DEV_GPU_TEMP{").count(), 1);
        assert_eq!(text.matches("DCGM_FI_DEV_XID_ERRORS{").count(), 1);
        let xid =
            r#",err_code="79",err_msg="GPU has fallen off the bus",err_action="RESTART_BM"} 79"#;
        assert!(text.contains(xid), "{text}");
        assert_eq!(xid_labels(999), r#",err_code="999",err_msg="Xid 999",err_action="""#);
        assert!(!text.contains("POWER"), "{text}");
        it.set(GpuIndex(1), None);
        assert!(!it.text().contains("GPU_TEMP"));
    }

    #[test]
    fn a_gpu_is_in_one_state() {
        let it = exporter();
        let health = specs::gpu::GpuHealth::new(GpuIndex(0), GpuState::Suspect, "slow");
        it.set_states(&[GpuReport {
            health,
            proof: None,
            due: None,
            last: None,
            passed: None,
            earlier: None,
        }]);
        let text = it.text();
        assert_eq!(text.lines().filter(|it| it.ends_with(" 1")).count(), 1, "{text}");
        assert!(text.contains("state=\"suspect\"} 1\n"), "{text}");
    }
}
