//! A requested reboot happens once, on an empty machine, and within the limit of its request. The
//! site records it as completed only if the machine has booted since. Source:
//! `specs/decisions/node-health.md`.

use std::collections::BTreeMap;

use federation_core::{Command, State};
use specs::id::Revision;
use specs::wire::node::RebootPhase;

use crate::world::{NodeRef, World};

const ONCE: &str = "a node is rebooted once for each request";

impl World {
    /// After each entry of a site's log.
    pub(crate) fn check_reboots(
        &mut self,
        site: usize,
        command: &Command,
        before: &State,
        after: &State,
    ) {
        if !self.has_reboots() {
            return;
        }
        for node in 0..self.sites[site].nodes.len() {
            let at = NodeRef { site, node };
            let id = self.node(at).id.clone();
            let is_queued = after.reboots.get(&id).is_some_and(|it| it.request == after.revision);
            if is_queued && let Command::RequestReboots(it) = command {
                self.reboots.requested_in.insert(at, self.reboots.boot(at));
                if !self.reboots.queued.insert((at, it.request.seen)) {
                    self.violate(ONCE, format!("a repeated request queued {id} again"));
                }
            }
            if !after.nodes.contains(&id) {
                self.reboots.queued.retain(|(node, _)| *node != at);
            }
            let has_ended = before.reboots.contains(&id) && !after.reboots.contains(&id);
            let is_same_boot = self.reboots.requested_in.get(&at) == Some(&self.reboots.boot(at));
            if has_ended && is_same_boot && matches!(command, Command::EndReboot(_)) {
                self.violate("a completed reboot has happened", format!("{id} did not reboot"));
            }
        }
        self.check_parallel(after);
    }

    fn check_parallel(&mut self, state: &State) {
        let mut started: BTreeMap<Revision, u32> = BTreeMap::new();
        for reboot in state.reboots.values().filter(|it| it.phase != RebootPhase::Queued) {
            let count = started.entry(reboot.request).or_default();
            *count += 1;
            if reboot.parallel > 0 && *count > reboot.parallel {
                let detail = format!("{count} nodes, and the limit is {}", reboot.parallel);
                self.violate("reboots keep to their limit", detail);
            }
        }
    }

    pub(crate) fn check_reboot_command(&mut self, at: NodeRef, request: Revision) {
        if !self.reboots.executed.insert((at, request)) {
            self.violate(ONCE, format!("{} ran its command again", self.node_name(at)));
        }
    }

    pub(crate) fn check_empty_at_shutdown(&mut self, at: NodeRef) {
        if !self.node(at).processes.is_empty() {
            let detail = format!("{} went down with jobs", self.node_name(at));
            self.violate("a reboot interrupts no job", detail);
        }
    }
}
