//! Classifies the reasons of pending jobs and the refusals of `sbatch`.
//!
//! Slurm has about 200 reasons. It names each limit after its scope, so the rules match parts of
//! names, and hold for resources that a later Slurm adds.

use specs::wire::engine::Obstacle;

/// The beginnings of the reasons of a job that waits for its turn or is starting.
const PROGRESSING: &[&str] = &[
    "BurstBufferStageIn",
    "Cleaning",
    "FedJobLock",
    "Nodes required for job are",
    "None",
    "Priority",
    "Prolog",
    "Resources",
    "SchedDefer",
];
/// Parts of the reasons that depend on the job alone. `InvalidAccount` is absent, because Slurm
/// 22.05 without accounting shows it for jobs that start later.
const PERMANENT: &[&str] = &[
    "BadConstraints",
    "DependencyNeverSatisfied",
    "InvalidQOS",
    "MaxMemPerLimit",
    "NotAllowed",
    "PartitionConfig",
    "PartitionNodeLimit",
    "PartitionTimeLimit",
    "PerJob",
    "PerNode",
    "QOSMin",
    "not permitted to use this partition",
];
/// Parts of the reasons that depend on other jobs of the user or account, or on a hold.
const LIMITED: &[&str] = &[
    "AccountingPolicy",
    "Assoc",
    "BeginTime",
    "Dependency",
    "Held",
    "Hold",
    "JobArrayTaskLimit",
    "Licenses",
    "PerAccount",
    "PerUser",
    "QOS",
    "Reservation",
    "held",
];
/// Parts of the messages with which Slurm refuses a job that it will never accept.
const INVALID: &[&str] = &[
    "Access denied to requested reservation",
    "Invalid --",
    "Invalid GRES specification",
    "Invalid Trackable RESource",
    "Invalid account",
    "Invalid feature specification",
    "Invalid generic resource",
    "Invalid license specification",
    "Invalid node name specified",
    "Invalid qos specification",
    "Invalid wckey specification",
    "Job has invalid qos",
    "Memory required by task is not available",
    "Memory specification can not be satisfied",
    "More processors requested than permitted",
    "Requested node configuration is not available",
    "Requested reservation is invalid",
    "Requested time limit is invalid",
    "Temporary disk specification",
    "Time limit specification required",
    "count specification invalid",
    "mutually exclusive",
    "unrecognized option",
];

/// None if the job waits only for free machines. An unknown reason counts as stalled, so that the
/// job neither ends nor blocks others.
pub(super) fn of_pending(reason: &str) -> Option<Obstacle> {
    let reason = reason.replace('_', " ");
    // The names of nodes or accounts may follow.
    let reason = reason.split([',', '(', ':']).next().unwrap_or_default();
    if reason.is_empty() || PROGRESSING.iter().any(|start| reason.starts_with(start)) {
        return None;
    }
    if contains_any(reason, PERMANENT) {
        return Some(Obstacle::Permanent);
    }
    Some(if contains_any(reason, LIMITED) { Obstacle::Limit } else { Obstacle::Stalled })
}

/// Slurm prints the name of a violated limit before its message.
pub(super) fn of_refusal(message: &str) -> Obstacle {
    if contains_any(message, INVALID) || contains_any(message, PERMANENT) {
        return Obstacle::Permanent;
    }
    if !contains_any(message, &["accounting/QOS policy", "QOS usage threshold"]) {
        return Obstacle::Stalled;
    }
    // At submission, Slurm compares a limit on resources with this job alone.
    let is_too_large = contains_any(message, &["PerAccount", "PerUser"])
        && !contains_any(message, &["Jobs", "RunMins", "Submit"]);
    if is_too_large { Obstacle::Permanent } else { Obstacle::Limit }
}

pub(super) fn contains_any(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_classified_by_its_scope() {
        let cases = [
            (None, "None Priority Nodes_required_for_job_are_DOWN,_DRAINED"),
            (Some(Obstacle::Permanent), "QOSMinGRES AssocMaxMemPerNode QOSMaxBillingMinutesPerJob"),
            (Some(Obstacle::Limit), "QOSMaxNodePerUserLimit MaxGRESRunMinsPerAccount JobHeldAdmin"),
            (Some(Obstacle::Limit), "QOSGrpCPUMinutesLimit AssocMaxJobsLimit"),
            (
                Some(Obstacle::Stalled),
                "PartitionDown ReqNodeNotAvail,_UnavailableNodes:PerJob Novel",
            ),
        ];
        for (expected, reasons) in cases {
            for reason in reasons.split(' ') {
                assert_eq!(of_pending(reason), expected, "{reason}");
            }
        }
    }

    #[test]
    fn a_refusal_is_permanent_only_if_other_jobs_do_not_matter() {
        let cases = [
            ("QOSMaxSubmitJobPerUserLimit", Obstacle::Limit),
            ("AssocGrpBillingMinutes", Obstacle::Limit),
            ("QOSMaxGRESPerUser", Obstacle::Permanent),
            ("QOSMaxCpuPerJobLimit", Obstacle::Permanent),
        ];
        for (limit, expected) in cases {
            let message = format!("{limit}; Job violates accounting/QOS policy");
            assert_eq!(of_refusal(&message), expected, "{limit}");
        }
        assert_eq!(of_refusal("Required partition not available"), Obstacle::Stalled);
    }
}
