//! The outcome of an attempt that has exceeded a limit, also one that a cluster has set.

use std::fs;

use specs::wire::agent::{Cause, Outcome};

const SIGKILL: u32 = 9;

/// The outcome of an attempt that was killed for exceeding a limit.
pub fn exceeded(cause: Cause, detail: String) -> Outcome {
    Outcome { detail, ..Outcome::exited(128 + SIGKILL.cast_signed(), SIGKILL) }.by(cause)
}

/// On a temporary node: attributes a failure to the allocation's memory, if the kernel has killed
/// one of its processes. The cluster says so only after the agent's exit, or never.
pub fn name_memory_kill(outcome: Outcome, is_pod: bool) -> Outcome {
    if !matches!(outcome.cause(), Some(Cause::Exit | Cause::Setup | Cause::Node))
        || !has_memory_kill(is_pod)
    {
        return outcome;
    }
    let what = if is_pod {
        "its pod ran out of memory (OOMKilled)"
    } else {
        "its Slurm job ran out of memory (OUT_OF_MEMORY)"
    };
    let detail = format!("{what}; raise `spec.resources.memory`");
    if outcome.cause() == Some(Cause::Setup) {
        // A gang would start without a worker that ends with another cause.
        return Outcome { detail: format!("{}: {detail}", outcome.detail), ..outcome };
    }
    let killed = exceeded(Cause::MemoryLimit, detail);
    Outcome { saved_at: outcome.saved_at, lacks_output: outcome.lacks_output, ..killed }
}

fn has_memory_kill(is_pod: bool) -> bool {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_v1 = cgroups.lines().find_map(|line| Some(line.split_once(":memory:")?.1));
    let own = of_v1.or_else(|| cgroups.lines().find_map(|line| line.strip_prefix("0::")));
    // Without a cgroup of its step, a job shares that of `slurmd` with other jobs.
    let Some(own) = own.filter(|own| is_pod || own.contains("/step_")) else { return false };
    // A container may have its own cgroup at the root of the mount.
    let paths = [own].into_iter().chain(is_pod.then_some(""));
    let mut files = paths.map(|path| match of_v1 {
        Some(_) => format!("/sys/fs/cgroup/memory{path}/memory.oom_control"),
        None => format!("/sys/fs/cgroup{path}/memory.events"),
    });
    let events = files.find_map(|file| fs::read_to_string(file).ok()).unwrap_or_default();
    events.lines().filter_map(|line| line.strip_prefix("oom_kill ")).any(|count| count != "0")
}
