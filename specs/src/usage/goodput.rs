//! Goodput: the share of a job's time, from its first start, that went into work that was kept.

use alloc::string::String;
use alloc::vec::Vec;

use crate::unit::Millis;

crate::message! {
    /// The time of one job, or the sum for several.
    #[derive(Default)]
    pub struct Goodput {
        1 => kept: Millis,
        /// One for each cause. The most recently added is last.
        2 => losses: Vec<GoodputLoss>,
    }

    /// The time that was lost with the attempts that ended for one cause.
    pub struct GoodputLoss {
        /// The name of a [`Cause`](crate::wire::agent::Cause), `preempted` or `stopped`.
        1 => cause: String,
        2 => attempts: u32,
        /// From their last checkpoints to their ends.
        3 => unsaved: Millis,
        /// From their ends to the next starts.
        4 => waiting: Millis,
    }
}

impl Goodput {
    #[must_use]
    pub fn elapsed(&self) -> Millis {
        self.losses.iter().map(GoodputLoss::total).fold(self.kept, Millis::plus)
    }

    #[must_use]
    pub fn plus(mut self, other: Self) -> Self {
        self.kept = self.kept.plus(other.kept);
        for loss in other.losses {
            self.add_loss(loss);
        }
        self
    }

    pub fn add_loss(&mut self, mut loss: GoodputLoss) {
        if let Some(position) = self.losses.iter().position(|known| known.cause == loss.cause) {
            let known = self.losses.remove(position);
            loss.attempts = loss.attempts.saturating_add(known.attempts);
            loss.unsaved = loss.unsaved.plus(known.unsaved);
            loss.waiting = loss.waiting.plus(known.waiting);
        }
        self.losses.reserve_exact(1);
        self.losses.push(loss);
    }
}

impl GoodputLoss {
    /// The cause for attempts below the job's full size. Their missing nodes count as waiting.
    pub const SHRUNK: &str = "shrunk";

    #[must_use]
    pub fn total(&self) -> Millis {
        self.unsaved.plus(self.waiting)
    }
}
