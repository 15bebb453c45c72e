//! `agent.toml`: the site and node of a data directory, the addresses of the controllers, and the
//! operator's description of the machine.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use specs::address;
use specs::fault::{Fault, FaultCode};
use specs::id::{GpuClass, NodeId, SiteId};
use specs::job::GPUS_PER_NODE_MAX;
use specs::jobfile::{self, Format, JobFileError, read_settings_as};
use specs::site::each_address;

use crate::data_dir::atomic_file;
use crate::error;
use crate::facts::{Attribute, Topology};

const FILE: &str = "agent.toml";

/// GPUs that an operator declares: `b200:8`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declared {
    pub class: GpuClass,
    /// 1 to [`GPUS_PER_NODE_MAX`].
    pub count: u16,
}

impl FromStr for Declared {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (class, count) = text
            .split_once(':')
            .ok_or_else(|| format!("`{text}` is not CLASS:COUNT, such as b200:8"))?;
        let class = class.parse::<GpuClass>().map_err(|error| error.to_string())?;
        let count = count.parse::<u16>().ok();
        let count = count.filter(|count| (1..=GPUS_PER_NODE_MAX).contains(&u32::from(*count)));
        let count =
            count.ok_or_else(|| format!("`{text}`: the count is not 1 to {GPUS_PER_NODE_MAX}"))?;
        Ok(Self { class, count })
    }
}

impl fmt::Display for Declared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.class, self.count)
    }
}

/// An agent's configuration, from its enrolment on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub site: SiteId,
    pub node: NodeId,
    /// `host:port` of every controller.
    pub controllers: Vec<String>,
    /// Where other nodes of a gang reach this one.
    pub address: String,
    /// Empty if the driver lists the GPUs.
    pub declared: Vec<Declared>,
    pub topology: Topology,
    pub attributes: Vec<Attribute>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    site: String,
    node: String,
    controllers: Vec<String>,
    address: String,
    #[serde(default)]
    declare: Vec<String>,
    #[serde(default)]
    topology: String,
    #[serde(default)]
    attributes: Vec<String>,
}

impl Config {
    /// Reads the file of an agent's directory; none if the directory is not enrolled.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn load(directory: &Path) -> Result<Option<Self>, Fault> {
        let path = path(directory);
        let text = match fabric_daemon::text_file::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error::disk("read", &path)(error)),
        };
        let read = read_settings_as(&text, Format::Toml, &path.to_string_lossy(), convert);
        read.map(Some).map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))
    }

    /// Stores the controllers' addresses for the next start, if they have changed.
    pub fn store_controllers(&mut self, controllers: Vec<String>, directory: &Path) {
        if controllers == self.controllers {
            return;
        }
        tracing::info!(?controllers, "the site's controllers are elsewhere");
        self.controllers = controllers;
        if let Err(fault) = self.save(directory) {
            tracing::warn!(
                %fault,
                "cannot save the controllers' new addresses; the next start will use the old ones"
            );
        }
    }

    /// Writes the file, durably.
    ///
    /// # Errors
    /// The write fails.
    pub fn save(&self, directory: &Path) -> Result<(), Fault> {
        let raw = RawConfig {
            site: self.site.to_string(),
            node: self.node.to_string(),
            controllers: self.controllers.clone(),
            address: self.address.clone(),
            declare: self.declared.iter().map(ToString::to_string).collect(),
            topology: self.topology.to_string(),
            attributes: self.attributes.iter().map(ToString::to_string).collect(),
        };
        let path = path(directory);
        let text = toml::to_string(&raw)
            .map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
        atomic_file::replace(&path, text.as_bytes()).map_err(error::disk("write", &path))
    }
}

fn path(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

fn convert(raw: RawConfig) -> Result<Config, JobFileError> {
    // One usable address is enough to learn the others, and sites of earlier releases sent
    // addresses unchecked.
    let addresses = raw.controllers.join(",");
    if !each_address(&addresses).any(|one| address::check(one).is_ok()) {
        let checked = address::check_list(&addresses);
        checked.map_err(|error| invalid("controllers", &error).with_hint(address::HINT))?;
    }
    let declared: Vec<Declared> = parse_each("declare", &raw.declare)?;
    check_declared(&declared).map_err(|error| invalid("declare", &error))?;
    Ok(Config {
        site: SiteId::new(&raw.site).map_err(|error| invalid("site", &error))?,
        node: NodeId::new(&raw.node).map_err(|error| invalid("node", &error))?,
        controllers: raw.controllers,
        address: raw.address,
        declared,
        topology: raw.topology.parse().map_err(|error: String| invalid("topology", &error))?,
        attributes: parse_each("attributes", &raw.attributes)?,
    })
}

fn parse_each<T: FromStr<Err = String>>(
    key: &str,
    texts: &[String],
) -> Result<Vec<T>, JobFileError> {
    let mut values = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let path = jobfile::Path::of(key).index(index);
        values.push(text.parse().map_err(|reason: String| JobFileError::new(path, reason))?);
    }
    Ok(values)
}

fn invalid(key: &str, reason: &dyn fmt::Display) -> JobFileError {
    JobFileError::new(jobfile::Path::of(key), reason.to_string())
}

/// Checks the total against the limit of GPUs per node.
pub fn check_declared(declared: &[Declared]) -> Result<(), String> {
    let sum: u32 = declared.iter().map(|it| u32::from(it.count)).sum();
    if sum > GPUS_PER_NODE_MAX {
        return Err(format!("{sum} GPUs are declared, and a node has at most {GPUS_PER_NODE_MAX}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn config() -> Config {
        Config {
            site: SiteId::new("berlin").unwrap(),
            node: NodeId::new("n01").unwrap(),
            controllers: vec!["127.0.0.1:7000".into()],
            address: "n01".into(),
            declared: vec!["b200:8".parse().unwrap()],
            topology: "hall=h1,rack=r07".parse().unwrap(),
            attributes: vec!["fabric=ndr".parse().unwrap()],
        }
    }

    #[test]
    fn saved_config_reads_back() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Config::load(directory.path()).unwrap(), None);
        config().save(directory.path()).unwrap();
        assert_eq!(Config::load(directory.path()).unwrap(), Some(config()));
    }

    #[test]
    fn invalid_file_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE), "site = 7").unwrap();
        let fault = Config::load(directory.path()).unwrap_err();
        assert_eq!(fault.code, FaultCode::InvalidArgument);
        assert!(fault.message.contains("agent.toml"), "{fault}");
    }

    #[test]
    fn declarations_have_a_class_and_a_count_within_limits() {
        for text in ["b200", "b200:", ":8", "b200:0", "b200:73", "B_200:8", "b200:-1"] {
            assert!(text.parse::<Declared>().is_err(), "{text}");
        }
        let two: Vec<Declared> = ["b200:72", "h100:1"].map(|it| it.parse().unwrap()).into();
        assert!(check_declared(&two[..1]).is_ok());
        assert!(check_declared(&two).is_err());
    }
}
