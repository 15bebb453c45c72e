//! Lists the shapes that a job would have on the site's nodes, on its engines and at its peers.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::command::{Command, ReshapeJobs};
use federation_state::rules::capacity::could_hold;
use federation_state::rules::{engines, fits, shapes};
use federation_state::state::State;
use specs::id::JobId;
use specs::job::JobSpec;
use specs::job::script_resources::{NodeSize, ScriptShape};

use super::capacity::Capacity;
use super::sites::Sites;

/// What could run a shape, in order of preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShapeProvider {
    OwnNodes,
    Engine,
    Peer,
    /// Nodes of that size exist, but too few are in service, or they fail another requirement.
    Unavailable,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ShapeOption {
    pub shape: ScriptShape,
    pub provider: ShapeProvider,
}

/// The sources of node sizes. Both indexes are up to date with the state.
pub(crate) struct ShapeSearch<'a> {
    pub state: &'a State,
    pub capacity: &'a Capacity,
    pub cpu_capacity: &'a Capacity,
    /// The sizes of both indexes.
    pub own_sizes: Vec<NodeSize>,
    pub sites: &'a Sites<'a>,
}

/// The jobs that are to change their shape.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reshapes(BTreeMap<ScriptShape, Vec<JobId>>);

impl Reshapes {
    pub(crate) fn add(&mut self, job: JobId, shape: ScriptShape) {
        self.0.entry(shape).or_default().push(job);
    }

    pub(crate) fn into_commands(self) -> impl Iterator<Item = Command> {
        self.0.into_iter().map(|(shape, jobs)| Command::ReshapeJobs(ReshapeJobs::new(shape, jobs)))
    }
}

impl ShapeOption {
    fn new(shape: ScriptShape, provider: ShapeProvider, could_run: bool) -> Self {
        Self { shape, provider: if could_run { provider } else { ShapeProvider::Unavailable } }
    }
}

impl ShapeSearch<'_> {
    /// The preferred option comes first.
    pub(crate) fn options(&self, spec: &JobSpec) -> Vec<ShapeOption> {
        let mut options = self.at_peers(spec);
        if fits::may_be_here(self.state, spec) {
            options.extend(self.on_own_nodes(spec));
            options.extend(self.on_engines(spec));
        }
        options.sort_by_key(|option| (option.provider, shapes::preference(option.shape)));
        options
    }

    fn on_own_nodes(&self, spec: &JobSpec) -> impl Iterator<Item = ShapeOption> {
        shapes::on_sizes(spec, &self.own_sizes).into_iter().map(move |shape| {
            let capacity = if shape.gpus_per_node == 0 { self.cpu_capacity } else { self.capacity };
            let could_run = capacity.could_hold(&spec.with_shape(shape));
            ShapeOption::new(shape, ShapeProvider::OwnNodes, could_run)
        })
    }

    fn on_engines(&self, spec: &JobSpec) -> impl Iterator<Item = ShapeOption> {
        let usable = engines::known(self.state).filter(|_| spec.reservation.is_none());
        usable.filter_map(move |engine| {
            let description = engine.description;
            let gpus = description.gpus_per_node.0;
            let usual = NodeSize {
                gpus,
                cpus: description.node_cpus,
                memory_mib: description.node_memory_mib,
            };
            // The cluster may also have larger machines.
            let any = NodeSize { gpus, cpus: 0, memory_mib: 0 };
            let shape = shapes::on_size(spec, usual).or_else(|| shapes::on_size(spec, any))?;
            let suits = engine.mismatch(self.state, &spec.with_shape(shape)).is_none();
            Some(ShapeOption::new(shape, ShapeProvider::Engine, suits && engine.node.is_ready()))
        })
    }

    /// A peer reports only the largest node of each class.
    fn at_peers(&self, spec: &JobSpec) -> Vec<ShapeOption> {
        let state = self.state;
        let mut options = Vec::new();
        let allowed = state
            .peers
            .values()
            .filter(|peer| spec.placement.spill && fits::may_go_to(state, spec, peer));
        for status in allowed.filter_map(|peer| self.sites.status(&peer.site)) {
            for class in &status.capacity {
                let gpus = class.node_gpus_max.0;
                let cpus = class.gpu_cpu_milli.saturating_mul(gpus) / 1_000;
                let memory_mib = class.gpu_memory_mib.saturating_mul(gpus);
                let size = NodeSize { gpus, cpus, memory_mib };
                let Some(shape) = shapes::on_size(spec, size) else { continue };
                let shaped = spec.with_shape(shape);
                let could_run = fits::may_leave(state, &shaped)
                    && could_hold(class, &shaped)
                    && !status.unlent_classes.contains(&class.class);
                options.push(ShapeOption::new(shape, ShapeProvider::Peer, could_run));
            }
        }
        options
    }
}
