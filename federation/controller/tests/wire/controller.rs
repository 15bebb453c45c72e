//! A controller that runs within the test's process.

use std::path::PathBuf;
use std::thread::{self, JoinHandle};

use fabric_quic::env::Env;
use federation_controller::{ElectionTimeout, ServeOptions};
use specs::unit::Millis;
use tokio::sync::oneshot;

/// A running controller. Dropping it shuts the controller down and waits for that.
///
/// It has a runtime of its own. The test's runtime cancels its tasks in any order when the test
/// ends, and a controller aborts the process if it loses a task of Raft before its shutdown.
pub(crate) struct Controller {
    shutdown: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Controller {
    pub(crate) fn start(env: &Env, dir: PathBuf) -> Self {
        let env = env.clone();
        let (sender, receiver) = oneshot::channel();
        // A busy machine must not change the leader.
        let election_timeout = Some(ElectionTimeout::new(Millis(5_000)).unwrap());
        let options = ServeOptions { election_timeout, ..ServeOptions::default() };
        let thread = thread::spawn(move || {
            let shutdown = async { receiver.await.unwrap_or_default() };
            let served = federation_controller::serve(env, &dir, options, |_| (), shutdown);
            federation_controller::runtime().unwrap().block_on(Box::pin(served)).unwrap();
        });
        Self { shutdown: Some(sender), thread: Some(thread) }
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        drop(self.shutdown.take());
        let result = self.thread.take().unwrap().join();
        assert!(result.is_ok() || thread::panicking(), "the controller failed");
    }
}
