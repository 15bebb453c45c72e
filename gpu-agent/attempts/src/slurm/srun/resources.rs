//! Asks the first node for the resources of a step, and holds them.

use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use federation_slurm::step::{StepDemand, StepGrant, StepJob, StepQueue, StepRequest};
use specs::unit::{Instant, Millis};

use super::console::{report, spawn};
use crate::remote_shell::channel::{Channel, CommandExit, GangAccess, Packet, PacketSender};
use crate::remote_shell::client::{self, Target};

/// A step that has waited for so long says so.
const NOTICE_DELAY: Millis = Millis(5_000);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long `srun` waits for its resources to become free, so that the next step finds them.
const RELEASE_SPAN: Duration = Duration::from_secs(10);

/// Dropping this ends the step.
pub(super) struct StepResources {
    pub grant: StepGrant,
    sender: PacketSender,
    released: Receiver<()>,
}

struct ResourceWait<'a> {
    request: &'a StepRequest,
    began: Instant,
    is_announced: bool,
}

impl StepResources {
    /// Returns none when the time of `--immediate` has passed.
    pub(super) fn acquire(
        env: &Env,
        access: &GangAccess,
        job: &StepJob,
        request: &StepRequest,
        demand: &StepDemand,
    ) -> Result<Option<Self>, String> {
        let host = job.hosts.first().ok_or("the job has no nodes")?;
        let mut wait =
            ResourceWait { request, began: env.clock.now(), is_announced: request.has("quiet") };
        let mut channel = send_demand(env, access, host, demand)?;
        let mut has_answered = false;
        loop {
            match channel.receiver.receive() {
                Ok(Packet::StepGranted(grant)) => return Self::hold(grant, channel).map(Some),
                Ok(Packet::Refused(why)) => {
                    return Err(String::from_utf8_lossy(&why.bytes.0).into());
                }
                Ok(Packet::Exit(_)) => return Err("the job is being stopped".into()),
                Ok(_) if wait.is_over(env.clock.now()) => return Ok(None),
                Ok(Packet::QueueFull(_)) => {
                    thread::sleep(RETRY_PAUSE);
                    channel = send_demand(env, access, host, demand)?;
                }
                Ok(_) => {}
                // An older supervisor closes the connection, and counts no steps.
                Err(error)
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && access.own_rank > 0
                        && !has_answered =>
                {
                    let mut queue = StepQueue::new(job);
                    let id = queue.add(demand.clone())?;
                    return queue
                        .poll_grant(id)
                        .map(|grant| Self::hold(grant, channel))
                        .transpose();
                }
                Err(error) => return Err(client::lost(host, &error)),
            }
            has_answered = true;
        }
    }

    fn hold(grant: StepGrant, channel: Channel) -> Result<Self, String> {
        let Channel { sender, mut receiver } = channel;
        let (release, released) = mpsc::channel();
        spawn(move || {
            loop {
                match receiver.receive() {
                    Ok(Packet::Heartbeat(_)) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Ok(_) | Err(_) => return release.send(()),
                }
            }
        })?;
        Ok(Self { grant, sender, released })
    }
}

impl Drop for StepResources {
    fn drop(&mut self) {
        if self.sender.send(&Packet::Exit(CommandExit { code: 0 })).is_ok() {
            // The first node also ends the step without this process.
            let _ = self.released.recv_timeout(RELEASE_SPAN);
        }
    }
}

impl ResourceWait<'_> {
    fn is_over(&mut self, now: Instant) -> bool {
        let waited = now.since(self.began);
        if waited >= NOTICE_DELAY && !std::mem::replace(&mut self.is_announced, true) {
            report("the step waits for CPUs or GPUs that other steps hold; --overlap shares them");
        }
        self.request.start_wait.is_some_and(|limit| waited >= limit)
    }
}

fn send_demand(
    env: &Env,
    access: &GangAccess,
    host: &str,
    demand: &StepDemand,
) -> Result<Channel, String> {
    let mut channel = Target::find(access.clone(), host)?.connect(env)?;
    channel
        .sender
        .send(&Packet::StartStep(demand.clone()))
        .map_err(|error| client::lost(host, &error))?;
    Ok(channel)
}
