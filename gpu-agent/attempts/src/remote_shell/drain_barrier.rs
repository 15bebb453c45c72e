//! Holds back the SIGTERM of a gang's other nodes while the first node drains, because its server
//! needs them for the open requests. A first node that cannot be reached counts as drained.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_core::Drain;
use parking_lot::Mutex;
use specs::job::host_list;

use super::channel::{Channel, CommandExit, GangAccess, Heartbeat, Packet, PacketSender};
use super::save_barrier::STOP_DELAY_MAX;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct DrainBarrier {
    own: Mutex<Drain>,
    first_has_drained: Arc<AtomicBool>,
    waiting: Once,
}

impl DrainBarrier {
    pub(super) fn new() -> Self {
        Self {
            own: Mutex::new(Drain::new(true)),
            first_has_drained: Arc::default(),
            waiting: Once::new(),
        }
    }

    pub(super) fn report(&self, drain: Drain) {
        *self.own.lock() = drain;
    }

    /// Never blocks. The first call starts a thread that waits for the first node.
    pub(super) fn is_first_draining(&self, env: &Env, access: &GangAccess) -> bool {
        if access.own_rank == 0 {
            return false;
        }
        self.waiting.call_once(|| {
            let env = env.clone();
            let access = access.clone();
            let has_drained = self.first_has_drained.clone();
            // Without the thread, the wait ends with half the grace period.
            let _ = thread::Builder::new().name("drain-barrier".into()).spawn(move || {
                let _ = wait_for_first(&env, &access);
                has_drained.store(true, Ordering::Relaxed);
            });
        });
        !self.first_has_drained.load(Ordering::Relaxed)
    }

    /// Sends heartbeats to another node for as long as that node has to wait.
    pub(super) fn serve(&self, env: &Env, mut sender: PacketSender) -> io::Result<()> {
        let stop_due = env.clock.now().after(STOP_DELAY_MAX);
        loop {
            let drain = *self.own.lock();
            let awaits_stop = drain.is_serving() && env.clock.now() < stop_due;
            if !awaits_stop && !drain.is_waiting() {
                return sender.send(&Packet::Exit(CommandExit { code: 0 }));
            }
            sender.send(&Packet::Heartbeat(Heartbeat {}))?;
            thread::sleep(POLL_INTERVAL);
        }
    }
}

fn wait_for_first(env: &Env, access: &GangAccess) -> io::Result<()> {
    let hosts = host_list::expand(&access.hosts);
    let address = hosts.first().ok_or(io::ErrorKind::NotFound)?;
    let mut channel = Channel::connect(env, access, address, 0)?;
    channel.sender.send(&Packet::AwaitDrain(Heartbeat {}))?;
    while let Packet::Heartbeat(_) = channel.receiver.receive()? {}
    Ok(())
}
