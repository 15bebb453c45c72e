//! The lock of the leader's in-memory state. A plan of a large site holds it for longer than an
//! election timeout, so a task that waits for it must not stop the thread that runs Raft.

use std::time::Duration;

use fabric_quic::env::Env;
use parking_lot::Mutex;

/// A task waits this long before the runtime's other tasks move to another thread. Most holders
/// need microseconds, which is less than the move costs.
const WAIT_IN_PLACE: Duration = Duration::from_millis(5);

pub(crate) struct LeaderLock<T> {
    env: Env,
    /// This mutex is eventually fair, so a stream of reports cannot starve a client.
    value: Mutex<T>,
}

impl<T> LeaderLock<T> {
    pub(crate) fn new(env: &Env, value: T) -> Self {
        Self { env: env.clone(), value: Mutex::new(value) }
    }

    pub(crate) fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        match self.value.try_lock_for(WAIT_IN_PLACE) {
            Some(mut value) => access(&mut value),
            None => self.env.block_in_place(|| access(&mut self.value.lock())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use fabric_quic::env::Bulkhead;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn task_that_waits_for_the_lock_does_not_stop_other_tasks() {
        let (env, _bulkhead) = Bulkhead::add(Env::system(), 1).unwrap();
        let lock = Arc::new(LeaderLock::new(&env, ()));
        let (sender, events) = mpsc::channel();
        let waiter = lock.clone();
        let patience = Duration::from_secs(30);
        lock.with(|()| {
            let spawner = env.clone();
            env.spawn(async move {
                let heartbeat = sender.clone();
                spawner.spawn(async move { heartbeat.send("heartbeat").unwrap() });
                waiter.with(|()| sender.send("locked").unwrap());
            });
            assert_eq!(events.recv_timeout(patience), Ok("heartbeat"));
        });
        assert_eq!(events.recv_timeout(patience), Ok("locked"));
    }
}
