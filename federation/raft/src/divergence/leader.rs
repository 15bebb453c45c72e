//! The leader's side of divergence detection: compares what the members have applied, and stops a
//! member that differs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;

use fabric_quic::pool::CONTROL;
use futures::future::join_all;
use specs::codec::Message;
use specs::unit::Millis;
use specs::wire::method::Method;

use crate::divergence::verify::{Judgement, judge};
use crate::node::{NodeInner, RaftNode};
use crate::transport::links::Links;
use crate::wire::{VerifyRequest, WireComparison, WireWindow};

/// How long a member may take to compare.
const COMPARE_SPAN: Millis = Millis(5_000);

/// Compares periodically while this member leads.
pub(crate) async fn watch_divergence(links: Links, group: Weak<NodeInner>, every: Millis) {
    let mut alarmed = BTreeSet::new();
    loop {
        links.env().sleep(every).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        if group.metrics().is_leader {
            let judgement = compare(&links, &group).await;
            act(&links, &group, judgement, &mut alarmed).await;
        }
    }
}

async fn compare(links: &Links, group: &RaftNode) -> Judgement {
    let windows = group.inner.own.audit.windows.newest();
    let members = group.members();
    let own = group.inner.id;
    let voters = members.iter().filter(|it| it.voter).map(|it| it.id.0).collect();
    let body = VerifyRequest::Compare(windows.clone()).encode();
    let calls = members.iter().filter(|it| it.id != own).map(|member| {
        let id = member.id.0;
        let body = body.clone();
        async move {
            let answer = links.call(id, CONTROL, Method::RaftVerify, body, COMPARE_SPAN);
            let answer = links.env().timeout(COMPARE_SPAN, answer).await.ok()?.ok()?;
            Some((id, WireComparison::decode(&answer).ok()?))
        }
    });
    let answers: BTreeMap<u64, WireComparison> =
        join_all(calls).await.into_iter().flatten().collect();
    judge(own.0, &windows, &voters, &answers)
}

async fn act(links: &Links, group: &RaftNode, judgement: Judgement, alarmed: &mut BTreeSet<u64>) {
    for window in judgement.open {
        if alarmed.insert(window) {
            tracing::error!(
                window,
                "the controllers' states have diverged, and no majority agrees, so none can be \
                 trusted; stop the site's controllers, keep their directories, and restore a \
                 backup"
            );
        }
    }
    for (id, number) in judgement.odd {
        tracing::error!(
            id,
            window = number,
            "a controller's state has diverged from the majority; quarantining and stopping that \
             controller"
        );
        if id == group.inner.id.0 {
            group.hand_over().await;
            if let Err(error) = group.inner.own.audit.condemn(number).await {
                tracing::error!(
                    %error,
                    "cannot quarantine this controller; it keeps running with a diverged state, so \
                     stop it"
                );
            }
        } else {
            let body = VerifyRequest::Condemn(WireWindow { number, hash: 0 }).encode();
            let call = links.call(id, CONTROL, Method::RaftVerify, body, COMPARE_SPAN);
            // If the call is lost, the next round finds the member again.
            let _ = links.env().timeout(COMPARE_SPAN, call).await;
        }
    }
}
