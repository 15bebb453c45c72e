//! The calls of Podman, on a storage of the agent's own.

use std::env;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::json;
use specs::wire::image::RegistryCredential;

use crate::system::program::{self, RunningProgram};

/// The agent's variables that Podman gets. All others are removed, so that no job uses the logins
/// of root.
const PASSED_VARIABLES: [&str; 11] = [
    "PATH",
    "CONTAINERS_REGISTRIES_CONF",
    "DOCKER_HOST",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];
/// Podman waits for the storage's lock while another pull unpacks a large layer.
const WAIT_SECONDS: u32 = 1_800;

specs::message! {
    /// What a container needs to know of an image in the storage.
    #[derive(Default)]
    pub struct StoredImage {
        1 => id: String,
        2 => digest: String,
        /// The names of its layers in the storage, the topmost first.
        3 => layers: Vec<String>,
        /// `NAME=VALUE`
        4 => env: Vec<String>,
        /// The entry point with its default arguments.
        5 => command: Vec<String>,
        6 => workdir: String,
        7 => architecture: String,
        /// How many words of `command` are the entry point; none in a record of an earlier release.
        8 => entry_words: Option<u32>,
    }
}

pub(crate) struct Podman {
    program: PathBuf,
    storage: PathBuf,
    /// For locks and other state that a reboot clears.
    run_directory: PathBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspection {
    id: String,
    digest: String,
    architecture: String,
    config: Option<ImageConfig>,
    graph_driver: GraphDriver,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase")]
struct ImageConfig {
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    working_dir: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GraphDriver {
    data: Option<LayerDirectories>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct LayerDirectories {
    upper_dir: String,
    /// Separated by `:`.
    lower_dir: String,
}

impl Podman {
    pub(crate) const PROGRAM: &str = "podman";

    pub(super) fn new(storage: PathBuf, run_directory: PathBuf) -> io::Result<Self> {
        let Some(program) = program::find(Self::PROGRAM) else {
            return Err(io::Error::other("Podman is not installed"));
        };
        Ok(Self { program, storage, run_directory })
    }

    /// Starts a pull, which prints the image's id. `source` begins with a transport. Downloads go
    /// to `scratch`.
    pub(super) fn pull(
        &self,
        source: &str,
        login: Option<RegistryAuth<'_>>,
        scratch: &Path,
    ) -> io::Result<RunningProgram> {
        let mut auths = json!({});
        if let Some(RegistryAuth { registry, credential }) = login {
            let pair = format!("{}:{}", credential.username, credential.password.0);
            auths[registry] = json!({ "auth": BASE64_STANDARD.encode(pair.as_bytes()) });
        }
        let mut auth_file = program::memory_file()?;
        auth_file.write_all(json!({ "auths": auths }).to_string().as_bytes())?;
        let mut command = self.command();
        // Only the debug log shows a rate limit before Podman has retried for two minutes.
        command.args([
            "--log-level=debug",
            "pull",
            "--quiet",
            "--authfile",
            "/proc/self/fd/0",
            source,
        ]);
        RunningProgram::start(command.stdin(auth_file).env("TMPDIR", scratch).current_dir(scratch))
    }

    pub(super) fn inspect(&self, id: &str) -> io::Result<StoredImage> {
        let text = self.run(&["image", "inspect", "--format", "json", &format!("sha256:{id}")])?;
        let [found]: [Inspection; 1] = serde_json::from_str(&text)?;
        if found.id != id {
            return Err(io::Error::other("Podman describes another image"));
        }
        let config = found.config.unwrap_or_default();
        let LayerDirectories { upper_dir, lower_dir } = found.graph_driver.data.unwrap_or_default();
        let directories = upper_dir.split(':').chain(lower_dir.split(':'));
        let layers = directories.filter_map(|it| it.strip_suffix("/diff")?.rsplit('/').next());
        // `ENTRYPOINT [""]` clears the entry point of the base image.
        let entrypoint = config.entrypoint.filter(|words| words != &[""]);
        Ok(StoredImage {
            id: found.id,
            digest: found.digest,
            layers: layers.map(str::to_owned).collect(),
            env: config.env.unwrap_or_default(),
            entry_words: u32::try_from(entrypoint.as_ref().map_or(0, Vec::len)).ok(),
            command: entrypoint.into_iter().chain(config.cmd).flatten().collect(),
            workdir: config.working_dir.unwrap_or_default(),
            architecture: found.architecture,
        })
    }

    /// Without `--no-prune`, Podman would also remove untagged base images, which may be in use.
    pub(super) fn remove(&self, id: &str) -> io::Result<()> {
        self.run(&["rmi", "--force", "--no-prune", &format!("sha256:{id}")]).map(drop)
    }

    fn run(&self, arguments: &[&str]) -> io::Result<String> {
        RunningProgram::start(self.command().args(arguments))?.wait(WAIT_SECONDS)?.into_result()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().stdin(Stdio::null()).current_dir("/");
        for name in PASSED_VARIABLES {
            command.envs(env::var_os(name).map(|value| (name, value)));
        }
        command.env("HOME", &self.run_directory);
        command.arg("--root").arg(&self.storage);
        command.arg("--runroot").arg(&self.run_directory);
        command.arg("--tmpdir").arg(self.run_directory.join("libpod"));
        command.args(["--storage-driver=overlay", "--storage-opt=overlay.skip_mount_home=true"]);
        command.args(["--events-backend=none", "--cgroup-manager=cgroupfs"]);
        command
    }
}

/// A login, and the registry that it is for.
#[derive(Clone, Copy)]
pub(super) struct RegistryAuth<'a> {
    pub(super) registry: &'a str,
    pub(super) credential: &'a RegistryCredential,
}
