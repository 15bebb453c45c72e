//! `health.json`: the health of each GPU, stored for the agent's next lifetime.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use gpu_agent_core::health::{History, KeptHealth, ResetLevel};
use gpu_agent_machine::data_dir::agent_lifetime::boot_id;
use serde::{Deserialize, Serialize};
use specs::codec::Blob;
use specs::gpu::{GpuHealth, GpuInfo, GpuState, SignedProof};
use specs::id::GpuIndex;
use specs::released::gpu::QuarantineCause;
use specs::unit::{Millis, Timestamp};

use crate::inventory::Driver;

const FILE: &str = "health.json";
/// Stands for the version of a driver that the agent could not use.
const FAILED_DRIVER: &str = "failed";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StateFile {
    /// When this was written, by this machine's clock.
    at_millis: u64,
    /// The kernel's boot id at that time; empty if it is unavailable.
    #[serde(default)]
    boot_id: String,
    /// The last line of the kernel log that was read in that boot.
    #[serde(default)]
    heard: Option<u64>,
    /// The driver's version, or [`FAILED_DRIVER`]. Empty from earlier releases.
    #[serde(default)]
    driver: String,
    gpus: Vec<StoredGpu>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredGpu {
    uuid: String,
    state: String,
    why: String,
    /// The remaining validity of the proof when the file was written.
    valid_for_millis: u64,
    proof: Option<RawProof>,
    #[serde(default)]
    history: RawHistory,
}

/// Spans are ages at the time when the file was written.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawHistory {
    quarantines_millis: Vec<u64>,
    resets_millis: Vec<(String, u64)>,
    needs: Option<String>,
    is_soaked: bool,
    /// Absent from earlier releases.
    rules: u32,
    /// Absent from earlier releases, which also drop it when they rewrite the file.
    causes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct RawProof {
    body: Vec<u8>,
    signature: Vec<u8>,
    certificate: Vec<u8>,
}

pub(super) fn path(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

/// The whole file.
pub(super) fn text(
    gpus: &[GpuInfo],
    driver: &Driver,
    kept: &[KeptHealth],
    heard: Option<u64>,
    at: Timestamp,
) -> io::Result<Vec<u8>> {
    let boot_id = boot_id();
    let gpus = kept.iter().filter_map(|health| raw_gpu(health, gpus)).collect();
    let driver = match driver {
        Driver::Version(version) => version.clone(),
        Driver::Failed(_) => FAILED_DRIVER.into(),
        Driver::Unused => String::new(),
    };
    let raw = StateFile { at_millis: at.0, boot_id, heard, driver, gpus };
    Ok(serde_json::to_vec(&raw)?)
}

fn raw_gpu(stored: &KeptHealth, gpus: &[GpuInfo]) -> Option<StoredGpu> {
    let info = gpus.iter().find(|gpu| gpu.index == stored.health.index)?;
    let proof = stored.proof.clone().map(|proof| RawProof {
        body: proof.body.0,
        signature: proof.signature.0,
        certificate: proof.certificate.0.clone(),
    });
    Some(StoredGpu {
        uuid: info.uuid.clone(),
        state: stored.health.state.to_string(),
        why: stored.health.why.clone(),
        valid_for_millis: stored.valid_for.0,
        proof,
        history: raw_history(&stored.history),
    })
}

fn raw_history(history: &History) -> RawHistory {
    RawHistory {
        quarantines_millis: history.quarantines.iter().map(|ago| ago.0).collect(),
        resets_millis: history.resets.iter().map(|(rung, ago)| (rung.to_string(), ago.0)).collect(),
        needs: history.needs.map(|rung| rung.to_string()),
        is_soaked: !history.needs_soak,
        rules: history.rules,
        causes: history.causes.iter().copied().map(cause_name).collect(),
    }
}

/// `passed` is the age of the file, in milliseconds.
fn history(raw: &RawHistory, passed: u64, is_restarted: bool) -> History {
    let quarantines = raw.quarantines_millis.iter().map(|ago| Millis(ago.saturating_add(passed)));
    let resets = raw
        .resets_millis
        .iter()
        .filter_map(|(name, ago)| Some((reset_level(name)?, Millis(ago.saturating_add(passed)))));
    History {
        quarantines: quarantines.collect(),
        resets: resets.collect(),
        needs: raw.needs.as_deref().and_then(reset_level),
        needs_soak: !raw.is_soaked,
        is_restarted,
        rules: raw.rules,
        causes: raw.causes.iter().map(|name| cause(name)).collect(),
    }
}

fn cause_name(cause: QuarantineCause) -> String {
    match cause {
        QuarantineCause::DriverRequest => "driver-request".into(),
        QuarantineCause::Xid(code) => code.to_string(),
        QuarantineCause::Obsolete | QuarantineCause::Other => "other".into(),
    }
}

/// A cause of a later release keeps the GPU in quarantine.
fn cause(name: &str) -> QuarantineCause {
    match name {
        "driver-request" => QuarantineCause::DriverRequest,
        _ => name.parse().map_or(QuarantineCause::Other, QuarantineCause::Xid),
    }
}

fn reset_level(name: &str) -> Option<ResetLevel> {
    ResetLevel::ALL.into_iter().find(|level| level.as_str() == name)
}

fn read(directory: &Path) -> Option<StateFile> {
    let path = path(directory);
    let bytes = fs::read(&path).ok()?;
    let read = serde_json::from_slice(&bytes);
    if let Err(error) = &read {
        let path = path.display();
        tracing::warn!(
            %path, %error,
            "the GPU health state file is damaged; all GPUs get a new burn-in, including \
             quarantined ones"
        );
    }
    read.ok()
}

/// The last line of the kernel log that an earlier lifetime read, unless the machine has rebooted
/// since.
pub(super) fn last_log_line(directory: &Path) -> Option<u64> {
    read(directory).filter(|it| !it.boot_id.is_empty() && it.boot_id == boot_id())?.heard
}

/// The stored health of the GPUs that are present; empty if the file is unreadable. If the clock
/// went back, or the driver is another one, all proofs count as expired.
pub(super) fn load(
    directory: &Path,
    gpus: &[GpuInfo],
    driver: &Driver,
    now: Timestamp,
) -> BTreeMap<GpuIndex, KeptHealth> {
    let Some(raw) = read(directory) else { return BTreeMap::new() };
    let passed = now.0.checked_sub(raw.at_millis);
    let is_restarted = !raw.boot_id.is_empty() && raw.boot_id != boot_id();
    let has_new_driver =
        matches!(driver, Driver::Version(version) if ![version, ""].contains(&raw.driver.as_str()));
    if has_new_driver {
        tracing::info!(before = raw.driver, "the driver has changed; the GPUs are burnt in again");
    }
    let mut loaded = BTreeMap::new();
    for stored in raw.gpus {
        let Some(gpu) = gpus.iter().find(|gpu| !gpu.uuid.is_empty() && gpu.uuid == stored.uuid)
        else {
            continue;
        };
        let Some(state) = GpuState::ALL.iter().find(|state| state.as_str() == stored.state) else {
            continue;
        };
        let left = passed.map_or(0, |passed| stored.valid_for_millis.saturating_sub(passed));
        let proof = stored.proof.filter(|_| !has_new_driver).map(|proof| SignedProof {
            body: Blob(proof.body),
            signature: Blob(proof.signature),
            certificate: Blob(proof.certificate).into(),
        });
        let health = GpuHealth::new(gpu.index, *state, stored.why);
        let history = history(&stored.history, passed.unwrap_or(0), is_restarted);
        loaded.insert(gpu.index, KeptHealth { health, proof, valid_for: Millis(left), history });
    }
    loaded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver_failure::DriverProblem;

    fn info(index: u16, uuid: &str) -> GpuInfo {
        let class = "b200".parse().unwrap();
        GpuInfo { index: GpuIndex(index), class, uuid: uuid.into(), memory_mib: 0 }
    }

    fn driver(version: &str) -> Driver {
        Driver::Version(version.into())
    }

    fn kept(index: u16, state: GpuState) -> KeptHealth {
        let proof = SignedProof {
            body: Blob(vec![1]),
            signature: Blob(vec![2]),
            certificate: Blob(vec![3]).into(),
        };
        let health = GpuHealth::new(GpuIndex(index), state, "as it was");
        let history = History {
            quarantines: vec![Millis(7)],
            resets: vec![(ResetLevel::Machine, Millis(9))],
            needs: Some(ResetLevel::Power),
            causes: vec![
                QuarantineCause::DriverRequest,
                QuarantineCause::Xid(79),
                QuarantineCause::Other,
            ],
            ..History::default()
        };
        KeptHealth { health, proof: Some(proof), valid_for: Millis(1_000), history }
    }

    #[test]
    fn stored_health_follows_the_device_and_ages() {
        let folder = tempfile::tempdir().unwrap();
        let before = [info(0, "GPU-a"), info(1, "GPU-b")];
        let all = [kept(0, GpuState::Healthy), kept(1, GpuState::Quarantined)];
        let written = text(&before, &driver("570"), &all, Some(7), Timestamp(10_000)).unwrap();
        fs::write(path(folder.path()), written).unwrap();
        assert!(boot_id().is_empty() || last_log_line(folder.path()) == Some(7));
        let after = [info(0, "GPU-b"), info(1, "GPU-c"), info(2, "GPU-a")];
        let found = load(folder.path(), &after, &driver("570"), Timestamp(10_400));
        assert_eq!(found.len(), 2);
        assert_eq!(found[&GpuIndex(0)].health.state, GpuState::Quarantined);
        let healthy = &found[&GpuIndex(2)];
        assert_eq!((healthy.health.state, healthy.valid_for), (GpuState::Healthy, Millis(600)));
        assert_eq!(healthy.proof, all[0].proof);
        let then = &healthy.history;
        assert_eq!(
            (&then.quarantines[..], then.needs),
            (&[Millis(407)][..], Some(ResetLevel::Power))
        );
        assert_eq!(then.resets, [(ResetLevel::Machine, Millis(409))]);
        assert_eq!(found[&GpuIndex(0)].history.causes, all[1].history.causes);
        assert!(!then.needs_soak && !then.is_restarted);
        let text = fs::read_to_string(path(folder.path())).unwrap();
        fs::write(path(folder.path()), text.replace(&boot_id(), "another")).unwrap();
        assert_eq!(last_log_line(folder.path()), None);
        let restarted = load(folder.path(), &after, &driver("570"), Timestamp(10_400));
        assert!(boot_id().is_empty() || restarted[&GpuIndex(2)].history.is_restarted);
        let early = load(folder.path(), &after, &driver("570"), Timestamp(9_000));
        assert_eq!(early[&GpuIndex(2)].valid_for, Millis::ZERO, "the clock went back");
    }

    #[test]
    fn another_driver_invalidates_proofs_and_keeps_quarantines() {
        let folder = tempfile::tempdir().unwrap();
        let gpus = [info(0, "GPU-a"), info(1, "GPU-b")];
        let all = [kept(0, GpuState::Healthy), kept(1, GpuState::Quarantined)];
        let failed = Driver::Failed(DriverProblem::VersionMismatch.failure("a mismatch"));
        for (before, after, keeps_proof) in [
            (driver("570"), driver("570"), true),
            (driver("570"), driver("580"), false),
            (driver("570"), failed.clone(), true),
            (failed, driver("570"), false),
            (Driver::Unused, driver("570"), true),
        ] {
            let written = text(&gpus, &before, &all, None, Timestamp(0)).unwrap();
            fs::write(path(folder.path()), written).unwrap();
            let found = load(folder.path(), &gpus, &after, Timestamp(0));
            assert_eq!(found[&GpuIndex(0)].proof.is_some(), keeps_proof, "{before:?} {after:?}");
            assert_eq!(found[&GpuIndex(1)].health.state, GpuState::Quarantined);
        }
    }

    #[test]
    fn missing_or_damaged_file_loads_nothing() {
        let folder = tempfile::tempdir().unwrap();
        assert!(load(folder.path(), &[info(0, "GPU-a")], &Driver::Unused, Timestamp(0)).is_empty());
        fs::write(path(folder.path()), "{\"atMillis\": 1, \"gpus\": [{}]}").unwrap();
        assert!(load(folder.path(), &[info(0, "GPU-a")], &Driver::Unused, Timestamp(0)).is_empty());
    }
}
