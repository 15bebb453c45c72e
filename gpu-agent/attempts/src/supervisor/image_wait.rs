//! The phase before the tasks of an attempt with an image start: the pull, and for a gang the wait
//! for its other nodes. The time limit does not count yet.

use rustix::event::{PollFd, PollFlags};
use rustix::process::{WaitOptions, wait};
use specs::job::image::ImageSource;
use specs::unit::Millis;
use specs::wire::agent::Cause;
use specs::wire::image::{ImageStatus, ResolvedImage};

use super::attempt_state::AttemptState;
use super::{Supervisor, TICK, TICK_REST, pause};
use crate::files::Attempts;
use crate::image::pull::ImagePull;
use crate::image::store::HeldImage;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::Notice;

/// How long a cancelled pull may take to kill Podman.
const CANCEL_SPAN: Millis = Millis(1_000);
/// The interval between two notices of a pull's progress.
const PROGRESS_INTERVAL: Millis = Millis(1_000);

impl Supervisor {
    /// Returns the image when the tasks may start. Returns none if the attempt ends first.
    pub(super) fn wait_for_image(
        &mut self,
        attempts: &Attempts,
        attempt: &mut AttemptState,
    ) -> Result<Option<HeldImage>, Refusal> {
        let spec = self.assignment.launch.spec.clone();
        let Some(container) = &spec.container else { return Ok(None) };
        let source: ImageSource =
            container.image.parse().map_err(|why: String| Refusal::new(Cause::Image, why))?;
        let Some(mut held) = self.pull(attempts, attempt, source.clone())? else { return Ok(None) };
        if spec.nodes == 1 {
            return Ok(Some(held));
        }
        while self.follow_orders(attempt) {
            match self.assignment.orders.image.clone() {
                Some(order) if order.image.id != held.image.id => {
                    let Some(chosen) =
                        self.pull_chosen(attempts, attempt, &source, &order.image)?
                    else {
                        break;
                    };
                    held = chosen;
                }
                Some(order) if order.may_start => return Ok(Some(held)),
                Some(_) | None => {
                    let agent = self.agent_handle();
                    let mut events =
                        Vec::from_iter(agent.map(|it| PollFd::from_borrowed_fd(it, PollFlags::IN)));
                    pause(&mut events, TICK);
                }
            }
        }
        Ok(None)
    }

    /// Pulls the image that another node has resolved first, after the tag has moved.
    fn pull_chosen(
        &mut self,
        attempts: &Attempts,
        attempt: &mut AttemptState,
        source: &ImageSource,
        chosen: &ResolvedImage,
    ) -> Result<Option<HeldImage>, Refusal> {
        let node = self.assignment.node.clone();
        let differs = format!("the image on {node} differs from that on other nodes of the job");
        let ImageSource::Registry(reference) = source else {
            return Err(Refusal::new(Cause::Container, differs));
        };
        let pinned = ImageSource::Registry(reference.with_digest(&chosen.digest));
        match self.pull(attempts, attempt, pinned) {
            Ok(Some(held)) if held.image.id != chosen.id => {
                Err(Refusal::new(Cause::Container, differs))
            }
            // The registry has deleted the old image. The next attempt resolves the tag again.
            Err(refusal) if refusal.cause() == Some(Cause::Image) => {
                Err(Refusal::new(Cause::Registry, differs))
            }
            other => other,
        }
    }

    fn pull(
        &mut self,
        attempts: &Attempts,
        attempt: &mut AttemptState,
        source: ImageSource,
    ) -> Result<Option<HeldImage>, Refusal> {
        let pull = ImagePull::start(&self.env, attempts, &self.assignment, source)?;
        let mut reported_at = self.env.clock.now();
        let result = loop {
            if let Some(result) = pull.poll(TICK_REST) {
                break result.map(Some);
            }
            if !self.follow_orders(attempt) {
                pull.cancel();
                pull.poll(CANCEL_SPAN);
                break Ok(None);
            }
            let now = self.env.clock.now();
            if now.since(reported_at) >= PROGRESS_INTERVAL && self.connection.is_writable() {
                reported_at = now;
                self.report_image(pull.downloaded_bytes(), None);
            }
        };
        // The children of a Podman that was killed are reparented to this process.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if let Ok(Some(held)) = &result {
            self.report_image(pull.downloaded_bytes(), Some(held));
        }
        result
    }

    /// Returns false if the attempt has to end.
    fn follow_orders(&mut self, attempt: &mut AttemptState) -> bool {
        self.receive(attempt);
        attempt.handle_timeout(self.env.clock.now());
        !attempt.is_ending()
    }

    fn report_image(&mut self, downloaded_bytes: u64, held: Option<&HeldImage>) {
        let container = self.assignment.launch.spec.container.as_ref();
        let wants_root = container.is_some_and(|container| !container.keeps_user);
        let maps_ids = self.assignment.container.as_ref().is_some_and(|plan| plan.maps_ids);
        let image = held.map(|held| ResolvedImage {
            id: held.image.id.clone(),
            digest: held.image.digest.clone(),
            lacks_root: wants_root && !maps_ids,
        });
        let status = ImageStatus { lease: self.assignment.lease, downloaded_bytes, image };
        self.connection.send(&Notice::Image(status.clone()));
        self.image_status = Some(status);
    }
}
