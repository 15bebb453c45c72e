//! Summarises the GPUs and the loans of a site, for the web page and for the history. Each function
//! visits a GPU or a loan once.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::health::Availability;
use federation_state::state::{Gpu, Lease, Node, State};
use specs::codec::Blob;
use specs::gpu::GpuState;
use specs::id::{GpuClass, LeaseId, SiteId};
use specs::wire::client::{
    ClassOverview, FailedCheck, GpuAllocation, GpuCounts, GpuFitness, GpuView, LoanCounts, MapCell,
    MapNode, NodeJob, PeerOverview, SiteOverview, SiteOverviewQuery, SiteView, UnfitNode, series,
};

use super::client::{node_state, saturating_u32};
use super::outage::outage;
use crate::leader::Leader;

/// Most entries of each list in an overview.
const LISTED_MAX: usize = 100;

fn map_cell(state: &State, node: &Node, gpu: &Gpu) -> MapCell {
    let fitness = fitness(node, gpu);
    let allocation = if !gpu.is_leased() {
        if fitness == GpuFitness::Fit { GpuAllocation::Free } else { GpuAllocation::Unfit }
    } else if gpu.grant.is_some() && lease_of(state, gpu).is_some_and(|it| !state.is_own(&it.home))
    {
        GpuAllocation::Lent
    } else {
        GpuAllocation::Own
    };
    MapCell { allocation, fitness }
}

fn lease_of<'a>(state: &'a State, gpu: &Gpu) -> Option<&'a Lease> {
    state.leases.get(&gpu.lease?)
}

/// A fault of the GPU stays when its node returns, so it comes first.
fn fitness(node: &Node, gpu: &Gpu) -> GpuFitness {
    let is_suspect = gpu.condition.as_ref().is_some_and(|it| it.state == GpuState::Suspect);
    match gpu.availability() {
        Availability::Cordoned | Availability::Quarantined => GpuFitness::Faulty,
        Availability::Unproven if is_suspect => GpuFitness::Faulty,
        Availability::Ready if node.is_ready() => GpuFitness::Fit,
        Availability::Unproven | Availability::BurnIn | Availability::Resetting
            if node.is_ready() =>
        {
            GpuFitness::Testing
        }
        Availability::Ready
        | Availability::Unproven
        | Availability::BurnIn
        | Availability::Resetting => {
            if node.draining {
                GpuFitness::Drained
            } else {
                GpuFitness::Down
            }
        }
    }
}

/// A [`MapCell`] for each GPU of the node.
#[must_use]
pub fn map_cells(state: &State, node: &Node) -> Blob {
    Blob(node.gpus.iter().map(|gpu| map_cell(state, node, gpu).to_byte()).collect())
}

/// `sites` has the views of the peers. `gpu_views` returns those of a node's GPUs, as the principal
/// may see them.
pub fn site_overview(
    state: &State,
    principal: &Principal,
    query: &SiteOverviewQuery,
    sites: Vec<SiteView>,
    gpu_views: impl Fn(&Node) -> Vec<GpuView>,
) -> SiteOverview {
    let mut classes: BTreeMap<&GpuClass, GpuCounts> = BTreeMap::new();
    let mut faulty = GpuListing::default();
    let mut testing = GpuListing::default();
    let mut unfit_gpu_count = 0;
    for node in state.nodes.values() {
        for (position, gpu) in node.gpus.iter().enumerate() {
            let cell = map_cell(state, node, gpu);
            classes.entry(&gpu.info.class).or_default().add(cell.allocation);
            unfit_gpu_count += u32::from(cell.fitness != GpuFitness::Fit);
            match cell.fitness {
                GpuFitness::Faulty => faulty.add(|| gpu_views(node).into_iter().nth(position)),
                GpuFitness::Testing => testing.add(|| gpu_views(node).into_iter().nth(position)),
                GpuFitness::Fit | GpuFitness::Drained | GpuFitness::Down => {}
            }
        }
    }
    let mut unfit_nodes: Vec<&Node> = state.nodes.values().filter(|it| !it.is_ready()).collect();
    unfit_nodes.sort_by_key(|node| node.draining);
    let text = query.node_text.as_str();
    let found = state.nodes.keys().filter(|id| !text.is_empty() && id.as_str().contains(text));
    let classes = classes.into_iter();
    let peers = sites.into_iter().filter(|site| !site.own);
    SiteOverview {
        classes: classes
            .map(|(class, gpus)| ClassOverview { class: class.clone(), gpus })
            .collect(),
        peers: peers.map(|site| peer_overview(state, site)).collect(),
        queued_jobs: queued_jobs(state),
        unfit_gpu_count,
        faulty_gpus: faulty.views,
        faulty_gpu_count: faulty.count,
        testing_gpus: testing.views,
        testing_gpu_count: testing.count,
        unfit_node_count: saturating_u32(unfit_nodes.len()),
        unfit_nodes: unfit_nodes.iter().take(LISTED_MAX).flat_map(|it| unfit(state, it)).collect(),
        node_count: saturating_u32(state.nodes.len()),
        map: if query.with_map { gpu_map(state, principal) } else { Vec::new() },
        found_nodes: found.take(LISTED_MAX).cloned().collect(),
        failed_checks: Vec::new(),
    }
}

/// The checks that fail jobs on nodes in service, each with the first of these nodes.
#[must_use]
pub fn failed_checks(state: &State, leader: &Leader) -> Vec<FailedCheck> {
    let mut checks: BTreeMap<u32, FailedCheck> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.is_ready()) {
        for finding in leader.node_findings(&node.id).iter().filter(|it| it.fails_jobs) {
            let check = checks.entry(finding.check_number).or_insert_with(|| FailedCheck {
                first_node: node.id.clone(),
                finding: finding.clone(),
                node_count: 0,
            });
            check.node_count += 1;
        }
    }
    checks.into_values().take(LISTED_MAX).collect()
}

/// The number of some GPUs, and the views of the first.
#[derive(Default)]
struct GpuListing {
    count: u32,
    views: Vec<GpuView>,
}

impl GpuListing {
    fn add(&mut self, view: impl FnOnce() -> Option<GpuView>) {
        self.count += 1;
        if self.views.len() < LISTED_MAX {
            self.views.extend(view());
        }
    }
}

fn unfit(state: &State, node: &Node) -> Option<UnfitNode> {
    Some(UnfitNode {
        node: node.id.clone(),
        state: node_state(node),
        outage: outage(state, node)?,
        is_drained: node.draining,
    })
}

/// Includes the jobs that wait for other jobs, files, secrets or their start, which are in no queue.
fn queued_jobs(state: &State) -> u32 {
    let dependent: u32 = state.blocked.values().map(|blocked| blocked.waiting).sum();
    let for_secrets = state.secret_waits.keys().filter(|id| !state.file_waits.contains(*id));
    let awaiting = state.file_waits.keys().chain(for_secrets).filter_map(|id| state.jobs.get(id));
    let held = state.scripts.waiting.keys().filter_map(|key| state.jobs.get(&key.job));
    let awaiting = awaiting.filter(|job| job.start_wait.is_none()).chain(held);
    let awaiting = awaiting.filter(|job| job.is_queued() && !state.blocked.contains(&job.order));
    saturating_u32(state.queue.len() + awaiting.count()) + dependent
}

fn peer_overview(state: &State, site: SiteView) -> PeerOverview {
    PeerOverview {
        lent: lent_to(state, &site.site),
        borrowed: borrowed_from(state, &site.site),
        site,
    }
}

fn lent_to(state: &State, home: &SiteId) -> LoanCounts {
    let mut counts = LoanCounts::default();
    for lease in state.guest_leases_of(home) {
        let gpus = saturating_u32(lease.parts.iter().map(|part| part.gpus.len()).sum());
        counts.gpus += gpus;
        let Some(recall) = state.recalls.get(&lease.id) else { continue };
        let kept = lease.spec.gpus_per_node.times(saturating_u32(recall.kept.len()));
        counts.recalled += gpus.saturating_sub(kept.0);
    }
    counts
}

fn borrowed_from(state: &State, host: &SiteId) -> LoanCounts {
    let mut counts = LoanCounts::default();
    for (job, loan) in state.loans_to(host) {
        let gpus: u32 = loan.slots.iter().map(|slot| slot.gpus.0).sum();
        counts.gpus += gpus;
        let is_recalled = job.attempt(job.epoch).is_some_and(|attempt| attempt.is_recalled);
        counts.recalled += if is_recalled { gpus } else { 0 };
    }
    counts
}

fn gpu_map(state: &State, principal: &Principal) -> Vec<MapNode> {
    let mut numbers: BTreeMap<LeaseId, u32> = BTreeMap::new();
    for lease in state.leases.values() {
        let has_several = lease.parts.len() > 1 || lease.parts.iter().any(|it| it.gpus.len() > 1);
        if has_several && sees_lease(state, principal, lease) {
            numbers.insert(lease.id, saturating_u32(numbers.len() + 1));
        }
    }
    let nodes = state.nodes.values().filter(|node| !node.gpus.is_empty());
    let nodes = nodes.map(|node| {
        let jobs = node.gpus.iter().map(|gpu| gpu.lease.and_then(|id| numbers.get(&id)));
        let jobs: Vec<u32> = jobs.map(|number| number.copied().unwrap_or(0)).collect();
        MapNode {
            node: node.id.clone(),
            hall: node.facts.hall.clone(),
            rack: node.facts.rack.clone(),
            cells: map_cells(state, node),
            jobs: if jobs.iter().any(|number| *number > 0) { jobs } else { Vec::new() },
        }
    });
    nodes.collect()
}

fn sees_lease(state: &State, principal: &Principal, lease: &Lease) -> bool {
    principal.sees_all_accounts
        || (state.is_own(&lease.home)
            && state.jobs.get(&lease.job).is_some_and(|job| principal.sees(state, job)))
}

/// The jobs on a node that the principal may see.
#[must_use]
pub fn node_jobs(state: &State, principal: &Principal, node: &Node) -> Vec<NodeJob> {
    let leases = state.leases_of(&node.id).filter(|lease| sees_lease(state, principal, lease));
    let jobs = leases.map(|lease| {
        let parts = lease.parts.iter().filter(|part| part.node == node.id);
        let name = lease.spec.name();
        let is_element = lease.spec.array > 1;
        NodeJob {
            job: lease.job,
            name: if is_element { format!("{name}[{}]", lease.array_index) } else { name.into() },
            home: lease.home.clone(),
            gpus: parts.flat_map(|part| part.gpus.iter().copied()).collect(),
        }
    });
    jobs.collect()
}

/// The present value of each series of the history. An absent series has the value zero.
#[must_use]
pub fn history_sample(state: &State) -> BTreeMap<String, u32> {
    let mut gpus = GpuCounts::default();
    for node in state.nodes.values() {
        node.gpus.iter().for_each(|gpu| gpus.add(map_cell(state, node, gpu).allocation));
    }
    let mut sample = BTreeMap::from([
        (series::OWN_GPUS.into(), gpus.own),
        (series::LENT_GPUS.into(), gpus.lent),
        (series::FREE_GPUS.into(), gpus.free),
        (series::UNFIT_GPUS.into(), gpus.unfit),
        (series::QUEUED_JOBS.into(), queued_jobs(state)),
    ]);
    for peer in state.peers.keys() {
        sample.insert(format!("{}{peer}", series::LENT_TO), lent_to(state, peer).gpus);
        sample.insert(format!("{}{peer}", series::BORROWED_FROM), borrowed_from(state, peer).gpus);
    }
    for (key, used) in state.used.iter() {
        if key.class.is_none() && !key.account.as_str().contains('/') {
            let name = format!("{}{}", series::ACCOUNT, key.account);
            sample.insert(name, used.gpus(state.version).0);
        }
    }
    sample
}
