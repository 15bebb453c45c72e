//! Starts the temporary agent of a task of `srun`.

use std::env;
use std::path::PathBuf;

use fabric_quic::env::Env;
use gpu_agent_engines::allocation::{Allocation, NodeOptions, TemporaryOptions, variable};
use gpu_agent_engines::slurm::start_problem;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;

use crate::engines::temporary;

/// `time_left` is as `squeue` prints it.
///
/// # Errors
/// This is not a task of `srun`, or the agent cannot start.
pub async fn run_node(
    env: Env,
    options: NodeOptions,
    time_left: &str,
    terminated: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let visible = env::var("CUDA_VISIBLE_DEVICES").unwrap_or_default();
    // An exclusive allocation has more GPUs than were requested.
    let devices = visible.split(',').filter(|it| !it.is_empty()).take(options.gpus);
    let parent = ["SLURM_TMPDIR", "TMPDIR"].into_iter().filter_map(env::var_os).map(PathBuf::from);
    let options = TemporaryOptions {
        node: options.node("SLURM_NODEID")?,
        token: options.token,
        address: None,
        allocation_id: variable("SLURM_JOB_ID").ok(),
        machine: variable("SLURMD_NODENAME")?,
        parent: parent.into_iter().find(|path| path.is_dir()).unwrap_or_else(|| "/tmp".into()),
        input_cache: options.input_cache,
        allocation: Allocation {
            devices: devices.map(str::to_owned).collect(),
            class: options.class,
            burn_in: options.burn_in,
            shared_stem: options.shared_stem,
            kill_wait: options.kill_wait,
            expires_at: parse_time(time_left).map(|left| env.clock.now().after(left)),
            is_pod: false,
            entry_points: options.entry_points,
        },
    };
    let Err(fault) = temporary::run(env.clone(), options, terminated).await else { return Ok(()) };
    start_problem::report(&env, &fault.message).await;
    // The engine reads exit code 2 as `srun`'s report of a missing program.
    let is_ambiguous = fault.code == FaultCode::InvalidArgument;
    Err(Fault { code: if is_ambiguous { FaultCode::Internal } else { fault.code }, ..fault })
}

/// Reads `[[DAYS-]HOURS:]MINUTES:SECONDS`. None for a word such as `UNLIMITED`.
fn parse_time(text: &str) -> Option<Millis> {
    let mut seconds: u64 = 0;
    for (part, unit) in text.trim().rsplit([':', '-']).zip([1, 60, 3_600, 86_400]) {
        seconds += u64::from(part.parse::<u32>().ok()?) * unit;
    }
    Some(Millis(seconds * 1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_squeue_are_read() {
        let seconds = ["0:59", "1:02:03", "2-00:00:01", "UNLIMITED", ""].map(parse_time);
        let expected = [Some(59), Some(3_723), Some(172_801), None, None];
        assert_eq!(seconds, expected.map(|it| it.map(|seconds| Millis(seconds * 1_000))));
    }
}
