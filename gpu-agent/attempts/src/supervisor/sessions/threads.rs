//! Reuses the threads that open streams, because some servers need a connection for each request.
//! Each attempt has its own, since a thread inherits the attempt's restrictions.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Weak};
use std::thread;

use parking_lot::Mutex;

const IDLE_MAX: usize = 16;

type ThreadWork = Box<dyn FnOnce() + Send>;
type IdleThreads = Mutex<Vec<Sender<ThreadWork>>>;

/// Dropping it ends the idle threads.
#[derive(Default)]
pub(super) struct OpenerThreads(Arc<IdleThreads>);

impl OpenerThreads {
    /// Never blocks. The work is dropped if no thread can be started.
    pub(super) fn run(&self, work: impl FnOnce() + Send + 'static) {
        if let Some(idle) = self.0.lock().pop() {
            let _ = idle.send(Box::new(work));
            return;
        }
        let idle = Arc::downgrade(&self.0);
        let _ = thread::Builder::new().name("session".into()).spawn(move || {
            work();
            while let Some(work) = next_work(&idle) {
                work();
            }
        });
    }
}

fn next_work(idle: &Weak<IdleThreads>) -> Option<ThreadWork> {
    let (sender, receiver) = channel();
    idle.upgrade().filter(|it| it.lock().len() < IDLE_MAX)?.lock().push(sender);
    receiver.recv().ok()
}
