//! Drops a controller's records of nodes and peers that have left the site.

use std::sync::Arc;

use specs::unit::Millis;

use crate::shared::Shared;

const SWEEP_INTERVAL: Millis = Millis(2_000);
/// A sweep visits every node, so each lengthens the interval.
const INTERVAL_PER_NODE: Millis = Millis(5);

pub(crate) async fn run(shared: Arc<Shared>) {
    loop {
        let nodes = shared.group.inspect(|state| state.nodes.len());
        shared.env.sleep(SWEEP_INTERVAL.plus(INTERVAL_PER_NODE.times(nodes as u64))).await;
        shared.run_long(|| sweep(&shared));
    }
}

fn sweep(shared: &Shared) {
    let state = shared.group.state();
    shared.list_holders.forget_departed(&state);
    shared.alarms.forget_departed(shared.env.clock.now(), &state);
    shared.burn_in_details.lock().retain(|node| state.nodes.contains(node));
    // A link in use may belong to a peer that is joining.
    shared
        .peers
        .lock()
        .retain(|peer, link| state.peers.contains(peer) || Arc::strong_count(link) > 1);
}
