//! `/metrics`: gauges that are computed from the state on each scrape, so that nothing is stored
//! twice. The name, unit and meaning of each gauge are defined only here.

use std::collections::{BTreeMap, BTreeSet};

use fabric_daemon::collection_gauge::CollectionGauge;
use federation_core::{State, evictable_bytes, job_state, mark_full_stores, store_views};
use prometheus::process_collector::ProcessCollector;
use prometheus::{
    Encoder, GaugeVec, IntCounter, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};
use specs::gpu::GpuState;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{BucketTaskState, JobState, NodeState, StoreView};
use specs::wire::network_check::NetworkVerdict;
use specs::wire::node::RebootPhase;

use crate::backup::recovery;
use crate::data_dir::file_system;
use crate::reachability::protocol_alarms::Counterpart;
use crate::service::link_errors;
use crate::shared::Shared;

/// The usage states of a GPU. A drained, suspected or unfit GPU is idle and accepts no new job.
const GPU_USES: [&str; 7] =
    ["allocated", "granted", "loaned", "free", "drained", "suspected", "unfit"];

/// A leader that a majority has not acknowledged for this long is not reported as leader.
const BACKED_WITHIN: Millis = Millis(5_000);

struct Gauges(Registry);

impl Gauges {
    fn one(&self, name: &str, help: &str, value: u64) -> prometheus::Result<()> {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        self.0.register(Box::new(gauge))
    }

    fn many<const N: usize>(
        &self,
        name: &str,
        help: &str,
        labels: [&str; N],
        values: impl IntoIterator<Item = ([String; N], u64)>,
    ) -> prometheus::Result<()> {
        let gauge = IntGaugeVec::new(Opts::new(name, help), &labels)?;
        for (labels, value) in values {
            let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            gauge.with_label_values(&labels).set(value);
        }
        self.0.register(Box::new(gauge))
    }

    /// Registers durations in seconds, each with one label.
    fn spans(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (String, Millis)>,
    ) -> prometheus::Result<()> {
        let gauge = GaugeVec::new(Opts::new(name, help), &[label])?;
        for (value, span) in values {
            let seconds = std::time::Duration::from_millis(span.0).as_secs_f64();
            gauge.with_label_values(&[value]).set(seconds);
        }
        self.0.register(Box::new(gauge))
    }
}

pub(crate) fn gather(shared: &Shared) -> prometheus::Result<String> {
    let gauges = Gauges(Registry::new());
    let state = shared.group.state();
    raft(shared, &gauges)?;
    jobs(shared, &state, &gauges)?;
    gpus(shared, &state, &gauges)?;
    reserved(shared, &state, &gauges)?;
    health(&state, &gauges)?;
    compared(shared, &gauges)?;
    network_faults(shared, &state, &gauges)?;
    nodes(shared, &state, &gauges)?;
    peers(shared, &state, &gauges)?;
    stores(shared, &state, &gauges)?;
    bucket_tasks(&state, &gauges)?;
    bad_gpus(&state, &gauges)?;
    reboots(shared, &state, &gauges)?;
    refusals(shared, &state, &gauges)?;
    recoveries(shared, &state, &gauges)?;
    collections(shared, &state, &CollectionGauge::register(&gauges.0)?);
    gauges.many(
        "spillway_build_info",
        "Constant 1, with the version and the site as labels.",
        ["version", "site"],
        [([env!("CARGO_PKG_VERSION").into(), shared.site.to_string()], 1)],
    )?;
    gauges.0.register(Box::new(ProcessCollector::for_self()))?;
    let mut text = Vec::new();
    TextEncoder::new().encode(&gauges.0.gather(), &mut text)?;
    TextEncoder::new().encode(&shared.timings.gather(), &mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn collections(shared: &Shared, state: &State, gauge: &CollectionGauge) {
    gauge.measure("state", state);
    gauge.measure("controller", shared);
    shared.leading.with(|term| gauge.measure("term", term));
    let raft = shared.group.metrics();
    gauge.set("raft.log", raft.last_log.saturating_sub(raft.purged));
    gauge.set("raft.unwritten_jobs", shared.group.unwritten_jobs());
}

fn raft(shared: &Shared, gauges: &Gauges) -> prometheus::Result<()> {
    let raft = shared.group.metrics();
    // A partitioned leader still considers itself the leader for a while.
    let is_backed = shared.has_majority_within(BACKED_WITHIN);
    let help = "1 on the controller that leads its site, with most others behind it.";
    gauges.one("spillway_raft_is_leader", help, u64::from(raft.is_leader && is_backed))?;
    gauges.one("spillway_raft_term", "Raft's term.", raft.term)?;
    gauges.one("spillway_raft_log_index", "Index of the last entry in the log.", raft.last_log)?;
    gauges.one("spillway_raft_applied_index", "Index of the last entry applied.", raft.applied)?;
    gauges.one("spillway_raft_snapshot_index", "Last index in the snapshot.", raft.snapshot)?;
    let archive = shared.group.archive();
    let help = "Jobs that have left the site's state for its archive.";
    gauges.one("spillway_archive_jobs", help, archive.archived)?;
    let help = "Of them, those that this controller's archive lacks.";
    gauges.one("spillway_archive_missing_jobs", help, archive.missing)?;
    let help = "Of them, those that it dropped to keep within `archive_max_mib`.";
    gauges.one("spillway_archive_dropped_jobs", help, archive.dropped)?;
    let backup = shared.backups.last().at;
    let now = shared.env.clock.wall();
    if backup > Timestamp::ZERO {
        let help = "Since a whole backup was last read from this controller.";
        gauges.one("spillway_backup_age_seconds", help, now.minus(backup).0 / 1_000)?;
    }
    if let Some(free) = file_system::free_bytes(&shared.local.dir) {
        let help = "What may still be written to this controller's disk.";
        gauges.one("spillway_disk_free_bytes", help, free)?;
    }
    let help = "For how long this leader has planned nothing; 0 if its work goes on.";
    let still = shared.progress.stalled_for().0 / 1_000;
    gauges.one("spillway_leader_still_seconds", help, still)?;
    let help = "When this controller's certificate ends; it renews itself at half of its life.";
    let ends = shared.local.certificate_until.get().0 / 1_000;
    gauges.one("spillway_certificate_expires_timestamp_seconds", help, ends)?;
    let revision = shared.group.state().revision.0;
    gauges.one("spillway_state_revision", "Commands applied since the site's founding.", revision)
}

fn jobs(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let mut by_state: BTreeMap<&str, u64> =
        JobState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    let mut oldest = None;
    for job in state.jobs.values() {
        *by_state.entry(job_state(state, job).as_str()).or_default() += 1;
        if job.is_queued() && !state.is_blocked(job) {
            oldest = oldest.into_iter().chain([job.submitted_at]).min();
        }
    }
    let values = by_state.into_iter().map(|(state, count)| ([state.into()], count));
    gauges.many("spillway_jobs", "Jobs of this home, by state.", ["state"], values)?;
    let waits = oldest.map_or(Millis::ZERO, |at| Millis(shared.env.clock.wall().minus(at).0));
    let help = "Since the submission of the job that waits for longest; 0 if none waits.";
    gauges.one("spillway_job_longest_wait_seconds", help, waits.0 / 1_000)
}

fn gpus(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let mut by_use: BTreeMap<(String, &str), u64> = BTreeMap::new();
    for node in state.nodes.values() {
        for gpu in &node.gpus {
            let usage = match (&gpu.lease, &gpu.grant) {
                (Some(_), Some(_)) => "loaned",
                (Some(_), None) => "allocated",
                (None, Some(_)) => "granted",
                (None, None) if gpu.is_leased() => "allocated",
                (None, None) if node.draining => "drained",
                (None, None) if node.suspicion.is_some() => "suspected",
                (None, None) if node.is_temporary() => "allocated",
                (None, None) if !gpu.is_fit() => "unfit",
                (None, None) => "free",
            };
            *by_use.entry((gpu.info.class.to_string(), usage)).or_default() += 1;
        }
    }
    // Export zero for the unused states of each class.
    let classes: BTreeSet<String> = by_use.keys().map(|(class, _)| class.clone()).collect();
    for class in classes {
        shared.timings.expect_class(&class);
        GPU_USES.iter().for_each(|usage| {
            by_use.entry((class.clone(), usage)).or_default();
        });
    }
    let values = by_use.into_iter().map(|((model, usage), n)| ([model, usage.into()], n));
    gauges.many("spillway_gpus", "GPUs of this site, by model and use.", ["model", "state"], values)
}

/// Reserved GPUs by state: used by the account, idle, or upcoming.
fn reserved(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    if state.reservations.is_empty() {
        return Ok(());
    }
    let mut by_state: BTreeMap<&str, u64> = BTreeMap::new();
    for view in federation_core::reservation_views(state, shared.env.clock.wall()) {
        let gpus = u64::from(view.gpus.0);
        let used = u64::from(view.used.0);
        if view.is_on {
            *by_state.entry("used").or_default() += used;
            *by_state.entry("idle").or_default() += gpus.saturating_sub(used);
        } else {
            *by_state.entry("to_come").or_default() += gpus;
        }
    }
    let values = by_state.into_iter().map(|(state, gpus)| ([state.into()], gpus));
    let help = "Reserved GPUs by state: used, idle, or to_come before the reservation begins.";
    gauges.many("spillway_gpus_reserved", help, ["state"], values)
}

fn health(state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    if !federation_core::asks_for_proofs(state) {
        return Ok(());
    }
    let mut by_state: BTreeMap<&str, u64> =
        GpuState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    for gpu in state.nodes.values().flat_map(|node| &node.gpus) {
        let state = gpu.condition.as_ref().map_or(GpuState::Healthy, |condition| condition.state);
        *by_state.entry(state.as_str()).or_default() += 1;
    }
    let values = by_state.into_iter().map(|(state, count)| ([state.into()], count));
    let help = "GPUs of this site, by what is known of their health.";
    gauges.many("spillway_gpus_by_health", help, ["health"], values)?;
    let view = federation_core::limits_view(state);
    let kinds = [("retest", view.retests), ("admission", view.admissions)];
    let values = kinds.map(|(kind, count)| ([kind.into()], count.into()));
    let help = "Burn-ins that the site permits at present, by the budget they are taken from.";
    gauges.many("spillway_burn_ins_permitted", help, ["kind"], values)?;
    let help = "GPUs found bad whose jobs run on, since too many are: an operator must decide.";
    gauges.one("spillway_gpus_spared", help, view.spared.into())
}

/// The results of the leader's comparison of burn-ins.
fn compared(shared: &Shared, gauges: &Gauges) -> prometheus::Result<()> {
    let counts = shared.with_view(|leader| leader.map(|(leader, _)| leader.compared()));
    let Some(counts) = counts else { return Ok(()) };
    let help = "GPUs whose burn-ins are compared with those of their make; on the leader only.";
    gauges.one("spillway_gpus_compared", help, counts.all as u64)?;
    let help = "GPUs that are behind others of their make, by how far; on the leader only.";
    let (warnings, faults) = counts.behind;
    gauges.many("spillway_gpus_behind", help, ["lag"], by_lag(warnings, faults))?;
    let help = "GPUs that compute something else than others of their make: a fault where a clear \
                majority says so, or else a warning; on the leader only.";
    let (warnings, faults) = counts.differing;
    gauges.many("spillway_gpus_differing", help, ["lag"], by_lag(warnings, faults))
}

fn network_faults(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let faulty = state.nodes.values().filter(|node| node.network_fault.is_some());
    let values = faulty.map(|node| ([node.id.to_string(), node.is_withdrawn().to_string()], 1));
    let help = "1 for each node with a failed network check or a faulty InfiniBand port.";
    gauges.many("spillway_node_network_fault", help, ["node", "withdrawn"], values)?;
    let values = NetworkVerdict::ALL.iter().filter_map(|verdict| {
        let count = shared.with_view(|leader| Some(leader?.0.network_verdicts(*verdict)))?;
        Some(([verdict.to_string()], count))
    });
    let help = "Results of network checks for nodes since the last election; on the leader only.";
    gauges.many("spillway_network_check_results", help, ["result"], values)
}

fn by_lag(warnings: usize, faults: usize) -> [([String; 1], u64); 2] {
    [(["warning".into()], warnings as u64), (["fault".into()], faults as u64)]
}

fn nodes(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let mut by_state: BTreeMap<&str, u64> =
        NodeState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
    by_state.insert("unsound", 0);
    let mut not_ready = Vec::new();
    // A temporary node is not ready whenever it joins or leaves, which must raise no alert.
    for node in state.nodes.values().filter(|node| !node.is_temporary()) {
        let view = shared.with_view(|leader| federation_core::node_view(state, node, leader));
        // A drained node is reported as draining in any case. A silent node is reported as silent,
        // even if its agent announced a stop.
        let state = match view.state {
            _ if view.draining => NodeState::Draining.as_str(),
            NodeState::Ready | NodeState::Draining if !view.unsound.is_empty() => "unsound",
            state @ (NodeState::Ready
            | NodeState::Suspected
            | NodeState::Draining
            | NodeState::Awaited) => state.as_str(),
        };
        *by_state.entry(state).or_default() += 1;
        if state != NodeState::Ready.as_str() {
            not_ready.push(([view.node.to_string(), state.into()], 1));
        }
    }
    let help = "1 for each node that is not ready, with its state.";
    gauges.many("spillway_node_not_ready", help, ["node", "state"], not_ready)?;
    let values = by_state.into_iter().map(|(state, count)| ([state.into()], count));
    gauges.many("spillway_agents", "Nodes of this site, by state.", ["state"], values)
}

/// A metric with one value for each store.
struct StoreGauge {
    name: &'static str,
    help: &'static str,
    value: fn(&StoreView) -> Option<u64>,
}

const STORE_GAUGES: [StoreGauge; 11] = [
    StoreGauge {
        name: "spillway_store_up",
        help: "1 while the store reports",
        value: |it| Some(it.is_up.into()),
    },
    StoreGauge {
        name: "spillway_store_writable",
        help: "1 unless the store is on standby or is being removed",
        value: |it| Some((!it.store.is_read_only).into()),
    },
    StoreGauge {
        name: "spillway_store_full",
        help: "1 while the store takes new files, but little of it is free or evictable",
        value: |it| Some(it.is_full.into()),
    },
    StoreGauge {
        name: "spillway_store_single_copy_folders",
        help: "Its folders that lack a second copy in a store that is up",
        value: |it| Some(it.single_copies.as_ref().map_or(0, |copies| copies.folders)),
    },
    StoreGauge {
        name: "spillway_store_copying_blocked",
        help: "1 while some of those folders cannot be copied",
        value: |it| Some(it.single_copies.iter().any(|copies| !copies.obstacle.is_empty()).into()),
    },
    StoreGauge {
        name: "spillway_store_max_bytes",
        help: "The store's limit",
        value: |it| Some(it.max_bytes),
    },
    StoreGauge {
        name: "spillway_store_used_bytes",
        help: "The space that its files use or have reserved",
        value: |it| it.heard.map(|_| it.used_bytes),
    },
    StoreGauge {
        name: "spillway_store_available_bytes",
        help: "What it can write, within its limit and on its disk, without evicting files",
        value: |it| Some(it.space?.available_bytes),
    },
    StoreGauge {
        name: "spillway_store_guest_bytes",
        help: "The space that the inputs of guests use",
        value: |it| Some(it.space?.guest_bytes),
    },
    StoreGauge {
        name: "spillway_store_guest_max_bytes",
        help: "The limit for the inputs of guests",
        value: |it| Some(it.space?.guest_bytes_max),
    },
    StoreGauge {
        name: "spillway_store_pending_attempts",
        help: "Attempts of guests whose files it has yet to send home",
        value: |it| it.heard.map(|_| it.pending),
    },
];

/// Stores report to the leader, so they need no port for metrics.
fn stores(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let Ok(mut views) = shared.with_leader(|leader, now| store_views(state, leader, now)) else {
        return Ok(());
    };
    let at = shared.env.clock.wall();
    mark_full_stores(state, &mut views, at);
    federation_core::mark_single_copies(state, &mut views, at);
    for StoreGauge { name, help, value } in STORE_GAUGES {
        let values = views.iter().filter_map(|it| Some(([it.store.name.to_string()], value(it)?)));
        gauges.many(name, &format!("{help}; on the leader only."), ["store"], values)?;
    }
    let evictable = evictable_bytes(state, at);
    let values = evictable.into_iter().map(|(name, bytes)| ([name.to_string()], bytes));
    let help = "The files of this site that it may evict for new ones; on the leader only.";
    gauges.many("spillway_store_evictable_bytes", help, ["store"], values)
}

fn bucket_tasks(state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let mut counts = BTreeMap::new();
    for direction in ["import", "export"] {
        counts.extend(["waiting", "running", "retrying", "failed"].map(|it| ([direction, it], 0)));
    }
    let ended = state.ended_bucket_tasks.iter();
    let failed = ended.filter(|(_, task)| task.state == BucketTaskState::Failed);
    for (id, task) in state.open_bucket_tasks.iter().chain(failed) {
        let direction = if id.job.is_some() { "export" } else { "import" };
        let is_retried = task.state.is_open() && task.failures > 0;
        let label = if is_retried { "retrying" } else { task.state.as_str() };
        *counts.entry([direction, label]).or_default() += 1_u64;
    }
    let values = counts.into_iter().map(|(labels, count)| (labels.map(String::from), count));
    let help =
        "Imports from buckets and exports to them that wait, run, are retried or have failed.";
    gauges.many("spillway_bucket_transfers", help, ["direction", "state"], values)
}

fn bad_gpus(state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let mut bad: BTreeMap<[String; 1], u64> = BTreeMap::new();
    let mut spared: BTreeMap<[String; 1], u64> = BTreeMap::new();
    for node in state.nodes.values() {
        for condition in node.gpus.iter().filter_map(|gpu| gpu.condition.as_ref()) {
            if matches!(condition.state, GpuState::Quarantined | GpuState::Rma) {
                *bad.entry([node.id.to_string()]).or_default() += 1;
            }
            if condition.spared {
                *spared.entry([node.id.to_string()]).or_default() += 1;
            }
        }
    }
    let help = "GPUs of a node that are quarantined or to be replaced; absent without any.";
    gauges.many("spillway_node_gpus_bad", help, ["node"], bad)?;
    let help = "Failed GPUs of a node that are over the quarantine limit; absent without any.";
    gauges.many("spillway_node_gpus_spared", help, ["node"], spared)
}

fn reboots(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let now = shared.env.clock.wall();
    let started = state.reboots.iter().filter(|(_, reboot)| reboot.phase != RebootPhase::Queued);
    let values = started.map(|(node, reboot)| {
        ([node.to_string(), reboot.phase.to_string()], now.minus(reboot.since).0 / 1_000)
    });
    let help = "Time that a node has spent in the current phase of its reboot.";
    gauges.many("spillway_node_reboot_phase_seconds", help, ["node", "phase"], values)
}

fn refusals(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let now = shared.env.clock.now();
    let refused = shared.alarms.current(now).into_iter().map(|other| match other {
        Counterpart::Node(node) => ([node.to_string(), String::new()], 1),
        Counterpart::Home(peer) | Counterpart::Host(peer) => ([String::new(), peer.to_string()], 1),
    });
    let help = "1 for each node or peer whose exchanges with this site are being refused.";
    gauges.many("spillway_exchange_failing", help, ["node", "peer"], refused)?;
    let unknown = shared.alarms.unknown_nodes(now).into_iter();
    let unknown = unknown.filter(|node| !state.nodes.contains(node));
    let help = "1 for each agent that reports although its node is not enrolled.";
    let values = unknown.map(|node| ([node.to_string()], 1));
    gauges.many("spillway_node_unknown", help, ["node"], values)
}

fn recoveries(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let end = recovery::own_end(shared, state).unwrap_or_default();
    let help =
        "Expected end of this site's recovery from a restore; 0 without one, and on followers.";
    gauges.one("spillway_recovery_end_timestamp_seconds", help, end.0 / 1_000)?;
    let peers = state.peers.keys().filter_map(|peer| {
        let end = recovery::peer_end(shared, peer)?;
        Some(([peer.to_string()], end.0 / 1_000))
    });
    let help = "Expected end of a peer's recovery from a restore; on the leader only.";
    gauges.many("spillway_peer_recovery_end_timestamp_seconds", help, ["peer"], peers)
}

fn recalls(state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let help = "Guests of a peer that this site has recalled since the peer joined.";
    let options = Opts::new("spillway_guests_recalled_total", help);
    let counters = prometheus::IntCounterVec::new(options, &["peer"])?;
    for peer in state.peers.keys() {
        counters.with_label_values(&[peer.as_str()]).inc_by(state.peering(peer).recalls);
    }
    gauges.0.register(Box::new(counters))
}

fn peers(shared: &Shared, state: &State, gauges: &Gauges) -> prometheus::Result<()> {
    let views = shared.with_view(|leader| federation_core::site_views(state, Vec::new(), leader));
    views.iter().for_each(|view| shared.timings.expect_site(view.site.as_str(), !view.own));
    let peers: Vec<_> = views.into_iter().filter(|view| !view.own).collect();
    let leads = shared.with_view(|leader| leader.is_some());
    if leads {
        let connected =
            peers.iter().map(|view| ([view.site.to_string()], u64::from(view.connected)));
        gauges.many(
            "spillway_peer_connected",
            "1 while the peer is heard; on the leader only.",
            ["peer"],
            connected,
        )?;
        let ages: Vec<(String, Millis)> = peers
            .iter()
            .filter_map(|view| view.heard.map(|age| (view.site.to_string(), age)))
            .collect();
        let help = "Since the peer was last heard; on the leader only.";
        // The metric's name in the first release.
        let millis = ages.iter().map(|(peer, age)| ([peer.clone()], age.0));
        gauges.many("spillway_peer_heard_age_milliseconds", help, ["peer"], millis)?;
        gauges.spans("spillway_peer_heard_age_seconds", help, "peer", ages)?;
    }
    let errors = state.peers.keys().flat_map(|peer| {
        let open = link_errors(shared, peer).into_iter().filter(|it| !it.is_over);
        open.map(move |it| {
            let way = if it.inbound { "from_peer" } else { "to_peer" };
            ([peer.to_string(), way.into()], it.at.0 / 1_000)
        })
    });
    gauges.many(
        "spillway_peer_unreached_timestamp_seconds",
        "When this controller last failed to connect to a peer or to get an answer, by direction; \
         absent while that works.",
        ["peer", "way"],
        errors,
    )?;
    let help = "Reports and orders that one side refused of the other or could not read, and would \
                again; counted since the start.";
    let refused = shared.alarms.times();
    // The metric's name in the first release.
    gauges.one("spillway_exchanges_refused", help, refused)?;
    let counter = IntCounter::new("spillway_exchanges_refused_total", help)?;
    counter.inc_by(refused);
    gauges.0.register(Box::new(counter))?;
    recalls(state, gauges)?;
    let loans = peers.iter().flat_map(|view| {
        let site = view.site.to_string();
        [
            ([site.clone(), "home".into()], u64::from(view.loans_out)),
            ([site, "host".into()], u64::from(view.guests_in)),
        ]
    });
    gauges.many(
        "spillway_loans_active",
        "Loans with a peer, by the role this site has in them.",
        ["peer", "role"],
        loans,
    )
}
