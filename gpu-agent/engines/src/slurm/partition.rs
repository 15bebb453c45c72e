//! Reads the settings of the engine's partition.

use std::collections::BTreeMap;

use specs::unit::Millis;
use specs::wire::engine::EngineAdvice;

use super::SlurmOptions;
use super::commands::{CommandError, SlurmClient, SlurmCommand};

/// Slurm assumes this many megabytes for a node without `RealMemory`.
const MEMORY_UNSET: &str = "1";

#[derive(Default)]
pub(super) struct Partition {
    pub machines: Vec<String>,
    pub usual_size: MachineSize,
    /// The nodes that a job may have, such as `2` or `1-infinite`.
    job_size: String,
    /// Slurm does not know the memory of its nodes, and refuses every request for memory.
    pub lacks_memory: bool,
    /// The setting by which Slurm suspends its jobs.
    pub suspension: Option<String>,
    /// The name of its cluster, if that is in a federation, where jobs can move to other clusters.
    pub federated_as: Option<String>,
}

/// Zero is unknown.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MachineSize {
    pub cpus: u32,
    pub memory_mib: u32,
}

impl Partition {
    pub(super) async fn read(client: &SlurmClient, name: &str) -> Result<Self, CommandError> {
        let rows = nodes(client, name).await?;
        let machines = rows.iter().filter_map(|row| row.first().cloned()).collect();
        let Some([_, _, preemption, sharing, job_size, ..]) = rows.first().map(Vec::as_slice)
        else {
            return Ok(Self { machines, ..Self::default() });
        };
        let federation = client.run("scontrol", ["show", "federation"]).await.unwrap_or_default();
        let own = federation.lines().find_map(|line| line.strip_prefix("Self:")?.split(':').next());
        Ok(Self {
            machines,
            usual_size: usual_size(&rows),
            job_size: job_size.clone(),
            lacks_memory: rows.iter().all(|row| row.get(1).is_some_and(|it| it == MEMORY_UNSET)),
            suspension: suspension(client, preemption, sharing).await,
            federated_as: own.map(|name| name.trim().to_owned()),
        })
    }

    /// A bound that is not known allows any number.
    pub(super) fn allows_nodes(&self, nodes: u32) -> bool {
        let least = self.job_size.split('-').next().and_then(|it| it.parse().ok()).unwrap_or(0);
        let most = self.job_size.rsplit('-').next().and_then(|it| it.parse().ok());
        let has_machines = self.machines.is_empty() || nodes as usize <= self.machines.len();
        has_machines && (least..=most.unwrap_or(u32::MAX)).contains(&nodes)
    }

    /// Slurm also stops the processes that enforce a job's lease, so nothing on the machine can end
    /// the job before it resumes.
    pub(super) fn suspension_advice(&self, options: &SlurmOptions) -> Option<EngineAdvice> {
        let setting = self.suspension.as_ref().filter(|_| !options.allows_suspension)?;
        Some(EngineAdvice {
            problem: format!(
                "Slurm can suspend the jobs of the partition `{}` ({setting}), and one may resume \
                 beside its next attempt while the engine is down",
                options.partition
            ),
            remedy: "use a partition that does not suspend jobs, or pass --allow-suspension".into(),
        })
    }
}

/// The size that most machines have.
fn usual_size(rows: &[Vec<String>]) -> MachineSize {
    let mut counts: BTreeMap<MachineSize, usize> = BTreeMap::new();
    for row in rows {
        let [_, memory, _, _, _, cpus] = row.as_slice() else { continue };
        let memory_mib = if memory == MEMORY_UNSET { 0 } else { memory.parse().unwrap_or(0) };
        let size = MachineSize { cpus: cpus.parse().unwrap_or(0), memory_mib };
        *counts.entry(size).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(size, _)| size).unwrap_or_default()
}

/// For each node: its name, its memory, the partition's `PreemptMode`, `OverSubscribe` and job size,
/// and its CPUs.
async fn nodes(client: &SlurmClient, name: &str) -> Result<Vec<Vec<String>>, CommandError> {
    let partition = format!("--partition={name}");
    let text = client
        .run("sinfo", ["--noheader", "--Node", "--format=%N %m %M %h %s %c", &partition])
        .await?;
    Ok(text.lines().map(|line| line.split_whitespace().map(str::to_owned).collect()).collect())
}

pub(super) async fn kill_wait(client: &SlurmClient) -> Option<Millis> {
    let config = client.run("scontrol", ["show", "config"]).await.ok()?;
    let seconds = setting(&config, "KillWait")?.split_whitespace().next()?.parse().ok()?;
    Some(Millis(1_000).times(seconds))
}

async fn suspension(client: &SlurmClient, preemption: &str, sharing: &str) -> Option<String> {
    if preemption.contains("SUSPEND") {
        return Some(format!("PreemptMode={preemption}"));
    }
    let config = client.run("scontrol", ["show", "config"]).await.ok()?;
    if !setting(&config, "PreemptMode")?.contains("GANG") {
        return None;
    }
    if sharing.starts_with("FORCE") && sharing != "FORCE:1" {
        return Some(format!("PreemptMode=GANG with OverSubscribe={sharing}"));
    }
    if !setting(&config, "PreemptType")?.contains("qos") {
        return None;
    }
    let query = ["--noheader", "--parsable2", "show", "qos", "format=PreemptMode"];
    let modes = SlurmCommand::new("sacctmgr", query).run(&client.env).await.ok()?;
    modes.contains("suspend").then(|| "a QOS has PreemptMode=suspend".to_owned())
}

fn setting<'a>(config: &'a str, name: &str) -> Option<&'a str> {
    config.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix('='))
}
