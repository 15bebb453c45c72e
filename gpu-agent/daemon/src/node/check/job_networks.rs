//! Checks that jobs in separate networks reach what they should, and nothing else.

use gpu_agent_attempts::isolation::network::probe::{KERNEL_ADVICE, NetworkProbe};
use specs::isolation::network::NodeNetwork;
use specs::wire::node::NodeCheck;

use super::finding::CheckResult;

const CHECK: NodeCheck = NodeCheck::JobNetworks;

/// `detected` is from the start of this process. Blocks for seconds if packets are dropped.
pub(super) fn check(detected: Option<&NodeNetwork>) -> CheckResult {
    let Some(NodeNetwork { obstacle, .. }) = detected else {
        return CheckResult::skipped(CHECK, "jobs are not isolated");
    };
    let probe = NetworkProbe::run();
    if !obstacle.is_empty() {
        let advice = probe.err().map_or(KERNEL_ADVICE, |problem| problem.advice);
        let detail = format!("the node cannot separate networks: {obstacle}");
        return CheckResult::warn(CHECK, detail, &format!("{advice}; then restart the agent"));
    }
    match probe.map(NetworkProbe::check_services) {
        Ok(Ok(summary)) => CheckResult::ok(CHECK, summary),
        Ok(Err(problem)) => CheckResult::warn(CHECK, problem.detail, problem.advice),
        Err(problem) => {
            let detail = format!("jobs on one node reach no other machine: {}", problem.detail);
            CheckResult::bad(CHECK, detail, problem.advice)
        }
    }
}
