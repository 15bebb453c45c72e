//! The configuration file: its contents, its path, and atomic changes to it.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use fabric_quic::atomic_file::{self, Flush, PRIVATE_MODE};
use federation_client::display::joined;
use federation_state::state::access::FIRST_ADMIN;
use serde::{Deserialize, Serialize};
use specs::address;
use specs::fault::FaultCode;
use specs::jobfile::shell_syntax::refuse_in_path;
use specs::jobfile::{self, Format as FileFormat, JobFileError, closest, read_settings_as};
use specs::site::each_address;

use crate::error::{Failure, Outcome};
use crate::input_file;
use crate::options::Global;

/// Largest configuration that is read, in bytes.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The contents of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The context that is used when none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

impl Config {
    /// Reads the file; an absent one is empty.
    pub fn load(path: &Path) -> Outcome<Self> {
        Self::read(path, Ok)
    }

    /// Reads the file, and checks the context that the command uses. Other contexts may be wrong.
    pub(crate) fn load_for_use(path: &Path, global: &Global) -> Outcome<Self> {
        Self::read(path, |config| config.check_chosen(global).map(|()| config))
    }

    fn read(path: &Path, check: impl FnOnce(Self) -> Result<Self, JobFileError>) -> Outcome<Self> {
        if fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(Self::default());
        }
        let text = input_file::read_text(path, CONFIG_BYTES_MAX)?;
        Ok(read_settings_as(&text, FileFormat::Toml, &input_file::name(path), check)?)
    }

    fn check_chosen(&self, global: &Global) -> Result<(), JobFileError> {
        let Ok((name, context)) = self.pick(global.context.as_deref()) else { return Ok(()) };
        let key = jobfile::Path::of("contexts").key(name);
        if !context.credentials.exists() {
            let credentials = context.credentials.to_string_lossy();
            refuse_in_path(&key.clone().key("credentials"), &credentials)?;
        }
        // One usable address is enough to reach the site.
        let servers = context.servers.join(",");
        let is_reachable = each_address(&servers).any(|one| address::check(one).is_ok());
        if is_reachable || servers.is_empty() || !global.server.is_empty() {
            return Ok(());
        }
        address::check_list(&servers).map_err(|error| {
            JobFileError::new(key.key("servers"), error.to_string()).with_hint(address::HINT)
        })
    }

    /// Edits the file under a lock. A crash leaves either the old or the new contents.
    pub fn change(path: &Path, edit: impl FnOnce(&mut Self)) -> Outcome<()> {
        let _lock = lock(path).map_err(|error| Failure::file("write", path, &error))?;
        let mut config = Self::load(path)?;
        edit(&mut config);
        let text =
            toml::to_string(&config).map_err(|error| Failure::internal(error.to_string()))?;
        atomic_file::replace(path, &beside(path, ".tmp"), PRIVATE_MODE, Flush::All, text.as_bytes())
            .map_err(|error| Failure::file("write", path, &error))
    }

    /// The context that a command uses, by name.
    pub fn pick(&self, named: Option<&str>) -> Outcome<(&str, &Context)> {
        let Some(name) = named.or(self.current.as_deref()) else {
            return Err(Failure::usage("no context is selected").with_hint(self.known_hint()));
        };
        let found = self.contexts.get_key_value(name).ok_or_else(|| {
            let message = format!("there is no context `{name}`");
            let hint = match closest(name, self.contexts.keys().map(String::as_str)) {
                Some(close) => format!("did you mean `{close}`? ({})", self.known_hint()),
                None => self.known_hint(),
            };
            Failure::new(FaultCode::NotFound, message).with_hint(hint)
        })?;
        Ok((found.0, found.1))
    }

    fn known_hint(&self) -> String {
        if self.contexts.is_empty() {
            return "log in with `federation login -`, set SPILLWAY_TOKEN, or create a site with `federation dev` or `federation init`".to_owned();
        }
        format!("known: {}", joined(&self.contexts.keys().collect::<Vec<_>>()))
    }
}

/// How one user connects to one site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// `host:port` of controllers. Any one of them is enough.
    pub servers: Vec<String>,
    /// A directory with the user's certificate chain, `<user>.pem`, and key, `<user>.key`. The
    /// chain ends at the site's authority, and only that is trusted.
    pub credentials: PathBuf,
    pub user: String,
}

impl Context {
    /// The context of the administrator, with credentials in a new controller's directory.
    pub fn of_admin(addresses: &str, credentials: &Path) -> Self {
        Self {
            servers: each_address(addresses).map(str::to_owned).collect(),
            credentials: credentials.to_owned(),
            user: FIRST_ADMIN.into(),
        }
    }
}

/// The context that a command connects with.
#[derive(Debug, Clone)]
pub struct UsedContext {
    pub(crate) config: PathBuf,
    pub(crate) name: String,
    /// While a server runs, the name may be given to a context for another site.
    pub(crate) credentials: PathBuf,
}

impl UsedContext {
    /// Adds the addresses of controllers that the context lacks.
    pub fn add_servers(&self, addresses: &[String]) -> Outcome<()> {
        Config::change(&self.config, |config| {
            let context = config.contexts.get_mut(&self.name);
            let Some(context) = context.filter(|it| it.credentials == self.credentials) else {
                return;
            };
            for address in addresses.iter().flat_map(|address| each_address(address)) {
                if !context.servers.iter().any(|server| server == address) {
                    context.servers.push(address.to_owned());
                }
            }
        })
    }
}

/// The path of the configuration file: the explicit one, or the default.
pub(crate) fn path(
    explicit: Option<&Path>,
    config_home: Option<PathBuf>,
    home: Option<PathBuf>,
) -> Outcome<PathBuf> {
    if let Some(path) = explicit {
        return Ok(path.to_owned());
    }
    let base = config_home
        .filter(|path| path.is_absolute())
        .or_else(|| home.map(|home| home.join(".config")))
        .ok_or_else(|| {
            Failure::usage("cannot locate the configuration file: HOME is not set")
                .with_hint("name a file with --config or SPILLWAY_CONFIG")
        })?;
    Ok(base.join("spillway/config.toml"))
}

/// Locks the configuration at `path` until the returned file is dropped.
fn lock(path: &Path) -> io::Result<File> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let file =
        OpenOptions::new().create(true).append(true).mode(0o600).open(beside(path, ".lock"))?;
    file.lock()?;
    Ok(file)
}

pub fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_path_is_below_the_config_home() {
        let at = |explicit: Option<&str>, config_home: Option<&str>, home: Option<&str>| {
            path(explicit.map(Path::new), config_home.map(Into::into), home.map(Into::into))
        };
        assert_eq!(at(Some("x"), Some("/c"), Some("/h")).unwrap(), Path::new("x"));
        assert_eq!(at(None, Some("/c"), None).unwrap(), Path::new("/c/spillway/config.toml"));
        assert_eq!(
            at(None, Some("c"), Some("/h")).unwrap().parent().unwrap(),
            Path::new("/h/.config/spillway")
        );
        assert!(at(None, None, None).is_err());
    }
}
