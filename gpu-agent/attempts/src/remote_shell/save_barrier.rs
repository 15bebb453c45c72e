//! Notifies a stopping node when the trainers of all nodes have saved. `mpirun` kills all ranks as
//! soon as one rank or daemon is terminated, so no node may terminate its own earlier.
//!
//! The first node waits for each worker in turn, and each worker waits for the first node. A node
//! that cannot be reached counts as saved. The grace period limits every wait.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use specs::job::host_list;
use specs::unit::Millis;

use super::channel::{Channel, CommandExit, GangAccess, Heartbeat, Packet, PacketSender};

/// How much later than another node this one may receive the order to stop.
pub(super) const STOP_DELAY_MAX: Millis = Millis(5_000);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TRIES: u32 = 3;

pub(super) struct SaveBarrier {
    env: Env,
    access: GangAccess,
    is_stopping: AtomicBool,
    has_saved: AtomicBool,
    others_have_saved: AtomicBool,
    waiting: Once,
}

impl SaveBarrier {
    pub(super) fn new(env: &Env, access: &GangAccess) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            access: access.clone(),
            is_stopping: false.into(),
            has_saved: false.into(),
            others_have_saved: false.into(),
            waiting: Once::new(),
        })
    }

    /// This node is stopping.
    pub(super) fn report(&self, has_saved: bool) {
        self.has_saved.fetch_or(has_saved, Ordering::Relaxed);
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Never blocks. The first call starts a thread that waits for the other nodes.
    pub(super) fn are_others_saving(self: &Arc<Self>) -> bool {
        self.waiting.call_once(|| {
            let barrier = self.clone();
            let thread = thread::Builder::new().name("save-barrier".into());
            // Without the thread, the wait ends with the grace period.
            let _ = thread.spawn(move || barrier.wait_for_others());
        });
        !self.others_have_saved.load(Ordering::Relaxed)
    }

    /// Sends heartbeats to another node for as long as that node has to wait.
    pub(super) fn serve(self: &Arc<Self>, mut sender: PacketSender) -> io::Result<()> {
        let stop_due = self.env.clock.now().after(STOP_DELAY_MAX);
        loop {
            let must_wait = if self.is_stopping.load(Ordering::Relaxed) {
                !self.has_saved.load(Ordering::Relaxed)
                    || (self.access.own_rank == 0 && self.are_others_saving())
            } else {
                self.env.clock.now() < stop_due
            };
            if !must_wait {
                return sender.send(&Packet::Exit(CommandExit { code: 0 }));
            }
            sender.send(&Packet::Heartbeat(Heartbeat {}))?;
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn wait_for_others(&self) {
        let is_first = self.access.own_rank == 0;
        let hosts = (0..).zip(host_list::expand(&self.access.hosts));
        for (rank, address) in hosts.filter(|(rank, _)| (*rank == 0) != is_first) {
            for _ in 0..CONNECT_TRIES {
                if self.wait_for(&address, rank).is_ok() {
                    break;
                }
            }
        }
        self.others_have_saved.store(true, Ordering::Relaxed);
    }

    fn wait_for(&self, address: &str, rank: u32) -> io::Result<()> {
        let mut channel = Channel::connect(&self.env, &self.access, address, rank)?;
        channel.sender.send(&Packet::AwaitSave(Heartbeat {}))?;
        while let Packet::Heartbeat(_) = channel.receiver.receive()? {}
        Ok(())
    }
}
