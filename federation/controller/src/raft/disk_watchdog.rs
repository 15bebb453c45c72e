//! Watches for a disk that does not come back from what it was asked to do.
//!
//! A follower with such a disk is in nobody's way: the others are a majority. A leader is, since
//! nothing it says rests on its own disk any more; so it lets another lead. A disk that is away for
//! very long ends the process: another copy of it, or a person, can do something about it, and a
//! member that hangs forever is worse than one that is gone.
//!
//! A process that was stopped, or whose machine was suspended, learns only afterwards that its disk
//! has answered long ago. So the disk gets its whole time anew.

use std::sync::Weak;
use std::time::Duration;

use fabric_quic::env::Env;
use specs::unit::{Instant, Millis};

use super::node::{NodeInner, RaftNode};
use super::types::OnFatal;

/// How often the disk is looked at.
const LOOK_SPAN: Millis = Millis(100);

/// A look that comes after longer than this means that the process stood still in between.
const LOOK_SPAN_MAX: Millis = Millis(1_000);

/// What is too long for one write and its sync.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) yields: Millis,
    pub(crate) ends: Millis,
}

/// What to do about a disk that has been busy for so long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Fine,
    Yield,
    End,
}

impl Limits {
    fn judge(self, busy: Duration) -> Verdict {
        let is_over = |limit: Millis| busy.as_millis() >= limit.0.into();
        if is_over(self.ends) {
            Verdict::End
        } else if is_over(self.yields) {
            Verdict::Yield
        } else {
            Verdict::Fine
        }
    }
}

/// Since when this process is known to run without a stop.
#[derive(Debug, Clone, Copy)]
struct Awake {
    since: Instant,
    looked_at: Instant,
}

impl Awake {
    fn from(now: Instant) -> Self {
        Self { since: now, looked_at: now }
    }

    /// The part of the disk's busy time during which this process ran.
    fn fair(&mut self, now: Instant, busy: Duration) -> Duration {
        if now.since(self.looked_at) > LOOK_SPAN_MAX {
            self.since = now;
        }
        self.looked_at = now;
        busy.min(Duration::from_millis(now.since(self.since).0))
    }
}

/// Looks until the member is gone.
pub(crate) async fn watch_disk(
    env: Env,
    group: Weak<NodeInner>,
    limits: Limits,
    on_fatal: OnFatal,
) {
    let mut has_yielded = false;
    let mut awake = Awake::from(env.clock.now());
    loop {
        env.sleep(LOOK_SPAN).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        let now = env.clock.now();
        let busy = group.disk_stalled_for().unwrap_or_default();
        match limits.judge(awake.fair(now, busy)) {
            Verdict::Fine => has_yielded = false,
            Verdict::Yield if has_yielded => {}
            Verdict::Yield => {
                has_yielded = true;
                tracing::warn!(
                    limit_millis = limits.yields.0,
                    "the disk of the log does not answer; if this controller leads, another shall"
                );
                group.hand_over().await;
            }
            Verdict::End => {
                let span = limits.ends;
                on_fatal(&format!("the disk of the log has not answered for {span} ms; check it"));
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_given_up_in_two_steps() {
        let limits = Limits { yields: Millis(2_000), ends: Millis(10_000) };
        let judge = |millis| limits.judge(Duration::from_millis(millis));
        assert_eq!((judge(0), judge(1_999)), (Verdict::Fine, Verdict::Fine));
        assert_eq!((judge(2_000), judge(9_999)), (Verdict::Yield, Verdict::Yield));
        assert_eq!(judge(10_000), Verdict::End);
    }

    #[test]
    fn while_the_process_stands_still_the_disk_is_not_late() {
        let mut awake = Awake::from(Instant(0));
        // The disk was asked at 100, the process stood still from 200 to 16_000.
        let mut busy =
            |at: u64| awake.fair(Instant(at), Duration::from_millis(at - 100)).as_millis();
        assert_eq!((busy(100), busy(200)), (0, 100));
        assert_eq!((busy(16_000), busy(16_100)), (0, 100));
        let later: Vec<u128> = (0..100).map(|look| busy(16_200 + look * 100)).collect();
        assert_eq!(later.last(), Some(&10_100));
    }
}
