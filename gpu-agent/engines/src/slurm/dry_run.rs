//! Tries the engine's options with `sbatch --test-only`.

use specs::wire::engine::{EngineAdvice, RequestOrder};

use super::SlurmOptions;
use super::commands::SlurmClient;
use super::obstacles::contains_any;

/// Parts of the refusals of a dry run that do not depend on its user.
const INVALID_OPTIONS: &[&str] = &[
    "Invalid --",
    "Invalid feature specification",
    "Invalid generic resource",
    "Invalid license",
    "Invalid partition name",
    "Requested reservation is invalid",
    "Unable to open file",
    "invalid option",
    "is ambiguous",
    "unrecognized option",
];

/// A dry run that Slurm did not accept.
pub(super) struct FailedDryRun {
    /// False if a job may succeed with its own user, account or size.
    pub is_conclusive: bool,
    pub advice: EngineAdvice,
}

impl FailedDryRun {
    /// True if the request was refused for the same cause. That may be the operator's mistake,
    /// which must not end the jobs in the queue.
    pub(super) fn explains(&self, order: &RequestOrder, refusal: &str) -> bool {
        refusal.ends_with(self.cause()) && !self.is_overridden_by(order)
    }

    /// True if Slurm's acceptance of this request shows that the engine's options work.
    pub(super) fn is_disproved_by(&self, options: &SlurmOptions, order: &RequestOrder) -> bool {
        let has_gpus = options.declared.is_none() || order.shape.gpus_per_node.0 > 0;
        has_gpus && (options.sbatch_options.is_empty() || !self.is_overridden_by(order))
    }

    /// Slurm's message, without the prefix that differs between a dry run and a submission.
    fn cause(&self) -> &str {
        self.advice.problem.rsplit(": ").next().unwrap_or_default()
    }

    fn is_overridden_by(&self, order: &RequestOrder) -> bool {
        let Some(job) = &order.options else { return false };
        let named = [("account", &job.account), ("qos", &job.qos), ("feature", &job.constraint)];
        let cause = self.cause().to_lowercase();
        named.iter().any(|(word, value)| !value.is_empty() && cause.contains(word))
    }
}

/// Asks whether Slurm would accept a job of the engine's user for all GPUs of one node.
pub(super) async fn run(client: &SlurmClient, options: &SlurmOptions) -> Option<FailedDryRun> {
    let mut command = client.command("sbatch", ["--test-only", "--time=1"]);
    let gpus = options.declared.as_ref().map_or(0, |declared| declared.count.into());
    command.arguments.extend(options.sbatch_options.iter().cloned());
    command.arguments.push(format!("--partition={}", options.partition));
    command.arguments.extend(options.gres_option(gpus));
    command.input = "#!/bin/sh\n".into();
    let why = command.run(&client.env).await.err()?.to_string();
    let advice = EngineAdvice {
        problem: format!("in a dry run as the engine's user, {why}"),
        remedy: "check --partition, --declare, --gpu-type and --sbatch-option".into(),
    };
    Some(FailedDryRun { is_conclusive: contains_any(&why, INVALID_OPTIONS), advice })
}
