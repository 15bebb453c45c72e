//! Why nothing is heard of a job that has its place: the host, or one of its nodes, is silent. And when
//! the job would begin anew.

use alloc::string::String;
use alloc::vec::Vec;

use specs::job::OnPartition;
use specs::unit::{Instant, Millis};
use specs::wire::client::SiteWhy;

use super::messages::span;
use super::one_site;
use crate::leader::Leader;
use crate::leader::nodes::reclaim;
use crate::state::{Job, JobPhase, Node, State};

/// Most nodes of a gang that are named.
const NAMED_MAX: usize = 8;

pub(crate) fn why(state: &State, leader: &Leader, now: Instant, job: &Job) -> Vec<SiteWhy> {
    let terms = state.longest_terms();
    let spec = job.spec();
    let after = match spec.on_partition {
        OnPartition::Restart if job.cancel => Afterwards::Over,
        OnPartition::Wait if job.cancel => Afterwards::Ends,
        OnPartition::Restart => Afterwards::Anew,
        OnPartition::Wait => Afterwards::Waits,
    };
    match &job.phase {
        JobPhase::Loaned(loan) => {
            let peer = state.peers.get(&loan.peer).filter(|peer| peer.suspicion.is_some());
            let silence = leader.peer_silence(now, &loan.peer);
            let over = terms.suspect_peer_after.plus(terms.release_peer_after());
            let why =
                |_| one_site(&loan.peer, of("the site", silence), after.change(silence, over));
            peer.map(why).into_iter().collect()
        }
        JobPhase::Leased(leased) => {
            let Some(own) = state.own() else { return Vec::new() };
            let Some(lease) = state.leases.get(&leased.lease) else { return Vec::new() };
            let nodes = lease.parts.iter().filter_map(|part| state.nodes.get(&part.node));
            let over = terms.suspect_node_after.plus(reclaim::after(state, lease));
            let why = |node: &Node| {
                let silence = leader.node_silence(now, &node.id);
                let who = alloc::format!("its node {}", node.id);
                // What it said last is the reason for its silence.
                let said = node.trouble.as_ref().map(|it| alloc::format!(": {}", it.why));
                let constraint = of(&who, silence) + &said.unwrap_or_default();
                one_site(own, constraint, after.change(silence, over))
            };
            nodes.filter(|node| node.suspicion.is_some()).take(NAMED_MAX).map(why).collect()
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => Vec::new(),
    }
}

/// The first of those who have the job and are silent.
pub(super) fn first(state: &State, job: &Job) -> Option<String> {
    match &job.phase {
        JobPhase::Loaned(loan) => {
            let peer = state.peers.get(&loan.peer).filter(|peer| peer.suspicion.is_some());
            peer.map(|_| alloc::format!("site {}", loan.peer))
        }
        JobPhase::Leased(leased) => {
            let parts = state.leases.get(&leased.lease).map(|lease| lease.parts.iter());
            let mut nodes =
                parts.into_iter().flatten().filter_map(|part| state.nodes.get(&part.node));
            let silent = nodes.find(|node| node.suspicion.is_some());
            silent.map(|node| alloc::format!("node {}", node.id))
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

fn of(who: &str, silence: Option<Millis>) -> String {
    match silence {
        Some(silence) => alloc::format!("{who} has not been heard for {}", span(silence)),
        None => alloc::format!("{who} has not been heard by this leader"),
    }
}

/// What becomes of a job if who is silent is not heard again.
#[derive(Debug, Clone, Copy)]
enum Afterwards {
    Anew,
    Waits,
    /// It was cancelled, and ends with its term.
    Over,
    /// It was cancelled, and no clock ends it.
    Ends,
}

impl Afterwards {
    /// What changes the job's state.
    fn change(self, silence: Option<Millis>, over: Millis) -> String {
        let left = span(over.minus(silence.unwrap_or_default()));
        match self {
            Self::Anew => alloc::format!("the link; else it begins anew elsewhere in {left}"),
            Self::Over => alloc::format!("the link; else it is over in {left}"),
            Self::Ends => "the link; until then it may run on, as spec.onPartition says".into(),
            Self::Waits => "the link; the job waits for it, as spec.onPartition says".into(),
        }
    }
}
