//! The metrics of the operator's health check and of InfiniBand ports.

use gpu_agent_core::infiniband::ACTIVE;
use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};
use specs::wire::infiniband::PortStatus;

const BYTES_PER_MEGABIT: u64 = 125_000;

struct PortGauge {
    name: &'static str,
    help: &'static str,
    value: fn(&PortStatus) -> u64,
}

const PORT_GAUGES: [PortGauge; 5] = [
    PortGauge {
        name: "spillway_agent_port_active",
        help: "1 while the InfiniBand port is active.",
        value: |port| u64::from(port.state == ACTIVE),
    },
    PortGauge {
        name: "spillway_agent_port_faulty",
        help: "1 while a required port is down, slow or unstable.",
        value: |port| u64::from(!port.fault.is_empty()),
    },
    PortGauge {
        name: "spillway_agent_port_rate_bytes_per_second",
        help: "The rate of the port's link.",
        value: |port| u64::from(port.rate_mbps) * BYTES_PER_MEGABIT,
    },
    PortGauge {
        name: "spillway_agent_port_errors",
        help: "The sum of the port's error counters.",
        value: |port| port.errors,
    },
    PortGauge {
        name: "spillway_agent_port_link_downs",
        help: "The port's counter of lost links.",
        value: |port| port.link_downs,
    },
];

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeHealthMetrics {
    checks: IntCounterVec,
    /// In the order of `PORT_GAUGES`.
    ports: Vec<IntGaugeVec>,
}

impl NodeHealthMetrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let checks =
            Opts::new("spillway_agent_health_checks_total", "Runs of the operator's health check.");
        let checks = IntCounterVec::new(checks, &["outcome"])?;
        registry.register(Box::new(checks.clone()))?;
        let mut ports = Vec::new();
        for PortGauge { name, help, .. } in PORT_GAUGES {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["port"])?;
            registry.register(Box::new(gauge.clone()))?;
            ports.push(gauge);
        }
        Ok(Self { checks, ports })
    }

    pub(crate) fn count_check(&self, has_passed: bool) {
        self.checks.with_label_values(&[if has_passed { "passed" } else { "failed" }]).inc();
    }

    pub(crate) fn set_ports(&self, before: &[PortStatus], ports: &[PortStatus]) {
        let is_any_gone = before.iter().any(|old| ports.iter().all(|it| it.name != old.name));
        for (gauge, PortGauge { value, .. }) in self.ports.iter().zip(PORT_GAUGES) {
            if is_any_gone {
                gauge.reset();
            }
            for port in ports {
                let value = i64::try_from(value(port)).unwrap_or(i64::MAX);
                gauge.with_label_values(&[port.name.as_str()]).set(value);
            }
        }
    }
}
