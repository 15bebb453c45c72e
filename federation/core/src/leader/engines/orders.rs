//! The part of a node's orders that only engines and temporary nodes receive.

use alloc::string::String;
use alloc::vec::Vec;

use federation_state::apply::era::{era, first_of_era};
use federation_state::rules::engines;
use federation_state::state::{NodeRequest, State};
use specs::id::NodeRequestId;
use specs::job::pod::fields::set_index;
use specs::unit::Timestamp;
use specs::wire::agent::NodeOrders;
use specs::wire::engine::{EngineOrders, RequestOrder};

/// Most bytes of the jobs whose ConfigMaps are in the orders of one engine.
const CONFIG_MAP_BYTES_MAX: usize = 4 << 20;

/// Completes the orders of a node that is not suspected.
pub(crate) fn complete(state: &State, at: Timestamp, orders: &mut NodeOrders) {
    if let Some(engine) = state.engines.get(&orders.node) {
        let requests = state.requests_at(&orders.node).map(|request| order(state, request));
        let mut requests: Vec<RequestOrder> = requests.collect();
        add_config_maps(state, &mut requests);
        orders.engine = Some(EngineOrders {
            requests,
            node_lease: state.terms().node_lease,
            first_after_restore: NodeRequestId(first_of_era(era(state.last_node_request.0))),
            excluded: engine.excluded_at(at).map(|it| it.machine.clone()).collect(),
        });
    }
    let Some(request) = state.nodes.get(&orders.node).and_then(|it| state.request_of(it)) else {
        return;
    };
    // The site's limits on burn-ins protect its own nodes.
    orders.permits_only = false;
    orders.is_released = request.is_closed && state.lease_on(request).is_none();
}

fn order(state: &State, request: &NodeRequest) -> RequestOrder {
    let mut pod = request.spec.pod.clone();
    if let Some((pod, job)) = pod.as_mut().zip(engines::waiting_job(state, &request.spec.attempt)) {
        set_index(&mut pod.options, job.array_index);
    }
    RequestOrder {
        request: request.id,
        shape: request.spec.shape,
        user: request.spec.user.clone(),
        options: request.spec.options.clone(),
        pod,
        owner: request.spec.owner.clone(),
        avoided: request.spec.avoided.clone(),
        delivery: None,
        burn_in: engines::burn_in(state, request),
        // The controller derives it from the site's key.
        token: (request.enrolled.is_empty() && !request.is_closed).then(String::new),
    }
}

/// Passed containers start before a pod's agent has its job, so the engine needs their ConfigMaps.
/// The smallest jobs come first, and the others follow when earlier pods have started.
fn add_config_maps(state: &State, orders: &mut [RequestOrder]) {
    let mut wanted = Vec::new();
    for order in orders.iter_mut().filter(|it| it.token.is_some() && it.user.is_some()) {
        let pod = order.pod.as_mut().filter(|pod| !pod.options.objects.config_maps.is_empty());
        let Some((pod, owner)) = pod.zip(order.owner.as_ref()) else { continue };
        wanted.extend(state.jobs.get(&owner.job).map(|job| (pod, job)));
    }
    wanted.sort_by_key(|(_, job)| job.spec.size());
    let mut bytes = 0;
    for (pod, job) in wanted {
        bytes += job.spec.size();
        if bytes > CONFIG_MAP_BYTES_MAX {
            return;
        }
        pod.config_maps.clone_from(&job.whole_spec().config_maps);
    }
}
