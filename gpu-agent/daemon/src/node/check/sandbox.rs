//! Checks what isolated jobs and containers need, and runs a probe in each.

use gpu_agent_attempts::isolation::container::cdi::GENERATE_HINT;
use gpu_agent_attempts::isolation::container::host::{SeccompStatus, probe_user_namespace};
use gpu_agent_attempts::lifecycle::probe::{Probe, ProbeEnd, ProbeFailure, ProbePlanner, ProbeUse};
use gpu_agent_core::ProbeTarget;
use specs::id::GpuIndex;
use specs::isolation::{NodeIsolation, RunAs};
use specs::wire::agent::Cause;
use specs::wire::image::ContainerSupport;
use specs::wire::node::NodeCheck;

use super::finding::CheckResult;

const CHECKS: [NodeCheck; 4] =
    [NodeCheck::Cgroups, NodeCheck::Sandbox, NodeCheck::UserNamespaces, NodeCheck::Containers];
const NOT_ISOLATED: &str = "jobs are not isolated";
const NO_PROBE: &str = "CUDA does not start";
/// Podman brings a runtime if there is none. The package `runc` would remove Docker.
const INSTALL_ADVICE: &str = "for jobs with an image, run `apt-get install podman`";

/// What the agent has detected, and the probes to run.
pub(crate) struct SandboxChecks {
    isolation: NodeIsolation,
    support: ContainerSupport,
    lacks_program: bool,
    seccomp: SeccompStatus,
    allows_user_namespaces: bool,
    has_gpus: bool,
    probes: Option<Probes>,
}

struct Probes {
    plain: Probe,
    container: Probe,
}

impl SandboxChecks {
    /// The probes get the last GPU in service. Its number in the sandbox differs from that on the
    /// node.
    pub(crate) fn plan(
        mut planner: ProbePlanner<'_>,
        runs_probes: bool,
        out_of_service: &[GpuIndex],
    ) -> Self {
        let mut indexes = planner.gpus.iter().map(|gpu| gpu.index);
        let gpus: Vec<GpuIndex> =
            indexes.rfind(|gpu| !out_of_service.contains(gpu)).into_iter().collect();
        let has_gpus = !gpus.is_empty();
        let target = ProbeTarget { gpus, is_isolated: true, has_image: false };
        let probes = runs_probes.then(|| Probes {
            plain: planner.plan(ProbeUse::Check, &target),
            container: planner.plan(ProbeUse::Check, &ProbeTarget { has_image: true, ..target }),
        });
        Self {
            isolation: planner.isolator.report().clone(),
            support: planner.containers.support(),
            lacks_program: planner.containers.lacks_program(),
            seccomp: planner.containers.seccomp(),
            allows_user_namespaces: planner.containers.allows_user_namespaces(),
            has_gpus,
            probes,
        }
    }

    fn cgroups(&self) -> CheckResult {
        let NodeIsolation { obstacle, limits_obstacle, cgroups, limits, run_as, .. } =
            &self.isolation;
        if run_as.parse() == Ok(RunAs::Agent) {
            return CheckResult::skipped(NodeCheck::Cgroups, "`run_as` is `agent`");
        }
        if !obstacle.is_empty() {
            let advice = "run the agent as root; in a container, add CAP_SYS_ADMIN";
            return CheckResult::warn(
                NodeCheck::Cgroups,
                format!("{NOT_ISOLATED}: {obstacle}"),
                advice,
            );
        }
        if !limits_obstacle.is_empty() {
            let advice = "mount /sys/fs/cgroup writable, and enable the controllers cpu, memory and \
                          pids: remove `cgroup_disable` from the kernel's command line, and let \
                          systemd delegate them";
            let detail = format!("jobs have no limits: {limits_obstacle}");
            return CheckResult::warn(NodeCheck::Cgroups, detail, advice);
        }
        CheckResult::ok(NodeCheck::Cgroups, format!("{cgroups}; limits: {}", limits.join(", ")))
    }

    fn user_namespaces(&self) -> CheckResult {
        let check = NodeCheck::UserNamespaces;
        let root_obstacle = &self.support.root_obstacle;
        if !self.isolation.obstacle.is_empty() {
            return CheckResult::skipped(check, NOT_ISOLATED);
        }
        if !self.allows_user_namespaces && !root_obstacle.is_empty() {
            return CheckResult::skipped(check, root_obstacle);
        }
        if let Err(error) = probe_user_namespace() {
            let detail = format!("jobs cannot be root in a container: no user namespace: {error}");
            return CheckResult::warn(check, detail, "run `sysctl user.max_user_namespaces=65536`");
        }
        if !root_obstacle.is_empty() {
            let advice = "use Linux 5.19 or later, and ext4 or XFS for the agent's directory";
            let detail = format!("jobs cannot be root in a container: {root_obstacle}");
            return CheckResult::warn(check, detail, advice);
        }
        CheckResult::ok(check, "jobs can be root in a container")
    }

    async fn sandbox(&self, probe: Option<Probe>) -> CheckResult {
        let Some(probe) = probe else { return CheckResult::skipped(NodeCheck::Sandbox, NO_PROBE) };
        match probe.run().await {
            Ok(ProbeEnd::Skipped(why)) => CheckResult::skipped(NodeCheck::Sandbox, &why),
            Ok(ProbeEnd::Passed) => {
                CheckResult::ok(NodeCheck::Sandbox, format!("a job has run{}", self.with_gpu()))
            }
            Err(ProbeFailure { cause: Some(Cause::User), why }) => {
                CheckResult::bad(NodeCheck::Sandbox, why, "create the user, or correct `run_as`")
            }
            Err(ProbeFailure { why, .. }) => CheckResult::bad(
                NodeCheck::Sandbox,
                why,
                "let all users read the driver's libraries, and check that /dev/nvidiactl and \
                 /dev/nvidia-uvm exist. The agent has to be allowed to mount and to create cgroups",
            ),
        }
    }

    async fn containers(&self, probe: Option<Probe>) -> CheckResult {
        let check = NodeCheck::Containers;
        let ContainerSupport { obstacle, gpu_obstacle, .. } = &self.support;
        if !self.isolation.obstacle.is_empty() {
            return CheckResult::skipped(check, NOT_ISOLATED);
        }
        if !obstacle.is_empty() {
            let advice = if self.lacks_program {
                INSTALL_ADVICE
            } else if self.seccomp == SeccompStatus::Unusable {
                "correct the profile, or set another `seccomp_profile`"
            } else {
                "give the agent CAP_SYS_PTRACE, and a directory on a local ext4 or XFS file system"
            };
            return CheckResult::warn(
                check,
                format!("the node runs no images: {obstacle}"),
                advice,
            );
        }
        if !gpu_obstacle.is_empty() {
            let detail = gpu_obstacle.trim_end_matches(GENERATE_HINT).trim_end_matches("; ");
            return CheckResult::bad(check, format!("images get no GPUs: {detail}"), GENERATE_HINT);
        }
        let Some(probe) = probe else { return CheckResult::skipped(check, NO_PROBE) };
        match probe.run().await {
            Ok(ProbeEnd::Skipped(why)) => CheckResult::skipped(check, &why),
            Ok(ProbeEnd::Passed) => self.container_has_run(),
            Err(ProbeFailure { why, .. }) => {
                let advice = format!("{GENERATE_HINT}, or set another `container_runtime`");
                let why = why.trim_end_matches(GENERATE_HINT).trim_end_matches("; ");
                CheckResult::bad(check, why, &advice)
            }
        }
    }

    fn container_has_run(&self) -> CheckResult {
        let check = NodeCheck::Containers;
        let detail = format!("a container has run{}, by {}", self.with_gpu(), self.support.runtime);
        match &self.seccomp {
            SeccompStatus::Filtered { profile } => {
                CheckResult::ok(check, format!("{detail}, under {}", profile.display()))
            }
            SeccompStatus::Unfiltered { why } => CheckResult::warn(
                check,
                format!("{detail}, without a seccomp profile: {why}"),
                "run `apt-get install golang-github-containers-common libseccomp2`, or set \
                 `seccomp_profile`",
            ),
            SeccompStatus::Unknown | SeccompStatus::Unusable => CheckResult::ok(check, detail),
        }
    }

    fn with_gpu(&self) -> &'static str {
        if self.has_gpus { " with a GPU" } else { "" }
    }
}

/// Without CUDA, the probes would only repeat its error.
pub(super) async fn check(checks: Option<SandboxChecks>, has_cuda: bool) -> [CheckResult; 4] {
    let Some(mut checks) = checks else {
        return CHECKS.map(|check| CheckResult::skipped(check, "the disk cannot be written"));
    };
    let (plain, container) = match checks.probes.take().filter(|_| has_cuda) {
        Some(Probes { plain, container }) => (Some(plain), Some(container)),
        None => (None, None),
    };
    [
        checks.cgroups(),
        checks.sandbox(plain).await,
        checks.user_namespaces(),
        checks.containers(container).await,
    ]
}
