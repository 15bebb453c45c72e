//! The first node's supervisor gives the steps of a batch script their CPUs and GPUs.
//!
//! A step lasts as long as the connection of its `srun`. Its resources become free only when each
//! of its nodes has reported that none of its processes is left.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use federation_slurm::step::{StepDemand, StepGrant, StepJob, StepQueue};
use parking_lot::{Condvar, Mutex};

use super::step_processes::StepProcesses;
use crate::remote_shell::channel::{
    Channel, Chunk, CommandExit, GangAccess, Heartbeat, Packet, PacketSender, StepNumber,
};
use crate::remote_shell::client::Target;
use crate::task::session_children::SessionChildren;

/// The most steps that wait with a connection and a thread. Further ones poll.
const WAITING_MAX: usize = 128;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT: Packet = Packet::Heartbeat(Heartbeat {});

pub(crate) struct StepScheduler {
    env: Env,
    access: GangAccess,
    job: StepJob,
    children: Arc<SessionChildren>,
    queue: Mutex<StepQueue>,
    released: Condvar,
}

impl StepScheduler {
    pub(crate) fn new(env: &Env, access: &GangAccess, children: &Arc<SessionChildren>) -> Self {
        let job = access.step_job();
        let queue = Mutex::new(StepQueue::new(&job));
        Self {
            env: env.clone(),
            access: access.clone(),
            job,
            children: children.clone(),
            queue,
            released: Condvar::new(),
        }
    }

    pub(crate) fn serve(
        &self,
        mut channel: Channel,
        demand: StepDemand,
        own: &StepProcesses,
    ) -> io::Result<()> {
        let mut queue = self.queue.lock();
        let has_room = queue.waiting() < WAITING_MAX || queue.can_start(&demand);
        let added = has_room.then(|| queue.add(demand));
        drop(queue);
        let id = match added {
            Some(Ok(id)) => id,
            Some(Err(why)) => return channel.sender.send(&Packet::Refused(Chunk::new(why))),
            None => return channel.sender.send(&Packet::QueueFull(Heartbeat {})),
        };
        if let Some(grant) = self.wait_for_grant(id, &mut channel.sender) {
            wait_for_client(&mut channel, &grant);
            self.end_processes(&grant, own);
        }
        self.queue.lock().remove(id);
        self.released.notify_all();
        channel.sender.send(&Packet::Exit(CommandExit { code: 0 }))
    }

    /// Returns none if the client has gone, or the job is being stopped.
    fn wait_for_grant(&self, id: u32, sender: &mut PacketSender) -> Option<StepGrant> {
        while !self.children.is_closed() {
            let mut queue = self.queue.lock();
            if let Some(grant) = queue.poll_grant(id) {
                return Some(grant);
            }
            self.released.wait_for(&mut queue, HEARTBEAT_INTERVAL);
            drop(queue);
            sender.send(&HEARTBEAT).ok()?;
        }
        None
    }

    /// A node that stays unreachable ends the attempt, and with it these retries.
    fn end_processes(&self, grant: &StepGrant, own: &StepProcesses) {
        if self.job.script.resources.is_none() {
            return;
        }
        let mut shares = grant.shares.clone();
        loop {
            shares.retain(|share| {
                !self.children.is_closed() && self.end_on(share.node, grant.id, own).is_none()
            });
            if shares.is_empty() {
                return;
            }
            thread::sleep(HEARTBEAT_INTERVAL);
        }
    }

    fn end_on(&self, node: u32, id: u32, own: &StepProcesses) -> Option<()> {
        // A job on one node listens in its private network, which this thread is not in.
        if node == self.access.own_rank {
            return own.end(id, || !self.children.is_closed()).then_some(());
        }
        let target = Target::find(self.access.clone(), &self.job.hosts[node as usize]).ok()?;
        let mut channel = target.connect(&self.env).ok()?;
        channel.sender.send(&Packet::EndStep(StepNumber { id })).ok()?;
        loop {
            match channel.receiver.receive() {
                Ok(Packet::Heartbeat(_)) if !self.children.is_closed() => {}
                Ok(_) => return Some(()),
                // An older supervisor closes the connection after a packet that it does not know.
                Err(error) => return (error.kind() == io::ErrorKind::UnexpectedEof).then_some(()),
            }
        }
    }
}

/// Returns when the client has ended the step or is gone. The heartbeats detect a client that has
/// exited while the network was cut.
fn wait_for_client(channel: &mut Channel, grant: &StepGrant) {
    let mut packet = Packet::StepGranted(grant.clone());
    while channel.sender.send(&packet).is_ok()
        && channel.receiver.receive().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    {
        packet = HEARTBEAT;
    }
}
