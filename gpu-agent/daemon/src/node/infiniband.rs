//! Reads the node's InfiniBand and RoCE ports from sysfs, and stores their state for a restart.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use gpu_agent_core::infiniband::{COUNTERS, PortSample, PortWatch, describe_fault};
use gpu_agent_machine::data_dir::{agent_lifetime, atomic_file};
use specs::codec::Message;
use specs::wire::infiniband::PortStatus;
use tokio::sync::{Notify, watch};

use crate::metrics::node_health::NodeHealthMetrics;

const FILE: &str = "infiniband";

/// Which ports an agent watches.
#[derive(Debug, Clone)]
pub struct InfinibandOptions {
    /// The directory of the devices in sysfs.
    pub directory: PathBuf,
    /// The required ports; empty for all that have been active during this boot.
    pub ports: Vec<String>,
    pub interval: Duration,
}

specs::message! {
    pub struct StoredPorts {
        /// The boot in which they were read.
        1 => machine: u64,
        /// The ports that the settings named.
        2 => named: Vec<String>,
        3 => ports: Vec<PortStatus>,
    }
}

/// Reads on a thread of its own, because an adapter's firmware may not answer.
pub(crate) struct PortReader {
    pub(crate) options: InfinibandOptions,
    pub(crate) data_dir: PathBuf,
    pub(crate) metrics: NodeHealthMetrics,
    /// Notified when the node's fault changes.
    pub(crate) wake: Arc<Notify>,
}

impl PortReader {
    /// Reads the ports until the receiver is dropped.
    pub(crate) fn start(self) -> io::Result<watch::Receiver<Vec<PortStatus>>> {
        let ports = PortWatch::new(self.options.ports.clone(), self.load().unwrap_or_default());
        let (sender, receiver) = watch::channel(ports.statuses());
        thread::Builder::new().name("infiniband".into()).spawn(move || self.run(ports, &sender))?;
        Ok(receiver)
    }

    fn run(&self, mut ports: PortWatch, sender: &watch::Sender<Vec<PortStatus>>) {
        while !sender.is_closed() {
            ports.handle_samples(&read_ports(&self.options));
            let after = ports.statuses();
            let before = sender.send_replace(after.clone());
            self.metrics.set_ports(&before, &after);
            let fault = describe_fault(&after);
            if fault != describe_fault(&before) {
                log_change(&fault);
                self.wake.notify_one();
            }
            if !before.iter().map(without_counters).eq(after.iter().map(without_counters)) {
                self.store(after);
            }
            thread::sleep(self.options.interval);
        }
    }

    fn load(&self) -> Option<Vec<PortStatus>> {
        let stored = StoredPorts::decode(&fs::read(self.data_dir.join(FILE)).ok()?).ok()?;
        let applies =
            stored.machine == agent_lifetime::machine() && stored.named == self.options.ports;
        applies.then_some(stored.ports)
    }

    fn store(&self, ports: Vec<PortStatus>) {
        let named = self.options.ports.clone();
        let stored = StoredPorts { machine: agent_lifetime::machine(), named, ports };
        if let Err(error) = atomic_file::fill(&self.data_dir.join(FILE), &stored.encode()) {
            tracing::warn!(
                %error,
                "cannot save the state of the InfiniBand ports; after a restart, a failed port may \
                 count as unused"
            );
        }
    }
}

fn log_change(fault: &str) {
    if fault.is_empty() {
        tracing::info!("the InfiniBand ports work again");
    } else {
        tracing::warn!(fault, "an InfiniBand port has a fault; the site may withdraw this node");
    }
}

fn without_counters(port: &PortStatus) -> PortStatus {
    PortStatus { errors: 0, link_downs: 0, ..port.clone() }
}

fn read_ports(options: &InfinibandOptions) -> BTreeMap<String, PortSample> {
    let mut samples = BTreeMap::new();
    for device in entries(&options.directory) {
        // Virtual functions come and go with the guests that use them.
        let is_virtual = device.path().join("device/physfn").exists();
        for port in entries(&device.path().join("ports")) {
            let name = format!("{}:{}", device.file_name().display(), port.file_name().display());
            if !is_virtual || options.ports.contains(&name) {
                samples.insert(name, read_port(&port.path()));
            }
        }
    }
    samples
}

fn entries(directory: &Path) -> Vec<fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten().collect()
}

/// The kernel writes `4: ACTIVE`, `2.5 Gb/sec (1X SDR)`, and a number or `N/A (no PMA)`.
fn read_port(port: &Path) -> PortSample {
    let counters = port.join("counters");
    PortSample {
        state: word(&port.join("state"), 1).unwrap_or_else(|| "unreadable".into()),
        rate_mbps: word(&port.join("rate"), 0).and_then(|it| parse_mbps(&it)).unwrap_or(0),
        counters: COUNTERS.map(|(name, _)| word(&counters.join(name), 0)?.parse().ok()),
    }
}

fn word(file: &Path, nth: usize) -> Option<String> {
    Some(fs::read_to_string(file).ok()?.split_whitespace().nth(nth)?.to_lowercase())
}

fn parse_mbps(gigabits: &str) -> Option<u32> {
    let (whole, fraction) = gigabits.split_once('.').unwrap_or((gigabits, ""));
    format!("{whole}{fraction:0<3.3}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_may_have_a_fraction() {
        assert_eq!(["400", "2.5", "n/a"].map(parse_mbps), [Some(400_000), Some(2_500), None]);
    }
}
