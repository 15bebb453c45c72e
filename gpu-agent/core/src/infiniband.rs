//! Judges InfiniBand and RoCE ports by periodic samples. Periods are counted in samples.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::wire::infiniband::{PORTS_MAX, PortStatus};

/// The kernel's counters, and the values at which they stop. The first counts lost links, and the
/// others count errors.
pub const COUNTERS: [(&str, u64); 5] = [
    ("link_downed", 0xff),
    ("symbol_error", 0xffff),
    ("port_rcv_errors", 0xffff),
    ("link_error_recovery", 0xff),
    ("local_link_integrity_errors", 0xf),
];
/// The state of a port that carries traffic.
pub const ACTIVE: &str = "active";

/// A port becomes required when it has been active for this long. Devices are renamed and bonded
/// during a boot.
const SETTLE_SAMPLES: u32 = 12;
/// A port that is down or slow for this long has a fault.
const BAD_SAMPLES: u32 = 3;
/// The period in which events are added up, and for which an unstable port keeps its fault.
const WINDOW_SAMPLES: usize = 120;
const LINK_DOWNS_MIN: u64 = 3;
const ERRORS_MIN: u64 = 100;
/// Errors must occur in this many samples, because plugging a cable causes a burst.
const ERROR_SAMPLES_MIN: usize = 3;
const FLAPS: &str = "loses its link repeatedly";
const HAS_ERRORS: &str = "has rising error counters";

/// One reading of a port.
#[derive(Debug, Clone, Default)]
pub struct PortSample {
    pub state: String,
    /// Zero if it cannot be read.
    pub rate_mbps: u32,
    /// In the order of [`COUNTERS`]; none for one that cannot be read.
    pub counters: [Option<u64>; COUNTERS.len()],
}

/// The ports of a node.
#[derive(Debug)]
pub struct PortWatch {
    /// Empty to require the ports that have been active.
    named: Vec<String>,
    ports: BTreeMap<String, WatchedPort>,
}

#[derive(Debug, Default)]
struct WatchedPort {
    status: PortStatus,
    counters: [Option<u64>; COUNTERS.len()],
    active_samples: u32,
    bad_samples: u32,
    events: VecDeque<PortEvents>,
    instability: &'static str,
    /// The number of samples for which `instability` still applies.
    unstable_samples: usize,
}

/// The events between two samples.
#[derive(Debug, Clone, Copy)]
struct PortEvents {
    link_downs: u64,
    errors: u64,
}

impl PortWatch {
    /// `stored` is the last state that an earlier process saw in this boot, with the same names.
    #[must_use]
    pub fn new(named: Vec<String>, stored: Vec<PortStatus>) -> Self {
        let ports =
            stored.into_iter().map(|it| (it.name.clone(), WatchedPort::restored(it))).collect();
        Self { named, ports }
    }

    /// Takes the readings of all ports, by name.
    pub fn handle_samples(&mut self, samples: &BTreeMap<String, PortSample>) {
        self.ports.retain(|name, port| port.status.is_required || samples.contains_key(name));
        for name in self.named.iter().chain(samples.keys()) {
            if self.ports.len() < PORTS_MAX {
                self.ports.entry(name.clone()).or_default().status.name.clone_from(name);
            }
        }
        let missing = PortSample { state: "missing".into(), ..PortSample::default() };
        for (name, port) in &mut self.ports {
            port.record(samples.get(name).unwrap_or(&missing));
            let is_in_use = self.named.is_empty() && port.active_samples >= SETTLE_SAMPLES;
            port.status.is_required |= is_in_use || self.named.contains(name);
            if port.status.is_required {
                port.status.fault = port.judge();
            }
        }
    }

    #[must_use]
    pub fn statuses(&self) -> Vec<PortStatus> {
        self.ports.values().map(|port| port.status.clone()).collect()
    }
}

/// Why these ports are unfit for jobs; empty if they are fit.
#[must_use]
pub fn describe_fault(ports: &[PortStatus]) -> String {
    let mut faulty = ports.iter().filter(|port| !port.fault.is_empty());
    let Some(PortStatus { name, fault, .. }) = faulty.next() else { return String::new() };
    match faulty.count() {
        0 => format!("its port {name} {fault}"),
        others => format!("its port {name} {fault}; {} ports have faults", others + 1),
    }
}

impl WatchedPort {
    fn restored(status: PortStatus) -> Self {
        let instability = [FLAPS, HAS_ERRORS].into_iter().find(|text| *text == status.fault);
        Self {
            bad_samples: if status.fault.is_empty() { 0 } else { BAD_SAMPLES },
            instability: instability.unwrap_or_default(),
            unstable_samples: instability.map_or(0, |_| WINDOW_SAMPLES),
            status,
            ..Self::default()
        }
    }

    fn record(&mut self, sample: &PortSample) {
        let is_active = sample.state == ACTIVE;
        let mut events = self.count(sample);
        // A RoCE port may have no counters.
        events.link_downs = events.link_downs.max(u64::from(self.active_samples > 0 && !is_active));
        self.events.push_front(events);
        self.events.truncate(WINDOW_SAMPLES);
        self.active_samples = if is_active { self.active_samples.saturating_add(1) } else { 0 };
        self.status.state.clone_from(&sample.state);
        self.status.rate_mbps = if is_active { sample.rate_mbps } else { 0 };
        self.status.best_rate_mbps = self.status.best_rate_mbps.max(self.status.rate_mbps);
    }

    /// A counter that has fallen was reset.
    fn count(&mut self, sample: &PortSample) -> PortEvents {
        let mut rises = [0; COUNTERS.len()];
        for ((rise, known), read) in rises.iter_mut().zip(&mut self.counters).zip(sample.counters) {
            *rise = read.zip(*known).map_or(0, |(read, known)| read.saturating_sub(known));
            *known = read.or(*known);
        }
        let totals = PortEvents::of(self.counters.map(Option::unwrap_or_default));
        self.status.link_downs = totals.link_downs;
        self.status.errors = totals.errors;
        self.status.is_saturated =
            self.counters.iter().zip(COUNTERS).any(|(value, (_, max))| *value == Some(max));
        PortEvents::of(rises)
    }

    /// The port's fault; empty for none.
    fn judge(&mut self) -> String {
        self.unstable_samples = self.unstable_samples.saturating_sub(1);
        if let Some(instability) = self.find_instability() {
            self.instability = instability;
            self.unstable_samples = WINDOW_SAMPLES;
            self.events.clear();
        }
        let defect = self.link_defect();
        self.bad_samples = if defect.is_some() { self.bad_samples.saturating_add(1) } else { 0 };
        if self.unstable_samples > 0 {
            return self.instability.into();
        }
        defect.filter(|_| self.bad_samples >= BAD_SAMPLES).unwrap_or_default()
    }

    fn find_instability(&self) -> Option<&'static str> {
        let link_downs = self.events.iter().map(|it| it.link_downs).fold(0, u64::saturating_add);
        if link_downs >= LINK_DOWNS_MIN {
            return Some(FLAPS);
        }
        let errors = self.events.iter().map(|it| it.errors).filter(|errors| *errors > 0);
        let is_repeated = errors.clone().count() >= ERROR_SAMPLES_MIN;
        (is_repeated && errors.fold(0, u64::saturating_add) >= ERRORS_MIN).then_some(HAS_ERRORS)
    }

    fn link_defect(&self) -> Option<String> {
        let PortStatus { state, rate_mbps, best_rate_mbps, .. } = &self.status;
        match state.as_str() {
            ACTIVE if (1..*best_rate_mbps).contains(rate_mbps) => {
                Some(format!("runs at {} of {} Gb/s", rate_mbps / 1_000, best_rate_mbps / 1_000))
            }
            ACTIVE => None,
            "init" | "armed" => Some("waits for a subnet manager".into()),
            other => Some(format!("is {other}")),
        }
    }
}

impl PortEvents {
    fn of([link_downs, errors @ ..]: [u64; COUNTERS.len()]) -> Self {
        Self { link_downs, errors: errors.into_iter().fold(0, u64::saturating_add) }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn active(errors: u64) -> PortSample {
        let counters = [None, Some(errors), None, None, None];
        PortSample { state: ACTIVE.into(), rate_mbps: 400_000, counters }
    }

    fn down() -> PortSample {
        PortSample { state: "down".into(), rate_mbps: 10_000, ..PortSample::default() }
    }

    /// The node's fault after that many equal samples.
    fn feed(watch: &mut PortWatch, sample: PortSample, times: usize) -> String {
        let samples = BTreeMap::from([("a:1".into(), sample), ("uncabled:1".into(), down())]);
        for _ in 0..times {
            watch.handle_samples(&samples);
        }
        describe_fault(&watch.statuses())
    }

    fn settled() -> PortWatch {
        let mut watch = PortWatch::new(Vec::new(), Vec::new());
        assert_eq!(feed(&mut watch, active(5_000), 12), "");
        watch
    }

    #[test]
    fn port_that_stays_down_or_slow_has_a_fault_until_it_recovers() {
        let mut watch = settled();
        assert_eq!(feed(&mut watch, down(), 2), "");
        assert_eq!(feed(&mut watch, down(), 1), "its port a:1 is down");
        let mut watch = PortWatch::new(Vec::new(), watch.statuses());
        let slow = PortSample { rate_mbps: 100_000, ..active(0) };
        assert_eq!(feed(&mut watch, slow, 1), "its port a:1 runs at 100 of 400 Gb/s");
        assert_eq!(feed(&mut watch, active(0), 1), "");
    }

    #[test]
    fn named_ports_replace_the_learned_ones() {
        let mut watch = PortWatch::new(vec!["b:1".into()], Vec::new());
        feed(&mut watch, active(0), 12);
        assert_eq!(feed(&mut watch, down(), 3), "its port b:1 is missing");
    }

    #[test]
    fn flapping_port_keeps_its_fault_for_a_window_and_over_a_restart() {
        let mut watch = settled();
        for _ in 0..3 {
            assert_eq!(feed(&mut watch, active(0), 1), "");
            feed(&mut watch, down(), 1);
        }
        let mut watch = PortWatch::new(Vec::new(), watch.statuses());
        assert!(feed(&mut watch, active(0), WINDOW_SAMPLES - 1).ends_with(FLAPS));
        assert_eq!(feed(&mut watch, active(0), 1), "");
    }

    #[test]
    fn only_repeated_errors_are_a_fault() {
        let mut watch = settled();
        assert_eq!(feed(&mut watch, active(0xffff), WINDOW_SAMPLES), "");
        assert!(watch.statuses()[0].is_saturated);
        for errors in [0, 40, 80] {
            assert_eq!(feed(&mut watch, active(errors), 1), "");
        }
        assert!(feed(&mut watch, active(120), 1).ends_with(HAS_ERRORS));
    }
}
