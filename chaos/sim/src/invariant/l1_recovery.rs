//! L1: when faults stop, every job ends and every grant is returned, within a bounded time. No job
//! waits for files, and no outbox is left. Source: the design, promise L1. Services are cancelled
//! when faults stop. Jobs that no site could ever run may wait indefinitely, so they are cancelled a
//! while later, and reservations are deleted.

use federation_core::{Command, SetSite, State};
use specs::id::{GpuClass, JobId, SiteId};
use specs::job::{JobClass, JobSpec};
use specs::site::{Notice, PeeringStage, TermsChange};
use specs::unit::{GpuCount, Millis};
use specs::version::ClusterVersion;

use super::{
    agreed_state, closed_months, cpu_jobs, engines, images, s2_nothing_lost, s6_quota, s7_residency,
};
use crate::workload::{node_attributes, platforms, reservations};
use crate::world::client::Operation;
use crate::world::{CtlRef, Event, World};

/// Interval between checks for full recovery.
const INSPECT_EVERY: Millis = Millis(500);
/// Jobs that no site can run are cancelled this long after faults stopped.
const GIVE_UP_AFTER: Millis = Millis(20_000);
/// Everything must have ended this long after faults stopped.
const BOUND: Millis = Millis(600_000);
/// The bound is longer if this many jobs, one after the other, could exceed it.
const JOBS_IN_A_ROW: u64 = 10;

impl World {
    pub(crate) fn heal(&mut self) {
        self.note(|_| "faults stop".into());
        self.end_faults();
        if !self.knobs.has_billing {
            self.choose_watched_job();
        }
        for site in 0..self.sites.len() {
            let permanent = self.sites[site].nodes.iter().filter(|it| !it.role.is_temporary());
            for node in 0..permanent.count() {
                for operation in [
                    Operation::Retire { node, out: false },
                    Operation::Drain { node, drain: false },
                ] {
                    self.schedule_in(100, Event::Operate { site, operation });
                }
            }
        }
        self.schedule_in(INSPECT_EVERY.0, Event::Inspect);
    }

    pub(crate) fn inspect(&mut self) {
        let mut left = left_over(self);
        for site in 0..self.sites.len() {
            if self.restore_country(site) {
                left.push(format!("{} has a wrong country", self.sites[site].name));
            }
        }
        if left.is_empty() && self.knobs.has_billing {
            self.jump_wall_clocks();
            let books = super::usage::books(&self.sites);
            let open = closed_months::pending(&self.oracle.billing.month, &books);
            left.extend(open.into_iter().map(|(_, detail)| detail));
        }
        if left.is_empty() {
            self.conclude();
            return;
        }
        let healing_for = self.now.since(self.knobs.heal_at);
        let bound = BOUND.max(self.knobs.job_max.times(JOBS_IN_A_ROW));
        let bound = self.script.as_ref().map_or(bound, |script| script.scenario.heals.0);
        if healing_for > bound {
            let detail = [left, unfit(self), self.why_queued()].concat().join("; ");
            self.violate("L1: everything heals", detail);
            return;
        }
        if healing_for > GIVE_UP_AFTER {
            self.end_reservations();
            self.fence_exited_nodes();
            self.share_secrets_again();
            self.allow_held_reclaims();
        }
        let open: Vec<(usize, JobId)> = self.oracle.open.iter().copied().collect();
        for (site, id) in open {
            if self.oracle.cancelled.contains(&id) {
                continue;
            }
            let Some(job) = self.sites[site].log.latest().jobs.get(&id) else { continue };
            let spec = job.spec();
            let is_late = healing_for > GIVE_UP_AFTER;
            let is_hopeless = self.knobs.is_hasty || !is_feasible(self, site, &spec);
            if spec.class == JobClass::Service || (is_late && is_hopeless) {
                self.cancel_job(site, id);
            } else if self.knobs.has_elastic_jobs {
                self.inspect_growth(site, id);
            }
        }
        self.schedule_in(INSPECT_EVERY.0, Event::Inspect);
    }

    /// Reservations end by the wall clock, which may have been set back by more than the run lasts.
    fn end_reservations(&mut self) {
        for site in 0..self.sites.len() {
            let Some(ctl) = self.sites[site].log.leader else { continue };
            let leader = CtlRef { site, ctl };
            let at = self.wall(self.machine_of(leader));
            let state = self.sites[site].log.latest().clone();
            for end in
                state.reservations.keys().filter_map(|it| reservations::deletion(&state, it, at))
            {
                self.propose(leader, end);
            }
        }
    }

    /// In a tight world, nodes report so late that a leader with a fast clock may never hear half of
    /// them at once. It then reclaims no node, until the operator turns that check off.
    fn allow_held_reclaims(&mut self) {
        if !self.knobs.is_tight {
            return;
        }
        for site in 0..self.sites.len() {
            let Some(ctl) = self.sites[site].log.leader else { continue };
            if self.sites[site].log.latest().terms().heard_percent_min == 0 {
                continue;
            }
            let terms = TermsChange { heard_percent_min: Some(0), ..TermsChange::default() };
            self.propose(CtlRef { site, ctl }, Command::SetSite(SetSite { terms, lend: None }));
        }
    }

    /// The leaders' explanations for queued jobs.
    fn why_queued(&mut self) -> Vec<String> {
        let mut all = Vec::new();
        for (site, id) in self.oracle.open.clone() {
            let Some(ctl) = self.sites[site].log.leader else { continue };
            let at = CtlRef { site, ctl };
            let now = self.clock(self.machine_of(at));
            let state = self.state_at(at);
            let leadership = self.controller_mut(at).leadership.as_mut();
            if let (Some(job), Some(leadership)) = (state.jobs.get(&id), leadership) {
                let whys = federation_core::why(&state, &mut leadership.leader, now, job);
                let description =
                    whys.into_iter().map(|why| format!("{id} at {}: {}", why.site, why.constraint));
                all.extend(description);
            }
        }
        all
    }

    /// The final checks, after full recovery.
    fn conclude(&mut self) {
        for site in 0..self.sites.len() {
            let found = agreed_state::check(self.sites[site].log.latest());
            self.violate_all(found);
            let committed = self.sites[site].log.committed();
            for ctl in 0..self.sites[site].controllers.len() {
                self.catch_up(CtlRef { site, ctl }, committed);
                let own = self.sites[site].controllers[ctl].own.as_ref();
                if own.is_some_and(|own| own.encode() != self.sites[site].log.latest().encode()) {
                    self.violate("replicas are equal", format!("site {site}, member {ctl}"));
                }
            }
        }
        let found = s2_nothing_lost::at_the_end(self);
        self.violate_all(found);
        let found = super::usage::at_the_end(self);
        self.violate_all(found);
        if self.knobs.has_billing {
            let mut found = super::held_gpus::at_the_end(self);
            let books = super::usage::books(&self.sites);
            found.extend(closed_months::at_the_end(&self.oracle.billing.month, &books));
            found.extend(closed_months::of_departures(&self.oracle.billing.month, &books));
            self.violate_all(found);
        }
        self.done = true;
    }
}

/// Describes everything that has not recovered yet.
fn left_over(world: &World) -> Vec<String> {
    let mut left = world.lost_addresses();
    left.extend(world.files_left_over());
    left.extend(super::usage::left_over(world));
    left.extend(engines::left_over(world));
    for site in &world.sites {
        let state = site.log.latest();
        let open = state.jobs.values().filter(|job| !job.has_ended());
        let open: Vec<String> = open
            .map(|job| {
                let spec = &job.spec();
                let state = federation_core::job_state(state, job);
                format!(
                    "{} {state} ({} x {} of {:?}, {:?})",
                    job.id, spec.nodes, spec.gpus_per_node, spec.gpu_classes, spec.placement
                )
            })
            .collect();
        let counts = [
            ("leases", state.leases.len()),
            ("guests", state.guests.len()),
            ("repairs", state.repairs.len()),
            ("grants", state.grants.len()),
            ("held grants", state.held.len()),
            (
                "peers to leave",
                state.peerings.values().filter(|it| it.stage == PeeringStage::Leaving).count(),
            ),
            ("unanswered requests", usize::from(!site.client.is_served())),
            ("permits", {
                let (retests, admissions) = federation_core::permitted(state);
                usize::try_from(retests + admissions).unwrap_or(usize::MAX)
            }),
            ("processes", site.nodes.iter().map(|node| node.processes.len()).sum()),
        ];
        left.extend(open.into_iter().map(|job| format!("{}: {job}", site.name)));
        let some = counts.into_iter().filter(|(_, count)| *count > 0);
        left.extend(some.map(|(what, count)| format!("{}: {count} {what}", site.name)));
    }
    left
}

/// Describes the GPUs that are unfit for jobs, with the reasons.
fn unfit(world: &World) -> Vec<String> {
    let mut all = Vec::new();
    for site in &world.sites {
        for node in site.log.latest().nodes.values() {
            let unfit = node.gpus.iter().filter(|gpu| !gpu.is_fit());
            all.extend(unfit.map(|gpu| {
                let name = &site.name;
                let id = &node.id;
                let index = gpu.info.index;
                let condition = &gpu.condition;
                let withheld = &gpu.withheld;
                let request = &gpu.burn_in_request;
                let permit = &gpu.permit;
                format!(
                    "{name} {id} GPU {index}: {condition:?} {withheld:?} {request:?} {permit:?}"
                )
            }));
        }
    }
    all
}

/// True if some site could run the job if nothing else ran.
fn is_feasible(world: &World, home: usize, spec: &JobSpec) -> bool {
    let needs_data_version =
        spec.setup.is_some() || spec.files.as_ref().is_some_and(|files| !files.data.is_empty());
    let full = spec.at_full_size();
    (0..world.sites.len()).any(|at| {
        let site = &world.sites[at];
        let state = site.log.latest();
        // A job with proof requirements or a fraction of a GPU stays at home.
        let leaves =
            spec.placement.spill && spec.needs.proof.is_none() && spec.needs.gpu_milli == 0;
        let has_login = images::is_shared(world.sites[home].log.latest(), spec, &site.name);
        let reachable = at == home || (leaves && has_login);
        let is_allowed = s7_residency::allows(spec, &site.name, site.country)
            && s7_residency::allows_data(world, home, at, &spec.data);
        if spec.is_cpu_only() {
            return at == home && is_allowed && cpu_jobs::is_feasible(state, spec);
        }
        if at == home && is_allowed && engines::is_feasible(world, home, &full) {
            return true;
        }
        let smallest = if state.version < ClusterVersion::ELASTIC { &full } else { spec };
        reachable
            && (!needs_data_version || state.version >= ClusterVersion::DATA)
            && (spec.files.is_none() || world.files.stores_of(at).next().is_some())
            && is_allowed
            && classes(state).iter().any(|class| could_run_at(world, [home, at], smallest, class))
    })
}

/// True if the host's nodes, its lend rules and the home's quotas suffice for the job.
pub(super) fn could_run_at(
    world: &World,
    [home, host]: [usize; 2],
    spec: &JobSpec,
    class: &GpuClass,
) -> bool {
    let state = world.sites[host].log.latest();
    let is_open = host == home
        || (is_peer(world, home, host)
            && carries(world, [home, host], spec)
            && (spec.expose.is_none() || super::endpoints::can_serve_guests(world, host))
            && lends(state, &world.sites[home].name, spec, class));
    is_open
        && holds(state, spec, class, host == home)
        && s6_quota::allows(
            world.sites[home].log.latest(),
            spec,
            least_held(state, spec, class),
            class,
        )
}

/// The GPUs that the job holds on the smallest nodes that suit it.
fn least_held(state: &State, spec: &JobSpec, class: &GpuClass) -> GpuCount {
    if !spec.needs.exclusive || state.version < ClusterVersion::BILLING {
        return spec.gpus();
    }
    let nodes = state.nodes.values().filter(|node| !node.is_withdrawn());
    let sizes = nodes
        .map(|node| node.gpus.iter().map(|gpu| u32::from(gpu.info.class == *class)).sum::<u32>());
    let mut sizes: Vec<u32> = sizes.filter(|size| *size >= spec.gpus_per_node.0).collect();
    sizes.sort_unstable();
    GpuCount(sizes.iter().take(spec.nodes as usize).sum())
}

fn is_peer(world: &World, one: usize, other: usize) -> bool {
    has_peer(world, one, other) && has_peer(world, other, one)
}

fn has_peer(world: &World, site: usize, peer: usize) -> bool {
    let state = world.sites[site].log.latest();
    let name = &world.sites[peer].name;
    state.peers.contains(name) && state.peering(name).stage == PeeringStage::Active
}

fn classes(state: &State) -> Vec<GpuClass> {
    let mut classes: Vec<GpuClass> = state
        .nodes
        .values()
        .flat_map(|node| node.gpus.iter().map(|gpu| gpu.info.class.clone()))
        .collect();
    classes.sort();
    classes.dedup();
    classes
}

/// False if the job requests CPU, memory or whole nodes and a site's version cannot lend them.
fn carries(world: &World, sites: [usize; 2], spec: &JobSpec) -> bool {
    !(spec.needs.ask_beside_gpus() || spec.needs.exclusive)
        || sites.iter().all(|at| world.sites[*at].log.latest().version >= ClusterVersion::DEMANDS)
}

fn holds(state: &State, spec: &JobSpec, class: &GpuClass, is_home: bool) -> bool {
    let will_do = spec.gpu_classes.is_empty() || spec.gpu_classes.contains(class);
    let fitting = state.nodes.values().filter(|node| {
        let gpus = node.gpus.iter().filter(|gpu| gpu.info.class == *class).count();
        gpus as u64 >= u64::from(spec.gpus_per_node.0)
            && !node.is_withdrawn()
            && node_attributes::has(&spec.needs, &node.facts)
            && platforms::allows(spec, &node.facts, is_home)
            && (is_home || node_attributes::are_carried(spec, node))
    });
    will_do && node_attributes::are_enough(spec, fitting)
}

/// True if the site's rules could lend the job's home what it needs.
fn lends(state: &State, home: &SiteId, spec: &JobSpec, class: &GpuClass) -> bool {
    let Some(site) = &state.site else { return false };
    let rule = site.lend.iter().find(|rule| rule.to.as_ref().is_none_or(|to| to == home));
    let gpus = state.nodes.values().filter(|node| !node.is_withdrawn()).flat_map(|node| &node.gpus);
    let total = gpus.filter(|gpu| gpu.info.class == *class).count();
    rule.is_some_and(|rule| {
        let spare = (total as u64).saturating_sub(u64::from(rule.keep_free.0));
        let notice = Notice { span: rule.terms.map_or(state.default_notice, |terms| terms.notice) };
        notice.suits(spec) && rule.gpus_max >= spec.gpus() && spare >= u64::from(spec.gpus().0)
    })
}
