//! Carries the settings of an old `controller.toml` into a new controller's, and reports what differs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use federation_controller::{BuiltInStoreConfig, StoreListen, read_config_table};
use federation_terminal::error::Outcome;
use federation_terminal::output::note;
use toml::{Table, Value};

use crate::controller::refused;

/// The keys that differ between any two controllers.
const IDENTITY_KEYS: [&str; 4] = ["site", "id", "listen", "advertise"];

#[derive(Debug, Args)]
pub(crate) struct OldSettingsArgs {
    /// Copy the metrics address and other settings from the `controller.toml` in this directory [default: the old controller's directory, if it is found]
    #[arg(long, value_name = "DIR")]
    settings_from: Option<PathBuf>,
}

/// Empty if no old file was found.
#[derive(Default)]
pub(crate) struct OldSettings {
    dir: Option<PathBuf>,
    table: Table,
}

impl OldSettingsArgs {
    /// The settings in the directory that the flag names.
    pub(crate) fn read(&self) -> Outcome<OldSettings> {
        let Some(dir) = &self.settings_from else { return Ok(OldSettings::default()) };
        Ok(OldSettings { table: read_config_table(dir).map_err(refused)?, dir: Some(dir.clone()) })
    }
}

impl OldSettings {
    /// Unless there are settings already, reads those in a controller's directory. `path` may also be
    /// one of its subdirectories.
    pub(crate) fn or_near(self, path: &Path) -> Self {
        let dir = path.ancestors().take(2).find(|dir| dir.join("controller.toml").exists());
        let Some(dir) = dir.filter(|_| self.dir.is_none()) else { return self };
        match read_config_table(dir) {
            Ok(table) => Self { dir: Some(dir.to_owned()), table },
            Err(error) => {
                note(&format!(
                    "warning: the old settings are not copied: {}",
                    refused(error).message()
                ));
                self
            }
        }
    }

    /// The old address, if this machine can bind it. One on the old controller's IP address moves with
    /// the controller.
    pub(crate) fn metrics(&self, listen: SocketAddr) -> Option<SocketAddr> {
        let old: SocketAddr = self.parse("metrics")?;
        let old_listen: SocketAddr = self.parse("listen")?;
        let moved = (old.ip() == old_listen.ip()).then(|| SocketAddr::new(listen.ip(), old.port()));
        [Some(old), moved].into_iter().flatten().find(|it| TcpListener::bind(it).is_ok())
    }

    /// The old advertised address, if the controller listens where the old one did.
    pub(crate) fn advertise(&self, listen: SocketAddr) -> Option<String> {
        self.parse("advertise").filter(|_| self.has_address(listen))
    }

    fn has_address(&self, listen: SocketAddr) -> bool {
        // On a wildcard address, this may be another machine.
        self.parse("listen") == Some(listen) && !listen.ip().is_unspecified()
    }

    /// The limits of the old built-in store. It keeps its addresses only if the controller does.
    pub(crate) fn store(
        &self,
        listen: SocketAddr,
        advertised: &str,
        default: StoreListen,
    ) -> BuiltInStoreConfig {
        let stays = self.has_address(listen)
            || self.parse::<String>("advertise").is_some_and(|old| old == advertised);
        BuiltInStoreConfig {
            listen: self.parse("store_listen").filter(|_| stays).unwrap_or(default),
            advertise: self.parse("store_advertise").filter(|_| stays),
            max_mib: self.number("store_max_mib"),
            reserve_mib: self.number("store_reserve_mib"),
            guest_percent: self.number("store_guest_percent"),
            metrics: self.parse("store_metrics").filter(|_| stays),
        }
    }

    /// The tables, such as `[audit]`, as TOML.
    pub(crate) fn tables(&self) -> String {
        let mut tables = self.table.clone();
        tables.retain(|_, value| value.is_table());
        if tables.is_empty() { String::new() } else { format!("\n{tables}") }
    }

    /// Compares the new controller's file with the old one, or else with the leader's.
    pub(crate) fn note_differences(&self, new_dir: &Path, leader_config: &str) {
        let table = read_config_table(new_dir).unwrap_or_default();
        let new = flatten(&table);
        let file = new_dir.join("controller.toml");
        if let Some(dir) = &self.dir {
            note(&format!("the settings of {} are copied to {}", dir.display(), file.display()));
            note_each_difference(&flatten(&self.table), &new, "the old controller had");
            let old =
                self.table.get("advertise").filter(|it| Some(*it) != self.table.get("listen"));
            if let Some((old, new)) =
                old.zip(table.get("advertise")).filter(|(old, new)| old != new)
            {
                note(&format!("  advertise is {new}; the old controller had {old}"));
            }
            return;
        }
        let metrics = new.get("metrics").map_or("", String::as_str);
        note(&format!(
            "{} has default settings, and metrics = {metrics}; --settings-from copies another \
             controller's",
            file.display()
        ));
        let mut leader = flatten(&leader_config.parse().unwrap_or_default());
        // Only one controller has a built-in store.
        leader.retain(|key, _| !key.starts_with("store_"));
        let mut shared = new;
        shared.retain(|key, _| leader.contains_key(key));
        note_each_difference(&leader, &shared, "the leader has");
    }

    fn parse<T: FromStr>(&self, key: &str) -> Option<T> {
        self.table.get(key)?.as_str()?.parse().ok()
    }

    fn number<T: TryFrom<i64>>(&self, key: &str) -> Option<T> {
        self.table.get(key)?.as_integer()?.try_into().ok()
    }
}

/// The values as TOML, by dotted key.
type Values = BTreeMap<String, String>;

fn flatten(table: &Table) -> Values {
    let mut values = Values::new();
    for (key, value) in table.iter().filter(|(key, _)| !IDENTITY_KEYS.contains(&key.as_str())) {
        if let Value::Table(inner) = value {
            values.extend(inner.iter().map(|(name, it)| (format!("{key}.{name}"), it.to_string())));
        } else {
            values.insert(key.clone(), value.to_string());
        }
    }
    values
}

fn note_each_difference(other: &Values, new: &Values, whose: &str) {
    let keys: BTreeSet<&String> = other.keys().chain(new.keys()).collect();
    for key in keys.into_iter().filter(|key| other.get(*key) != new.get(*key)) {
        let here = new.get(key).map_or("not set", String::as_str);
        let there = other.get(key).map_or("none", String::as_str);
        note(&format!("  {key} is {here}; {whose} {there}"));
    }
}
