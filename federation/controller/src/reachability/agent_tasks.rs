//! The leader's tasks for its agents: it wakes those that have new orders, follows the packets of
//! those that are quiet, and notices when it cannot answer them.

use std::sync::Arc;

use specs::codec::Message;
use specs::unit::Millis;
use specs::wire::agent::Wakeup;
use specs::wire::method::Method;
use tokio::sync::{Semaphore, oneshot};

use crate::reachability::controller_calls::call_agent;
use crate::reachability::wakeup_queue::QueuedWakeup;
use crate::shared::Shared;

const WAKEUP_TIMEOUT: Millis = Millis(2_000);
/// One plan may concern every node, so wakeups follow the rate at which agents fetch orders.
const WAKEUPS_IN_FLIGHT_MAX: usize = 128;
/// A wakeup stops counting as in flight after this long, so that dead nodes delay no others.
const IN_FLIGHT_SPAN: Millis = Millis(500);
/// A packet counts as received at most this much later than it was.
const PACKET_POLL_INTERVAL: Millis = Millis(500);
/// Without a majority for this long, the leader does not blame nodes for their silence.
const MAJORITY_TIMEOUT: Millis = Millis(1_000);
/// The number of agents that are handled under one lock of the leader.
const BATCH_SIZE: usize = 256;

/// Runs the tasks until it is dropped. They run on the threads of the agents' connections, where
/// waiting for the leader's lock delays no message of the Raft group.
pub(crate) async fn run(shared: &Arc<Shared>) {
    let (_stop, stopped) = oneshot::channel::<()>();
    let env = &shared.env;
    let shared = shared.clone();
    env.spawn_apart(async move {
        tokio::select! {
            _ = stopped => {}
            () = send_wakeups(&shared) => {}
            () = poll_packets(&shared) => {}
            () = watch_majority(&shared) => {}
        }
    });
    std::future::pending().await
}

/// Sends the queued wakeups.
async fn send_wakeups(shared: &Arc<Shared>) {
    let permits = Arc::new(Semaphore::new(WAKEUPS_IN_FLIGHT_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let wakeup = shared.wakeups.next().await;
        let env = &shared.env;
        let shared = shared.clone();
        env.spawn(async move {
            let mut waking = Box::pin(wake(&shared, wakeup));
            let done = shared.env.timeout(IN_FLIGHT_SPAN, &mut waking).await;
            drop(permit);
            if done.is_err() {
                waking.await;
            }
        });
    }
}

async fn wake(shared: &Shared, wakeup: QueuedWakeup) {
    let QueuedWakeup { node, revision } = wakeup;
    let channel = shared.connected.channels.get(&node).filter(|_| shared.is_large_site());
    // Most changes come from the node's own report, whose answer includes them.
    if let Some(channel) = &channel
        && channel.has_orders_of(revision).await
    {
        return;
    }
    shared.agent_load.record_wakeup(node.clone());
    // An overloaded leader may refuse the report that it asks for.
    if !shared.agent_load.is_overloaded(shared.env.clock.now()) {
        let _ = shared.with_leader(|leader, now| leader.handle_node_wakeup(now, &node));
    }
    let answered = channel.as_ref().map(|channel| channel.answered.notified());
    let _ = call_agent(shared, &node, Method::NodeNudge, Wakeup {}.encode(), WAKEUP_TIMEOUT).await;
    // The report that follows costs more than the wakeup.
    if let Some(answered) = answered {
        let _ = shared.env.timeout(IN_FLIGHT_SPAN, answered).await;
    }
}

/// Tells the leader about the packets of quiet agents.
async fn poll_packets(shared: &Shared) {
    loop {
        let now = shared.env.clock.now();
        shared.agent_load.record_poll(now, now.after(PACKET_POLL_INTERVAL));
        shared.env.sleep(PACKET_POLL_INTERVAL).await;
        for batch in shared.connected.channels.all().chunks(BATCH_SIZE) {
            let now = shared.env.clock.now();
            let alive: Vec<_> = batch.iter().filter(|channel| channel.poll_packets(now)).collect();
            let _ = shared.with_leader(|leader, now| {
                alive.iter().for_each(|channel| leader.handle_node_packet(now, &channel.node));
            });
        }
    }
}

/// Tells the leader while it has no majority. Its planner may be waiting for a commit meanwhile.
async fn watch_majority(shared: &Shared) {
    loop {
        shared.env.sleep(PACKET_POLL_INTERVAL).await;
        if !shared.has_majority_within(MAJORITY_TIMEOUT) {
            let state = shared.group.state();
            let _ = shared.with_leader(|leader, now| leader.handle_lost_majority(now, &state));
        }
    }
}
