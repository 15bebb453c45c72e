//! Reconnects agents after this controller has moved. It dials each agent at its last source
//! address; the agent learns the new address from that and reconnects by itself.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use fabric_quic::pool::PROBE;
use fabric_quic::verify::Expect;
use futures::StreamExt;
use specs::id::NodeId;
use specs::unit::Millis;

use crate::data_dir::layout::write_durably;
use crate::shared::Shared;

/// Stores the last source addresses of agents.
const FILE: &str = "agents";
const SAVE_INTERVAL: Millis = Millis(20_000);
/// The delay before the first round: agents that reach another controller learn the address from
/// it.
const GRACE: Millis = Millis(3_000);
/// The number of rounds in which absent agents are dialed, and the pause between them.
const ROUNDS: u32 = 20;
const ROUND_EVERY: Millis = Millis(5_000);
/// Agents that are dialed at a time.
const CONCURRENT_DIALS: usize = 64;

type AgentAddresses = BTreeMap<NodeId, SocketAddr>;

fn read(shared: &Shared) -> AgentAddresses {
    let text = fs::read_to_string(shared.local.dir.join(FILE)).unwrap_or_default();
    text.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<(NodeId, SocketAddr)> {
    let (node, address) = line.split_once(' ')?;
    Some((node.parse().ok()?, address.parse().ok()?))
}

/// Saves the source addresses of agents. That of a disconnected agent stays while its node exists.
pub(crate) fn save_addresses(shared: &Shared) {
    let before = read(shared);
    let state = shared.group.state();
    let mut addresses = before.clone();
    for (node, connection) in shared.connected.agents.all() {
        addresses.insert(node, connection.remote_address());
    }
    addresses.retain(|node, _| state.nodes.contains(node));
    if addresses == before {
        return;
    }
    let text: String = addresses.iter().map(|(node, at)| format!("{node} {at}\n")).collect();
    if let Err(error) = write_durably(&shared.local.dir.join(FILE), text.as_bytes()) {
        tracing::debug!(%error, "it is not kept from where agents came");
    }
}

/// Starts to save the addresses periodically. If the controller has moved from `old_address`, also
/// dials the agents.
pub(crate) fn start(shared: &Arc<Shared>, old_address: Option<String>) {
    shared.env.spawn(save_periodically(shared.clone()));
    if let Some(old_address) = old_address {
        shared.env.spawn(redial(shared.clone(), old_address));
    }
}

async fn save_periodically(shared: Arc<Shared>) {
    loop {
        shared.env.sleep(SAVE_INTERVAL).await;
        save_addresses(&shared);
    }
}

/// An agent on the controller's own machine has moved with it.
fn current_address(at: SocketAddr, old_address: Option<IpAddr>, listen: IpAddr) -> SocketAddr {
    if old_address != Some(at.ip()) {
        return at;
    }
    let is_any = listen.is_unspecified();
    SocketAddr::new(if is_any { Ipv4Addr::LOCALHOST.into() } else { listen }, at.port())
}

/// Dials the agents that have not reconnected.
async fn redial(shared: Arc<Shared>, old_address: String) {
    let addresses = read(&shared);
    let old_address = old_address.parse::<SocketAddr>().ok().map(|old_address| old_address.ip());
    let listen = shared.pool.endpoint().local_address().ip();
    shared.env.sleep(GRACE).await;
    for _ in 0..ROUNDS {
        let away = addresses.iter().filter(|(node, _)| shared.connected.agents.get(node).is_none());
        let away: Vec<_> = away.collect();
        if away.is_empty() {
            return;
        }
        let dials = away
            .into_iter()
            .map(|(node, at)| dial(&shared, node, current_address(*at, old_address, listen)));
        futures::stream::iter(dials.collect::<Vec<_>>())
            .buffer_unordered(CONCURRENT_DIALS)
            .collect::<()>()
            .await;
        shared.env.sleep(ROUND_EVERY).await;
    }
}

async fn dial(shared: &Shared, node: &NodeId, address: SocketAddr) {
    let expect = Expect::Agent { site: shared.site.clone(), node: node.clone() };
    if let Ok(connection) = shared.pool.endpoint().reach(&address.to_string(), &expect, PROBE).await
    {
        connection.close("this is where the controller is");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_on_the_same_machine_has_moved_with_its_controller() {
        let now = |listen: &str| {
            let at = "10.0.0.2:40000".parse().unwrap();
            let old_address = Some("10.0.0.2".parse().unwrap());
            current_address(at, old_address, listen.parse().unwrap()).to_string()
        };
        assert_eq!(now("10.0.0.9"), "10.0.0.9:40000");
        assert_eq!(now("0.0.0.0"), "127.0.0.1:40000");
        let other = "10.0.0.7:40000".parse().unwrap();
        assert_eq!(current_address(other, Some("10.0.0.2".parse().unwrap()), other.ip()), other);
    }
}
