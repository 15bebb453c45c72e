//! Checks NVIDIA's driver, CUDA and the fabric manager.

use gpu_agent_gpu::burn_in;
use gpu_agent_gpu::driver_failure::{DriverFailure, DriverProblem};
use gpu_agent_gpu::inventory::{Driver, Gpus};
use specs::wire::node::NodeCheck;

use super::finding::CheckResult;

const FABRIC_ADVICE: &str = "run `systemctl start nvidia-fabricmanager`, and see its log if that \
                             fails. Its version must equal the driver's. A B200 also needs \
                             `modprobe ib_umad`";

/// The results for the driver and for the fabric manager.
pub(super) async fn check(gpus: &Result<Gpus, DriverFailure>) -> [CheckResult; 2] {
    let (found, version) = match gpus {
        Err(failure) | Ok(Gpus { driver: Driver::Failed(failure), .. }) => {
            return failed(failure.problem, &failure.message);
        }
        Ok(Gpus { driver: Driver::Unused, gpus, .. }) => {
            let why =
                if gpus.is_empty() { "the node has no GPUs" } else { "the GPUs are declared" };
            return [
                CheckResult::skipped(NodeCheck::Driver, why),
                CheckResult::skipped(NodeCheck::FabricManager, why),
            ];
        }
        Ok(Gpus { driver: Driver::Version(version), gpus, .. }) => (gpus, version),
    };
    let detail = format!("version {version}; GPUs: {}", found.len());
    let listed = match burn_in::supported_uuids().await {
        Ok(listed) => listed,
        Err(error) if error.problem() == DriverProblem::FabricNotReady => {
            let fabric = format!("CUDA error 802: {}", error.message());
            return [
                CheckResult::ok(NodeCheck::Driver, detail),
                CheckResult::bad(NodeCheck::FabricManager, fabric, FABRIC_ADVICE),
            ];
        }
        Err(error) => return failed(error.problem(), error.message()),
    };
    let driver = match found.iter().find(|gpu| !listed.contains(&gpu.uuid)) {
        None => CheckResult::ok(NodeCheck::Driver, format!("{detail}; CUDA lists all of them")),
        Some(gpu) => CheckResult::bad(
            NodeCheck::Driver,
            format!("{detail}; CUDA does not list GPU {}", gpu.index),
            "see `nvidia-smi` and `dmesg`. Disable MIG on that GPU, or reset it",
        ),
    };
    [
        driver,
        CheckResult::ok(
            NodeCheck::FabricManager,
            "CUDA starts, so the fabric is ready or not needed",
        ),
    ]
}

fn failed(problem: DriverProblem, why: &str) -> [CheckResult; 2] {
    let advice = match problem {
        DriverProblem::VersionMismatch => {
            "reboot, to load the upgraded kernel module: `federation node drain NODE --reboot`"
        }
        DriverProblem::TooOld => "upgrade the NVIDIA driver to version 570 or later",
        DriverProblem::FabricNotReady => FABRIC_ADVICE,
        DriverProblem::NotInstalled | DriverProblem::Other => {
            "install or repair the NVIDIA driver until `nvidia-smi` works, and run `modprobe \
             nvidia-uvm`"
        }
    };
    [
        CheckResult::bad(NodeCheck::Driver, why, advice),
        CheckResult::skipped(NodeCheck::FabricManager, "CUDA does not start"),
    ]
}
