//! The thread that builds the namespaces of one attempt.
//!
//! It first creates the [`CommonMounts`], so an idle supervisor can start it before the next attempt
//! arrives. It adds the attempt's own mounts while the supervisor creates the cgroups. No namespace
//! is used for two attempts.

use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use super::entry::Namespaces;
use super::mounts::{CommonMounts, MountError, MountPlan};
use crate::attempt::files::Attempts;

/// Dropping it ends the thread and releases the namespaces.
pub(crate) struct MountThread {
    thread: JoinHandle<()>,
    plan: Sender<MountPlan>,
    pending: PendingNamespaces,
}

pub(super) enum PendingNamespaces {
    Building(Receiver<Result<Namespaces, MountError>>),
    Complete(Namespaces),
}

impl MountThread {
    pub(crate) fn start(attempts: &Attempts) -> io::Result<Self> {
        let (plan_sender, plan_receiver) = mpsc::channel::<MountPlan>();
        let (result_sender, result_receiver) = mpsc::channel();
        let attempts = attempts.clone();
        let thread = thread::Builder::new().name("mounts".into()).spawn(move || {
            let result = match CommonMounts::create(&attempts) {
                Ok(common) => {
                    let Ok(plan) = plan_receiver.recv() else { return };
                    plan.build(&common)
                }
                Err(error) => Err(MountError::Node(error)),
            };
            let _ = result_sender.send(result);
        })?;
        let pending = PendingNamespaces::Building(result_receiver);
        Ok(Self { thread, plan: plan_sender, pending })
    }

    /// True if the common mounts could not be created. The cause may have passed since.
    pub(super) fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    pub(super) fn build(self, plan: MountPlan) -> PendingNamespaces {
        // If the thread is gone, the wait reports it.
        let _ = self.plan.send(plan);
        self.pending
    }
}

impl PendingNamespaces {
    pub(super) fn wait(self) -> Result<Namespaces, MountError> {
        match self {
            Self::Building(result) => result
                .recv()
                .map_err(|_| MountError::Node(io::Error::other("a thread panicked")))?,
            Self::Complete(namespaces) => Ok(namespaces),
        }
    }
}
