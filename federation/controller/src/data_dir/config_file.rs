//! `controller.toml`: its keys, and their checks.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use fabric_daemon::text_file;
use federation_core::Retention;
use federation_raft::ElectionTimeout;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use specs::address;
use specs::fault::FaultCode;
use specs::id::{ControllerId, SiteId};
use specs::jobfile::{self, Format, JobFileError, read_settings_as};
use specs::site::each_address;
use specs::unit::Millis;

use crate::audit::export::Destination;
use crate::data_dir::staging::MARKER;
use crate::data_dir::store_config::BuiltInStoreConfig;
use crate::error::ControllerError;

pub(crate) const CONFIG_FILE: &str = "controller.toml";
const SYSLOG_SOCKET: &str = "/dev/log";
const LATE_DAYS: u64 = 365;
/// Two files of the archive, one of which is being written.
const ARCHIVE_MIN_MIB: u64 = 16;

/// `controller.toml`, checked.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) site: SiteId,
    pub(crate) id: ControllerId,
    pub(crate) listen: SocketAddr,
    /// `host:port`; several with commas between them.
    pub(crate) advertise: String,
    pub(crate) metrics: SocketAddr,
    pub(crate) election_timeout: ElectionTimeout,
    settings: Settings,
    pub(crate) audit: AuditSettings,
    pub(crate) store: Option<BuiltInStoreConfig>,
}

/// The table `audit`. It can be reloaded at run time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuditSettings {
    /// How long entries stay on this controller's disk; none for ever.
    pub(crate) keep: Option<Millis>,
    pub(crate) destinations: Vec<Destination>,
}

/// The part of `controller.toml` that can be reloaded at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Which ended jobs stay in the state while this controller leads.
    pub(crate) retention: Retention,
    /// How long after its expiry a certificate can still be renewed.
    pub(crate) late_renewal: Millis,
    /// How much of the archive stays on this controller's disk.
    pub(crate) archive_bytes: u64,
}

/// `controller.toml` as it is written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    site: String,
    id: u64,
    listen: String,
    advertise: Option<String>,
    metrics: Option<String>,
    #[serde(default, skip_serializing)]
    ended_jobs: EndedJobs,
    #[serde(default, skip_serializing)]
    certificates: Certificates,
    #[serde(default, skip_serializing)]
    audit: RawAudit,
    #[serde(default, skip_serializing)]
    raft: RawRaft,
    // These are no table, so that a key that is appended to a new file is at the top level.
    store_listen: Option<String>,
    store_advertise: Option<String>,
    store_max_mib: Option<u64>,
    store_reserve_mib: Option<u64>,
    store_guest_percent: Option<u8>,
    store_metrics: Option<String>,
}

/// The retention of the audit log, and its copies.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAudit {
    keep_days: Option<u32>,
    file: Option<PathBuf>,
    #[serde(default)]
    syslog: bool,
    syslog_socket: Option<PathBuf>,
}

impl RawAudit {
    fn convert(&self) -> Result<AuditSettings, JobFileError> {
        if self.keep_days == Some(0) {
            return Err(invalid("audit.keep_days", "the minimum is 1")
                .with_hint("leave it out to keep every entry"));
        }
        for (key, path) in
            [("audit.file", &self.file), ("audit.syslog_socket", &self.syslog_socket)]
        {
            if let Some(path) = path.as_ref().filter(|path| !path.is_absolute()) {
                return Err(invalid(key, format!("`{}` is not an absolute path", path.display())));
            }
        }
        if self.syslog_socket.is_some() && !self.syslog {
            return Err(invalid("audit.syslog_socket", "it has no effect without `syslog = true`"));
        }
        let socket = self.syslog_socket.clone().unwrap_or_else(|| SYSLOG_SOCKET.into());
        let syslog = self.syslog.then_some(Destination::Syslog(socket));
        Ok(AuditSettings {
            keep: self.keep_days.map(|days| Millis(u64::from(days) * 86_400_000)),
            destinations: self
                .file
                .clone()
                .map(Destination::File)
                .into_iter()
                .chain(syslog)
                .collect(),
        })
    }
}

/// Which ended jobs stay in the site's state while this controller leads. The others are archived.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct EndedJobs {
    /// The number of most recently ended jobs that stay.
    keep: Option<u64>,
    /// The minimum time that an ended job stays. A request that is repeated later counts as a new
    /// one.
    min_age_seconds: Option<u64>,
    /// The size limit of the archive on this controller's disk, which retains the newest jobs.
    /// Unlimited by default.
    archive_max_mib: Option<u64>,
}

/// The renewal of expired certificates of agents and users.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Certificates {
    /// How long after its expiry a certificate can still be renewed. One year by default.
    renew_late_days: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRaft {
    election_timeout_millis: Option<u64>,
}

impl RawRaft {
    fn election_timeout(&self) -> Result<ElectionTimeout, JobFileError> {
        let Some(millis) = self.election_timeout_millis else {
            return Ok(ElectionTimeout::default());
        };
        ElectionTimeout::new(Millis(millis))
            .map_err(|error| invalid("raft.election_timeout_millis", error.to_string()))
    }
}

impl Config {
    /// Reads the file. One usable address in `advertise` is enough: earlier releases wrote the list
    /// unchecked, and such a controller works.
    pub(crate) fn read(dir: &Path) -> Result<Self, ControllerError> {
        read_file(dir, RawConfig::convert)
    }

    /// Like [`Config::read`], but every advertised address must be usable.
    pub(crate) fn read_strictly(dir: &Path) -> Result<Self, ControllerError> {
        read_file(dir, |raw: RawConfig| {
            let config = raw.convert()?;
            check_advertise(&config.advertise)?;
            Ok(config)
        })
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings
    }

    /// The keys that differ from `other` and take effect only at a restart.
    pub(crate) fn needs_start(&self, other: &Self) -> Vec<&'static str> {
        let changed = [
            ("site", self.site != other.site),
            ("id", self.id != other.id),
            ("listen", self.listen != other.listen),
            ("advertise", self.advertise != other.advertise),
            ("metrics", self.metrics != other.metrics),
            ("raft.election_timeout_millis", self.election_timeout != other.election_timeout),
            ("store_*", self.store != other.store),
        ];
        changed.into_iter().filter(|(_, is_other)| *is_other).map(|(name, _)| name).collect()
    }
}

/// The text of a new controller's file.
pub(crate) fn config_text(
    site: &SiteId,
    id: ControllerId,
    listen: SocketAddr,
    advertise: &str,
    metrics: Option<SocketAddr>,
    store: Option<&BuiltInStoreConfig>,
) -> Result<String, ControllerError> {
    let raw = RawConfig {
        site: site.to_string(),
        id: id.0,
        listen: listen.to_string(),
        advertise: Some(advertise.to_owned()),
        metrics: Some(metrics.unwrap_or_else(default_metrics).to_string()),
        ended_jobs: EndedJobs::default(),
        certificates: Certificates::default(),
        audit: RawAudit::default(),
        raft: RawRaft::default(),
        store_listen: store.map(|store| store.listen.to_string()),
        store_advertise: store.and_then(|store| store.advertise.clone()),
        store_max_mib: store.and_then(|store| store.max_mib),
        store_reserve_mib: store.and_then(|store| store.reserve_mib),
        store_guest_percent: store.and_then(|store| store.guest_percent),
        store_metrics: store.and_then(|store| store.metrics).map(|address| address.to_string()),
    };
    toml::to_string(&raw)
        .map_err(|error| ControllerError::file("compose", Path::new(CONFIG_FILE), error))
}

/// The keys and values of the `controller.toml` in a directory.
///
/// # Errors
/// The file is missing or invalid.
pub fn read_config_table(dir: &Path) -> Result<toml::Table, ControllerError> {
    Config::read(dir)?;
    read_file(dir, Ok)
}

fn read_file<R: DeserializeOwned, T>(
    dir: &Path,
    convert: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, ControllerError> {
    let path = dir.join(CONFIG_FILE);
    let text = text_file::read(&path).map_err(|error| unreadable(dir, error))?;
    read_settings_as(&text, Format::Toml, &path.to_string_lossy(), convert).map_err(|error| {
        let refusal = ControllerError::new(FaultCode::InvalidArgument, error.to_string());
        if !error.hint().is_empty() {
            return refusal;
        }
        refusal.hint(format!(
            "correct it, then run `federation serve --check --dir {}`",
            dir.display()
        ))
    })
}

fn unreadable(dir: &Path, error: io::Error) -> ControllerError {
    let path = dir.join(CONFIG_FILE);
    if error.kind() == ErrorKind::InvalidData {
        let message = format!("cannot read {}: {error}", path.display());
        return ControllerError::new(FaultCode::InvalidArgument, message);
    }
    if error.kind() != ErrorKind::NotFound {
        return ControllerError::file("read", &path, error);
    }
    if dir.join(MARKER).exists() {
        let message = format!("the setup of {} has not finished", dir.display());
        return ControllerError::new(FaultCode::NotFound, message)
            .hint("run the interrupted `init`, `controller add` or `restore` again");
    }
    if dir.join("identity").is_dir() {
        return ControllerError::new(FaultCode::NotFound, format!("{} is missing", path.display()))
            .hint(
                "put it back from a copy, or write it again: it needs `site`, `id` and `listen`",
            );
    }
    let message = format!("{} is not a controller's directory", dir.display());
    ControllerError::new(FaultCode::NotFound, message)
        .hint("make one with `federation init` or `federation controller add`")
}

impl RawConfig {
    fn convert(self) -> Result<Config, JobFileError> {
        let site = SiteId::new(&self.site).map_err(|error| invalid("site", error.to_string()))?;
        let listen = socket_address("listen", &self.listen)?;
        if listen.port() == 0 {
            return Err(invalid("listen", "a controller needs a fixed port, not 0"));
        }
        let metrics = match &self.metrics {
            Some(text) => socket_address("metrics", text)?,
            None => default_metrics(),
        };
        let settings = self.settings()?;
        let audit = self.audit.convert()?;
        let election_timeout = self.raft.election_timeout()?;
        let store = self.store(listen)?;
        if metrics.port() != 0 && store.as_ref().is_some_and(|it| it.metrics == Some(metrics)) {
            return Err(invalid("store_metrics", "the controller serves its own metrics there"));
        }
        let advertise = self.advertise.unwrap_or_else(|| listen.to_string());
        if !each_address(&advertise).any(|one| address::check(one).is_ok()) {
            check_advertise(&advertise)?;
        }
        let id = ControllerId(self.id);
        Ok(Config {
            site,
            id,
            listen,
            advertise,
            metrics,
            election_timeout,
            settings,
            audit,
            store,
        })
    }

    fn store(&self, controller: SocketAddr) -> Result<Option<BuiltInStoreConfig>, JobFileError> {
        let Some(listen) = &self.store_listen else { return Ok(None) };
        let metrics = self.store_metrics.as_ref().map(|text| socket_address("store_metrics", text));
        let store = BuiltInStoreConfig {
            listen: listen.parse().map_err(|why: String| invalid("store_listen", why))?,
            advertise: self.store_advertise.clone(),
            max_mib: self.store_max_mib,
            reserve_mib: self.store_reserve_mib,
            guest_percent: self.store_guest_percent,
            metrics: metrics.transpose()?,
        };
        store.check(controller)?;
        Ok(Some(store))
    }

    fn settings(&self) -> Result<Settings, JobFileError> {
        let EndedJobs { keep, min_age_seconds, archive_max_mib } = self.ended_jobs;
        if let Some(mib) = archive_max_mib.filter(|mib| *mib < ARCHIVE_MIN_MIB) {
            let reason = format!("{mib} is less than {ARCHIVE_MIN_MIB}");
            return Err(invalid("ended_jobs.archive_max_mib", reason)
                .with_hint("leave it out to keep every ended job"));
        }
        let default = Retention::default();
        let retention = Retention {
            jobs: keep.map_or(default.jobs, |jobs| usize::try_from(jobs).unwrap_or(usize::MAX)),
            age_min: min_age_seconds.map_or(default.age_min, |s| Millis(s.saturating_mul(1_000))),
        };
        let days = self.certificates.renew_late_days.map_or(LATE_DAYS, u64::from);
        Ok(Settings {
            retention,
            late_renewal: Millis(days * 86_400_000),
            archive_bytes: archive_max_mib.map_or(u64::MAX, |mib| mib.saturating_mul(1 << 20)),
        })
    }
}

/// Port 0 selects the first free port of the controllers' range.
fn default_metrics() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn socket_address(key: &str, text: &str) -> Result<SocketAddr, JobFileError> {
    text.parse().map_err(|_| {
        invalid(key, format!("`{text}` is not an IP address with a port"))
            .with_hint("write it like `10.0.0.1:7101`, or `0.0.0.0:7101` for all interfaces")
    })
}

fn check_advertise(addresses: &str) -> Result<(), JobFileError> {
    address::check_list(addresses)
        .map_err(|error| invalid("advertise", error.to_string()).with_hint(address::HINT))
}

pub(super) fn invalid(key: &str, reason: impl Into<String>) -> JobFileError {
    JobFileError::new(jobfile::Path::of(key), reason)
}
