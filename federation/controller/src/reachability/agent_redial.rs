//! Agents that look for this controller where it was. One that has moved connects to them, at the addresses
//! from which they came before; they see where it is, and come back by themselves.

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

/// From where the agents came last.
const FILE: &str = "agents";
const KEEP_EVERY: Millis = Millis(20_000);
/// Agents that reach another controller hear from it where this one is.
const GRACE: Millis = Millis(3_000);
/// How often those that stay away are looked for, and how long after each other.
const ROUNDS: u32 = 20;
const ROUND_EVERY: Millis = Millis(5_000);
/// Agents that are dialed at a time.
const AT_A_TIME: usize = 64;

type Places = BTreeMap<NodeId, SocketAddr>;

fn read(shared: &Shared) -> Places {
    let text = fs::read_to_string(shared.about.dir.join(FILE)).unwrap_or_default();
    let line = |line: &str| {
        let (node, address) = line.split_once(' ')?;
        Some((node.parse().ok()?, address.parse().ok()?))
    };
    text.lines().filter_map(line).collect()
}

/// Writes down from where agents came. Agents that are away are kept as long as they are nodes.
pub(crate) fn keep(shared: &Shared) {
    let before = read(shared);
    let state = shared.group.state();
    let mut places = before.clone();
    for (node, connection) in shared.connected.agents.all() {
        places.insert(node, connection.remote_address());
    }
    places.retain(|node, _| state.nodes.contains(node));
    if places == before {
        return;
    }
    let text: String = places.iter().map(|(node, at)| format!("{node} {at}\n")).collect();
    if let Err(error) = write_durably(&shared.about.dir.join(FILE), text.as_bytes()) {
        tracing::debug!(%error, "it is not kept from where agents came");
    }
}

/// Writes down from now on from where agents come; after a move from an address, looks for them.
pub(crate) fn begin(shared: &Arc<Shared>, was: Option<String>) {
    shared.env.spawn(keep_always(shared.clone()));
    if let Some(was) = was {
        shared.env.spawn(look_for(shared.clone(), was));
    }
}

async fn keep_always(shared: Arc<Shared>) {
    loop {
        shared.env.sleep(KEEP_EVERY).await;
        keep(&shared);
    }
}

/// An agent on the controller's own machine has moved with it.
fn place_now(at: SocketAddr, was: Option<IpAddr>, listen: IpAddr) -> SocketAddr {
    if was != Some(at.ip()) {
        return at;
    }
    let is_any = listen.is_unspecified();
    SocketAddr::new(if is_any { Ipv4Addr::LOCALHOST.into() } else { listen }, at.port())
}

/// Shows the agents that stay away where this controller is.
async fn look_for(shared: Arc<Shared>, was: String) {
    let places = read(&shared);
    let was = was.parse::<SocketAddr>().ok().map(|was| was.ip());
    let listen = shared.pool.endpoint().local_address().ip();
    shared.env.sleep(GRACE).await;
    for _ in 0..ROUNDS {
        let away = places.iter().filter(|(node, _)| shared.connected.agents.get(node).is_none());
        let away: Vec<_> = away.collect();
        if away.is_empty() {
            return;
        }
        let dial = |(node, at): (&NodeId, &SocketAddr)| {
            let expect = Expect::Agent { site: shared.site.clone(), node: node.clone() };
            let shared = &shared;
            let address = place_now(*at, was, listen).to_string();
            async move {
                if let Ok(connection) = shared.pool.endpoint().reach(&address, &expect, PROBE).await
                {
                    connection.close("this is where the controller is");
                }
            }
        };
        futures::stream::iter(away.into_iter().map(dial))
            .buffer_unordered(AT_A_TIME)
            .collect::<()>()
            .await;
        shared.env.sleep(ROUND_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_on_the_same_machine_has_moved_with_its_controller() {
        let now = |listen: &str| {
            let at = "10.0.0.2:40000".parse().unwrap();
            let was = Some("10.0.0.2".parse().unwrap());
            place_now(at, was, listen.parse().unwrap()).to_string()
        };
        assert_eq!(now("10.0.0.9"), "10.0.0.9:40000");
        assert_eq!(now("0.0.0.0"), "127.0.0.1:40000");
        let other = "10.0.0.7:40000".parse().unwrap();
        assert_eq!(place_now(other, Some("10.0.0.2".parse().unwrap()), other.ip()), other);
    }
}
