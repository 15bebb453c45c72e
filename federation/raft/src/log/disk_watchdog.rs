//! Detects a disk that does not complete a write.
//!
//! A follower with a stalled disk delays no commit, because the others are a majority. A leader
//! does, because its own disk no longer backs its messages, so it transfers leadership. A very long
//! stall ends the process: a member that hangs forever is worse than one that is gone, which a
//! restart or an operator can repair.
//!
//! If the process was stopped or its machine suspended, the write may have completed long ago. The
//! timeouts then restart from zero.

use std::sync::Weak;
use std::time::Duration;

use fabric_quic::env::Env;
use specs::unit::{Instant, Millis};

use crate::node::{NodeInner, RaftNode};
use crate::types::OnFatal;

/// The interval at which the disk is checked.
const CHECK_INTERVAL: Millis = Millis(100);

/// A longer gap between two checks means that the process was paused.
const CHECK_GAP_MAX: Millis = Millis(1_000);

/// The time limits of one write and its sync.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) yields: Millis,
    pub(crate) ends: Millis,
}

/// The reaction to a stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Fine,
    Yield,
    End,
}

impl Limits {
    fn judge(self, busy: Duration) -> Verdict {
        if busy.as_millis() >= self.ends.0.into() {
            Verdict::End
        } else if busy.as_millis() >= self.yields.0.into() {
            Verdict::Yield
        } else {
            Verdict::Fine
        }
    }
}

/// Tracks since when this process has run without a pause.
#[derive(Debug, Clone, Copy)]
struct Awake {
    since: Instant,
    checked_at: Instant,
}

impl Awake {
    fn from(now: Instant) -> Self {
        Self { since: now, checked_at: now }
    }

    /// The part of the disk's busy time during which this process ran.
    fn unpaused_part(&mut self, now: Instant, busy: Duration) -> Duration {
        if now.since(self.checked_at) > CHECK_GAP_MAX {
            self.since = now;
        }
        self.checked_at = now;
        busy.min(Duration::from_millis(now.since(self.since).0))
    }
}

/// Checks the disk for as long as the member exists.
pub(crate) async fn watch_disk(
    env: Env,
    group: Weak<NodeInner>,
    limits: Limits,
    on_fatal: OnFatal,
) {
    let mut has_yielded = false;
    let mut awake = Awake::from(env.clock.now());
    loop {
        env.sleep(CHECK_INTERVAL).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        let now = env.clock.now();
        let busy = group.disk_stalled_for().unwrap_or_default();
        match limits.judge(awake.unpaused_part(now, busy)) {
            Verdict::Fine => has_yielded = false,
            Verdict::Yield if has_yielded => {}
            Verdict::Yield => {
                has_yielded = true;
                tracing::warn!(
                    limit_millis = limits.yields.0,
                    "the Raft log's disk is stalled; transferring leadership if this controller is \
                     the leader"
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
    fn a_stall_first_transfers_leadership_and_then_aborts() {
        let limits = Limits { yields: Millis(2_000), ends: Millis(10_000) };
        let judge = |millis| limits.judge(Duration::from_millis(millis));
        assert_eq!((judge(0), judge(1_999)), (Verdict::Fine, Verdict::Fine));
        assert_eq!((judge(2_000), judge(9_999)), (Verdict::Yield, Verdict::Yield));
        assert_eq!(judge(10_000), Verdict::End);
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_a_stall() {
        let mut awake = Awake::from(Instant(0));
        // The write starts at 100; the process is paused from 200 to 16_000.
        let mut busy =
            |at: u64| awake.unpaused_part(Instant(at), Duration::from_millis(at - 100)).as_millis();
        assert_eq!((busy(100), busy(200)), (0, 100));
        assert_eq!((busy(16_000), busy(16_100)), (0, 100));
        let later: Vec<u128> = (0..100).map(|look| busy(16_200 + look * 100)).collect();
        assert_eq!(later.last(), Some(&10_100));
    }
}
