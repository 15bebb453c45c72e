//! GPU health events in the format of NVSentinel's platform connectors, one line of JSON each. They
//! are only for other systems to store: the agent decides what happens to a GPU.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use gpu_agent_core::burn_in::{FaultLocation, Finding, Severity};
use serde::Serialize;
use specs::gpu::{GpuHealth, GpuState};
use specs::unit::Timestamp;

/// The version of the JSON format.
const VERSION: u32 = 1;
const AGENT: &str = "spillway-gpu-agent";
/// A longer file of events is rotated.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct HealthEvent<'a> {
    version: u32,
    agent: &'static str,
    component_class: &'static str,
    check_name: &'a str,
    is_fatal: bool,
    is_healthy: bool,
    message: &'a str,
    recommended_action: &'static str,
    error_code: Vec<String>,
    entities_impacted: Vec<Entity>,
    metadata: BTreeMap<&'static str, String>,
    generated_timestamp: String,
    node_name: &'a str,
    processing_strategy: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Entity {
    entity_type: &'static str,
    entity_value: String,
}

/// Where and when something was found.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub node: &'a str,
    pub gpu: u16,
    pub uuid: &'a str,
    pub at: Timestamp,
}

impl<'a> Origin<'a> {
    fn event(self, check: &'a str, message: &'a str) -> HealthEvent<'a> {
        HealthEvent {
            version: VERSION,
            agent: AGENT,
            component_class: "GPU",
            check_name: check,
            is_fatal: false,
            is_healthy: true,
            message,
            recommended_action: "NONE",
            error_code: Vec::new(),
            entities_impacted: vec![
                Entity { entity_type: "GPU", entity_value: self.gpu.to_string() },
                Entity { entity_type: "GPU_UUID", entity_value: self.uuid.to_owned() },
            ],
            metadata: [("agentVersion", env!("CARGO_PKG_VERSION").to_owned())].into(),
            generated_timestamp: date_of(self.at),
            node_name: self.node,
            processing_strategy: "STORE_ONLY",
        }
    }

    /// Writes the event for a burn-in without findings.
    ///
    /// # Errors
    /// Writing to `out` fails.
    pub(crate) fn write_pass(self, out: &mut impl Write) -> io::Result<()> {
        write_line(&self.event("burn-in", "the burn-in found nothing"), out)
    }

    /// Writes the event for one finding.
    ///
    /// # Errors
    /// Writing to `out` fails.
    pub(crate) fn write_finding(self, finding: &Finding, out: &mut impl Write) -> io::Result<()> {
        let mut event = self.event(&finding.check, &finding.message);
        event.is_healthy = false;
        event.is_fatal = finding.severity == Severity::Fault;
        if event.is_fatal {
            event.recommended_action = action(&finding.blame);
        }
        if let FaultLocation::Sm { sm, .. } = finding.blame {
            let entity_value = sm.to_string();
            event.entities_impacted.push(Entity { entity_type: "SM", entity_value });
        }
        let blame = serde_json::to_value(&finding.blame).unwrap_or_default();
        event.error_code.extend(blame["kind"].as_str().map(str::to_owned));
        event.metadata.insert("blame", blame.to_string());
        write_line(&event, out)
    }

    /// Writes the event for a GPU that changed its state.
    ///
    /// # Errors
    /// Writing to `out` fails.
    pub(crate) fn write_state(self, health: &GpuHealth, out: &mut impl Write) -> io::Result<()> {
        let mut event = self.event("state", &health.why);
        match health.state {
            GpuState::Healthy | GpuState::Discovered | GpuState::BurningIn => {}
            GpuState::Suspect | GpuState::Resetting => event.is_healthy = false,
            GpuState::Quarantined | GpuState::Rma => {
                event.is_healthy = false;
                event.is_fatal = true;
                event.recommended_action = "CONTACT_SUPPORT";
            }
        }
        event.metadata.insert("state", health.state.to_string());
        write_line(&event, out)
    }
}

/// The first action of a repair.
fn action(blame: &FaultLocation) -> &'static str {
    match blame {
        FaultLocation::Bit { .. }
        | FaultLocation::Row { .. }
        | FaultLocation::Cell { .. }
        | FaultLocation::Alias { .. }
        | FaultLocation::Sm { .. } => "RUN_FIELDDIAG",
        FaultLocation::Link { .. }
        | FaultLocation::Transfer { .. }
        | FaultLocation::Test { .. }
        | FaultLocation::Driver { .. } => "CONTACT_SUPPORT",
        FaultLocation::Counter { .. } | FaultLocation::Device { .. } => "COMPONENT_RESET",
    }
}

fn write_line(event: &HealthEvent<'_>, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, event)?;
    writeln!(out)
}

/// Appends lines to a file, after rotating it if it is too long.
///
/// # Errors
/// The write fails.
pub(crate) fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|it| it.len() > FILE_BYTES_MAX) {
        let mut aside = path.as_os_str().to_owned();
        aside.push(".1");
        fs::rename(path, aside)?;
    }
    OpenOptions::new().create(true).append(true).open(path)?.write_all(lines)
}

/// Formats as `2026-11-29T15:04:05.678Z`. The calculation uses years that begin in March, so that a
/// leap day is the last day of its year.
fn date_of(at: Timestamp) -> String {
    const DAYS_TO_ZERO: u64 = 719_468;
    let days = at.0 / 86_400_000 + DAYS_TO_ZERO;
    let millis = at.0 % 86_400_000;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    let seconds = millis / 1_000;
    let millis = millis % 1_000;
    let hour = seconds / 3_600;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use specs::id::GpuIndex;

    use super::*;

    const ORIGIN: Origin<'_> = Origin { node: "n01", gpu: 3, uuid: "GPU-x", at: Timestamp(1_000) };

    #[test]
    fn dates_follow_the_calendar() {
        for (millis, date) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(date_of(Timestamp(millis)), date);
        }
    }

    #[test]
    fn finding_names_the_gpu_the_sm_and_the_action() {
        let blame = FaultLocation::Sm { sm: 5, unit: "unit_x".into() };
        let finding = Finding::new("unit_x", Severity::Fault, blame, "SM 5 differs");
        let mut out = Vec::new();
        ORIGIN.write_finding(&finding, &mut out).unwrap();
        let it: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!((&it["isFatal"], &it["isHealthy"]), (&true.into(), &false.into()));
        assert_eq!(it["recommendedAction"], "RUN_FIELDDIAG");
        assert_eq!(it["errorCode"][0], "sm");
        let entities = it["entitiesImpacted"].as_array().unwrap();
        let sm = serde_json::json!({"entityType": "SM", "entityValue": "5"});
        assert!(entities.contains(&sm), "{it}");
        assert_eq!(it["generatedTimestamp"], "1970-01-01T00:00:01.000Z");
        assert_eq!((&it["nodeName"], &it["version"]), (&"n01".into(), &1.into()));
        assert_eq!(it["processingStrategy"], "STORE_ONLY");
    }

    #[test]
    fn a_warning_is_not_fatal_and_a_pass_is_healthy() {
        let blame = FaultLocation::Counter { name: "pcieReplay".into(), by: 1 };
        let finding = Finding::new("counters", Severity::Warning, blame, "grew");
        let mut out = Vec::new();
        ORIGIN.write_finding(&finding, &mut out).unwrap();
        ORIGIN.write_pass(&mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        let lines: Vec<Value> = text.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
        let flags: Vec<_> = lines.iter().map(|it| (&it["isFatal"], &it["isHealthy"])).collect();
        assert_eq!(flags, [(&false.into(), &false.into()), (&false.into(), &true.into())]);
        assert!(lines.iter().all(|it| it["recommendedAction"] == "NONE"));
    }

    #[test]
    fn quarantine_is_fatal_and_a_long_file_is_rotated() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        let mut line = Vec::new();
        let health = GpuHealth::new(GpuIndex(3), GpuState::Quarantined, "bit 3");
        ORIGIN.write_state(&health, &mut line).unwrap();
        append(&path, &line).unwrap();
        append(&path, &line).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text.lines().count(), 2);
        let it: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        assert_eq!(
            (&it["isFatal"], &it["metadata"]["state"]),
            (&true.into(), &"quarantined".into())
        );
        fs::File::options().write(true).open(&path).unwrap().set_len(FILE_BYTES_MAX + 1).unwrap();
        append(&path, &line).unwrap();
        assert_eq!(fs::read(&path).unwrap(), line);
        assert!(folder.path().join("events.1").exists());
    }
}
