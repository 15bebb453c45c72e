//! At one site, a Unix user id belongs to one account and an account has one id. Under `--guests
//! isolated`, no guest starts on a node that does not isolate it. Source:
//! `specs/decisions/isolation.md`.

use gpu_agent_core::KnownAttempt;
use specs::isolation::RunAs;
use specs::site::GuestPolicy;
use specs::wire::agent::Launch;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::coverage::Mark;
use crate::world::oracle::UidUse;
use crate::world::{NodeRef, World};

pub(crate) fn on_launch(
    world: &mut World,
    at: NodeRef,
    known: &KnownAttempt,
    launch: &Launch,
) -> BrokenProperties {
    // Sites of earlier versions name no user.
    let Ok(site_default) = launch.run_as.parse::<RunAs>() else { return Vec::new() };
    let home = known.home.clone();
    let account = accounts::of(&launch.spec);
    let mut broken =
        check_uid(world, UidUse { site: at.site, home, account, uid: launch.pool_uid });

    let site = &world.sites[at.site];
    if known.home != site.name && site.log.latest().isolation().guests == GuestPolicy::Isolated {
        world.mark(Mark::IsolatedGuestsStarted);
        // A cluster isolates the guests of its engine.
        let isolates = match world.clusters.by_site.get(&at.site) {
            Some(cluster) if world.node(at).role.is_temporary() => cluster.description.takes_guests,
            Some(_) | None => world.isolation_of(at).is_some_and(|it| it.isolates(&site_default)),
        };
        if !isolates {
            let detail = format!("{} starts {} of {}", world.node_name(at), known.job, known.home);
            broken.push(("isolation: guests start only on nodes that isolate", detail));
        }
    }
    broken
}

fn check_uid(world: &mut World, new: UidUse) -> BrokenProperties {
    if new.uid == 0 {
        return vec![("isolation: every account has a user id", format!("{new:?}"))];
    }
    if world.oracle.uids.contains(&new) {
        return Vec::new();
    }
    let mut broken = Vec::new();
    for old in world.oracle.uids.iter().filter(|old| old.site == new.site) {
        if old.uid == new.uid {
            broken.push(("isolation: a user id has one account", format!("{old:?}, {new:?}")));
        } else if old.home == new.home && old.account == new.account {
            broken.push(("isolation: an account keeps its user id", format!("{old:?}, {new:?}")));
        }
    }
    world.oracle.uids.push(new);
    broken
}
