//! What the site has taken down of this node. It does so once for each life of the agent, and a life lasts while jobs run, however often
//! the agent is started: with other GPUs, other attributes or as another release. So such an agent begins a new life when nothing runs.

use std::fs;
use std::path::{Path, PathBuf};

use specs::codec::Message;
use specs::gpu::GpuInfo;
use specs::unit::Instant;
use specs::wire::agent::{Cause, Inventory, NodeTrouble};

use crate::data_dir::atomic_file;

const FILE: &str = "registered";

fn path(home: &Path) -> PathBuf {
    home.join(FILE)
}

/// A life begins, and its site is told this.
fn keep(home: &Path, inventory: &Inventory) {
    if let Err(error) = atomic_file::fill(&path(home), &inventory.encode()) {
        tracing::warn!(%error, "what the site was told of this node is not kept");
        // What an earlier life told it is wrong now.
        let _ = fs::remove_file(path(home));
    }
}

/// A device stays the same when a later release gives it another class. Declared GPUs have no UUID.
fn is_same_gpu(now: &GpuInfo, before: &GpuInfo) -> bool {
    let is_same_device = !now.uuid.is_empty() && now.uuid == before.uuid;
    now.index == before.index && (is_same_device || now.class == before.class)
}

/// The differences between what the site was told and what is here.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outdated {
    pub(crate) is_so: bool,
    /// Why nothing new can start: the site counts on GPUs that are not here.
    lacks: Option<String>,
    /// Answers that found the node idle while that is so.
    pub(crate) idle_answers: u32,
    /// No new life begins before that.
    pub(crate) renews_at: Instant,
}

impl Outdated {
    /// For a life that begins, or that goes on in another process.
    pub(crate) fn of_life(is_new: bool, home: &Path, inventory: &Inventory) -> Self {
        if is_new {
            keep(home, inventory);
            return Self::default();
        }
        Self::find(home, inventory)
    }

    fn find(home: &Path, inventory: &Inventory) -> Self {
        let bytes = fs::read(path(home)).unwrap_or_default();
        // Earlier releases kept nothing.
        let Ok(told) = Inventory::decode(&bytes) else { return Self::default() };
        let gone: Vec<String> = told
            .gpus
            .iter()
            .filter(|gpu| !inventory.gpus.iter().any(|it| is_same_gpu(it, gpu)))
            .map(|gpu| format!("{} ({})", gpu.index, gpu.class))
            .collect();
        let lacks = format!(
            "it has no GPU {} any more; its GPUs are counted anew when its jobs have ended",
            gone.join(", ")
        );
        let lacks = (!gone.is_empty()).then_some(lacks);
        Self { is_so: told != *inventory, lacks, ..Self::default() }
    }

    /// Why nothing is to be placed here. An idle node is left alone until its site has been told: a new life gives up whatever the last
    /// one was given.
    pub(crate) fn trouble(&self, is_idle: bool) -> Option<NodeTrouble> {
        let anew = || (self.is_so && is_idle).then(|| "what it has is counted anew".into());
        let why = self.lacks.clone().or_else(anew)?;
        Some(NodeTrouble {
            cause_number: Cause::Node.number(),
            why,
            restarts: false,
            leaves: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::OrDefault;
    use specs::gpu::InventorySource;
    use specs::id::GpuIndex;

    use super::*;

    fn inventory(classes: &[&str]) -> Inventory {
        let gpus = (0..).zip(classes).map(|(index, class)| GpuInfo {
            index: GpuIndex(index),
            class: class.parse().unwrap(),
            uuid: String::new(),
            memory_mib: 0,
        });
        Inventory {
            source: InventorySource::Declared,
            gpus: gpus.collect(),
            address: "n1".into(),
            version: "1".into(),
            facts: OrDefault::default(),
        }
    }

    #[test]
    fn a_device_with_a_corrected_class_still_takes_jobs() {
        let home = tempfile::tempdir().unwrap();
        let mut before = inventory(&["l4"]);
        before.gpus[0].uuid = "GPU-1".into();
        keep(home.path(), &before);
        let mut after = before.clone();
        after.gpus[0].class = "l40".parse().unwrap();
        let outdated = Outdated::find(home.path(), &after);
        assert!(outdated.is_so && outdated.trouble(false).is_none());
    }

    #[test]
    fn a_gpu_that_is_gone_keeps_jobs_away_and_one_that_came_does_not() {
        let home = tempfile::tempdir().unwrap();
        let before = inventory(&["b200", "b200"]);
        assert_eq!(Outdated::find(home.path(), &before), Outdated::default(), "nothing is known");
        keep(home.path(), &before);
        assert_eq!(Outdated::find(home.path(), &before), Outdated::default());
        let more = Outdated::find(home.path(), &inventory(&["b200", "b200", "b200"]));
        assert!(more.is_so && more.trouble(false).is_none() && more.trouble(true).is_some());
        let other = Outdated::find(home.path(), &inventory(&["b200", "h100"]));
        let why = other.trouble(false).unwrap().why;
        assert!(other.is_so && why.starts_with("it has no GPU 1 (b200) any more"), "{why}");
    }
}
