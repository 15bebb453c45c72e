//! The minor numbers of GPUs: `N` in `/dev/nvidiaN`. The driver assigns them in the order in which
//! it finds the GPUs, and indexes in the order of the bus, so the two often differ.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::mpsc::Sender;

use nvml_wrapper::Nvml;
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::GpuIndex;

use super::inventory::{Gpus, PATIENCE, spawn_query};

/// The driver's directory with an entry for each GPU, named by its address on the bus.
const DRIVER_GPUS: &str = "/proc/driver/nvidia/gpus";

/// The minor number of each GPU. Without a driver it is the index.
pub fn minors(gpus: &Gpus) -> BTreeMap<GpuIndex, u32> {
    let from_nvml = match gpus.source {
        InventorySource::Nvml => query(gpus.gpus.clone()),
        InventorySource::Declared => BTreeMap::new(),
    };
    let in_bus_order = from_kernel(Path::new(DRIVER_GPUS));
    let minors = gpus.gpus.iter().map(|gpu| {
        let known = from_nvml.get(&gpu.index).or(in_bus_order.get(usize::from(gpu.index.0)));
        (gpu.index, known.copied().unwrap_or(gpu.index.0.into()))
    });
    minors.collect()
}

fn query(gpus: Vec<GpuInfo>) -> BTreeMap<GpuIndex, u32> {
    let answer = spawn_query(move |sender| send_minors(gpus, &sender));
    answer.ok().and_then(|answer| answer.recv_timeout(PATIENCE).ok()).unwrap_or_default()
}

/// Sends the numbers before NVML is shut down, because a failing driver may block the shutdown.
fn send_minors(gpus: Vec<GpuInfo>, sender: &Sender<BTreeMap<GpuIndex, u32>>) {
    let Ok(nvml) = Nvml::init() else { return };
    let minors = gpus.into_iter().filter_map(|gpu| {
        let minor = nvml.device_by_uuid(gpu.uuid).and_then(|device| device.minor_number());
        Some((gpu.index, minor.ok()?))
    });
    let _ = sender.send(minors.collect());
}

fn from_kernel(directory: &Path) -> Vec<u32> {
    let mut gpus: Vec<_> =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()).collect();
    gpus.sort();
    let minors = gpus.iter().map(|gpu| {
        let information = fs::read_to_string(gpu.join("information")).ok()?;
        information.lines().find_map(|line| line.strip_prefix("Device Minor:")?.trim().parse().ok())
    });
    minors.collect::<Option<_>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_lists_minor_numbers_in_the_order_of_the_bus() {
        let folder = tempfile::tempdir().unwrap();
        for (address, minor) in [("0000:c1:00.0", 0), ("0000:07:00.0", 2), ("0000:0f:00.0", 1)] {
            fs::create_dir(folder.path().join(address)).unwrap();
            let information = format!("Model: \t\t NVIDIA B200\nDevice Minor: \t {minor}\n");
            fs::write(folder.path().join(address).join("information"), information).unwrap();
        }
        assert_eq!(from_kernel(folder.path()), [2, 1, 0]);
    }
}
