//! A supervisor before the tasks of a job with an image start: it pulls the tag, reports the result,
//! and pulls again if the site has chosen another image.

use specs::id::LeaseId;
use specs::unit::Millis;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::image::{ImageOrder, ResolvedImage};

use crate::world::coverage::Mark;
use crate::world::node::NodeRole;
use crate::world::process::{Next, Process};
use crate::world::{Event, NodeRef, Notice, World};

/// How often a waiting supervisor looks at its orders.
const POLL_INTERVAL: Millis = Millis(150);
/// The tag names one of this many images, whenever it is resolved.
const VERSIONS: u64 = 2;
const UNREACHABLE_PERMILLE: u64 = 40;

impl Process {
    /// A single node does not wait for an order.
    pub(super) fn may_start(&self) -> bool {
        if self.spec.container.is_none() {
            return true;
        }
        let Some(image) = &self.pull.image else { return false };
        let order = self.pull.order.as_ref();
        self.spec.nodes == 1 || order.is_some_and(|it| it.may_start && it.image.id == image.id)
    }
}

impl World {
    /// True for a pod or its engine. A pod has its job's image before its agent starts.
    pub(super) fn is_pod(&self, at: NodeRef) -> bool {
        self.node(at).role != NodeRole::Permanent && self.clusters.has_pods(at.site)
    }

    pub(super) fn advance_pull(&mut self, at: NodeRef, lease: LeaseId) {
        if !self.healing
            && self.rng_images.chance(UNREACHABLE_PERMILLE)
            && self.is_pulling(at, lease)
        {
            let outcome = Outcome::of(Ending::Refused, "no registry").by(Cause::Registry);
            return self.end_process(at, lease, outcome);
        }
        let tagged = image(self.rng_images.below(VERSIONS));
        let generation = self.node(at).generation;
        let Some(process) = self.node_mut(at).processes.get_mut(&lease) else { return };
        let pull = &mut process.pull;
        let chosen = pull.order.as_ref().map(|order| order.image.clone());
        let image = chosen.or_else(|| pull.image.clone()).unwrap_or(tagged);
        let before = pull.image.replace(image.clone());
        let is_news = before.as_ref() != Some(&image);
        if pull.notified_generation.replace(generation) != Some(generation) || is_news {
            let notice = Notice::Image(image.clone());
            self.schedule_in(1, Event::Notice { at, generation, lease, notice });
        }
        self.coverage.add(Mark::TagsMoved, u64::from(is_news && before.is_some()));
        self.oracle.images.entry((at.site, lease)).or_default().insert(at, image.id);
        self.turn_process(at, lease, Next::Spawn, POLL_INTERVAL);
    }

    fn is_pulling(&self, at: NodeRef, lease: LeaseId) -> bool {
        self.node(at).processes.get(&lease).is_some_and(|process| process.pull.image.is_none())
    }

    pub(super) fn order_image(&mut self, at: NodeRef, lease: LeaseId, order: ImageOrder) {
        if let Some(process) = self.node_mut(at).processes.get_mut(&lease) {
            process.pull.order = Some(order);
        }
    }
}

fn image(version: u64) -> ResolvedImage {
    let id = format!("{version:064x}");
    ResolvedImage { digest: format!("sha256:{id}"), id, lacks_root: false }
}
