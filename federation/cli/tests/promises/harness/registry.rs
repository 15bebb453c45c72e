//! A container registry on the loopback interface, with a password, and nodes that pull from it.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::cluster::{CommandResult, FEDERATION, PATIENCE, Site, World, free_address};
use super::process::{Daemon, await_that};

/// The name in images and logins. It is never resolved: each node has the registry as its proxy.
pub(crate) const HOST: &str = "registry.test";
const USERNAME: &str = "ada";
pub(crate) const PASSWORD: &str = "only-for-this-test";
/// The bcrypt hash of [`PASSWORD`].
const PASSWORD_HASH: &str = "$2y$04$f2BwydGEqoqdqtIGFYFDUOwNJ0c9VbehU/aMo/p96O/iwYz0FQNpS";
const BUILD: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../gpu-agent/daemon/tests/images/build.sh");
const CDI_FILE: &str = r#"{"kind": "nvidia.com/gpu", "devices": [{"name": "0"}, {"name": "1"}]}"#;

pub(crate) struct Registry<'w> {
    world: &'w World,
    pub(crate) address: String,
    pub(crate) daemon: Daemon,
}

/// Forwards connections to a registry, and can hold back or replace its answers.
pub(crate) struct Gate {
    pub(crate) address: String,
    state: Arc<GateState>,
}

struct GateState {
    is_closed: AtomicBool,
    /// Requests that have arrived while the gate was closed.
    held: AtomicUsize,
    /// The status and the message with which requests for manifests are refused.
    refusal: Mutex<Option<[&'static str; 2]>>,
}

/// Skips the test if it cannot.
pub(crate) fn can_run_containers() -> bool {
    let check = "for tool in podman runc skopeo docker-registry /bin/busybox; do command -v $tool || exit; done
            ! ldd /bin/busybox && test $(id -u) = 0 && unshare --mount true";
    let can = Command::new("sh").args(["-c", check]).output().unwrap().status.success();
    if !can {
        federation_harness::skip(
            "needs root, podman, runc, skopeo, docker-registry and busybox-static",
        );
    }
    can
}

/// Builds an OCI archive from busybox and a layer that `commands` fill. `config` is JSON.
pub(crate) fn build_image(archive: &str, config: &str, commands: &str) {
    let built = Command::new(BUILD).args([archive, config, "add_busybox", commands]).status();
    assert!(built.unwrap().success());
}

impl<'w> Registry<'w> {
    /// `None` if this machine cannot run containers.
    pub(crate) fn start(world: &'w World) -> Option<Self> {
        let users = world.file(&format!("{USERNAME}:{PASSWORD_HASH}\n"));
        Self::start_with(world, &format!("auth: {{htpasswd: {{realm: test, path: {users}}}}}"))
    }

    /// Without further `settings`, the registry needs no login.
    pub(crate) fn start_with(world: &'w World, settings: &str) -> Option<Self> {
        if !can_run_containers() {
            return None;
        }
        let address = free_address();
        let config = world.file(&format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{address}'}}\n\
             {settings}\n",
            world.text("registry")
        ));
        let program = Path::new("docker-registry");
        let daemon = Daemon::new("registry", program, &["serve", &config], &world.config());
        fs::create_dir(world.path("cdi")).unwrap();
        fs::write(world.path("cdi/nvidia.json"), CDI_FILE).unwrap();
        let mut registry = Self { world, address, daemon };
        registry.serve();
        Some(registry)
    }

    pub(crate) fn serve(&mut self) {
        self.daemon.start();
        await_that("the registry listens", PATIENCE, || TcpStream::connect(&self.address).is_ok());
    }

    /// Builds an image from busybox and a layer that `commands` fill. Returns its digest.
    pub(crate) fn push(&self, name: &str, commands: &str) -> String {
        let archive = self.world.text("image.tar");
        build_image(&archive, "{}", commands);
        let auth = self.world.text("auth.json");
        let mut login = Command::new("skopeo");
        login.args(["login", "--tls-verify=false", "--authfile", &auth, "-u", USERNAME]);
        with_input(login.args(["--password-stdin", &self.address]), PASSWORD).success();
        let digest = self.world.text("digest");
        let mut copy = Command::new("skopeo");
        copy.args([
            "copy",
            "--dest-tls-verify=false",
            "--authfile",
            &auth,
            "--digestfile",
            &digest,
        ]);
        copy.arg(format!("oci-archive:{archive}")).arg(format!("docker://{}/{name}", self.address));
        CommandResult::from(copy.output().unwrap()).success();
        fs::remove_file(auth).unwrap();
        fs::read_to_string(digest).unwrap()
    }

    /// Removes the topmost layer from a repository, whose manifest with this digest still names it.
    pub(crate) fn unlink_top_layer(&self, name: &str, digest: &str) {
        let root = self.world.path("registry/docker/registry/v2");
        let hash = digest.trim_start_matches("sha256:");
        let manifest = fs::read(root.join(format!("blobs/sha256/{}/{hash}/data", &hash[..2])));
        let manifest: Value = serde_json::from_slice(&manifest.unwrap()).unwrap();
        let layer = manifest["layers"][1]["digest"].as_str().unwrap().replace(':', "/");
        fs::remove_dir_all(root.join(format!("repositories/{name}/_layers/{layer}"))).unwrap();
    }

    pub(crate) fn log_in(&self, site: &Site<'_>, password: &str, args: &[&str]) -> CommandResult {
        let login = ["--context", site.name(), "registry", "login", HOST, "-u", USERNAME];
        with_input(
            &mut self.world.command(Path::new(FEDERATION), &[&login, args].concat()),
            password,
        )
    }

    /// Adds a node with two GPUs that reaches the registry at `address`.
    pub(crate) fn add_node(&self, site: &mut Site<'_>, node: &str, address: &str, args: &[&str]) {
        let rule = format!("[[registry]]\nlocation = '{HOST}'\ninsecure = true\n");
        let cdi = self.world.text("cdi");
        let args = [&["--declare=b200:2", "--cdi-dirs", &cdi], args].concat();
        let agent = site.agent_with(node, &args);
        let mut agent = agent.with("CONTAINERS_REGISTRIES_CONF", self.world.file(&rule).into());
        for name in ["HTTP_PROXY", "HTTPS_PROXY"] {
            agent = agent.with(name, format!("http://{address}").into());
        }
        let token = self.world.file(&site.run_with_retries(&["node", "enroll", node]));
        agent.start_with(&["--token-file", &token]);
        site.agents.push(agent);
        await_that("the node is ready", PATIENCE, || {
            let shown = site.run(&["node", "show", node, "-o", "json"]).out;
            let shown: Value = serde_json::from_str(&shown).unwrap_or_default();
            shown["state"] == "ready" && shown["containers"]["runs_images"] == true
        });
    }

    /// How many manifests the registry has sent.
    pub(crate) fn manifest_requests(&self) -> usize {
        let log = self.daemon.log_text();
        log.lines().filter(|line| line.contains("\"GET ") && line.contains("/manifests/")).count()
    }

    /// How many blobs the registry has sent.
    pub(crate) fn downloads(&self) -> usize {
        let log = self.daemon.log_text();
        let requests =
            log.lines().filter(|line| line.contains("\"GET ") && line.contains("/blobs/"));
        requests.filter(|line| line.contains("\" 200 ")).count()
    }
}

impl Gate {
    pub(crate) fn closed(registry: &Registry<'_>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(GateState {
            is_closed: true.into(),
            held: 0.into(),
            refusal: Mutex::default(),
        });
        let shared = state.clone();
        let target = registry.address.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = shared.clone();
                let target = target.clone();
                thread::spawn(move || state.forward(client, &target));
            }
        });
        Self { address, state }
    }

    pub(crate) fn await_request(&self) {
        await_that("a request arrives", PATIENCE, || self.state.held.load(Ordering::SeqCst) > 0);
    }

    /// Answers requests for manifests with a status such as `429 Too Many Requests`, and a message.
    pub(crate) fn refuse(&self, refusal: Option<[&'static str; 2]>) {
        *self.state.refusal.lock().unwrap() = refusal;
    }

    pub(crate) fn open(&self) {
        self.state.is_closed.store(false, Ordering::SeqCst);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.open();
    }
}

impl GateState {
    /// Podman tries TLS first. That is not held, because it has a timeout of its own.
    fn forward(&self, mut client: TcpStream, target: &str) -> io::Result<()> {
        let mut first = [0];
        client.read_exact(&mut first)?;
        if first == *b"G" && self.is_closed.load(Ordering::SeqCst) {
            self.held.fetch_add(1, Ordering::SeqCst);
            while self.is_closed.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(10));
            }
        }
        if first == *b"G"
            && let Some([status, message]) = *self.refusal.lock().unwrap()
        {
            return refuse_manifest(client, status, message);
        }
        let mut server = TcpStream::connect(target)?;
        server.write_all(&first)?;
        let mut answers = server.try_clone()?;
        let mut to_client = client.try_clone()?;
        thread::spawn(move || {
            io::copy(&mut answers, &mut to_client).and(to_client.shutdown(Shutdown::Both))
        });
        io::copy(&mut client, &mut server).and(server.shutdown(Shutdown::Both))
    }
}

/// Answers one request, of which the first byte has been read.
fn refuse_manifest(mut client: TcpStream, status: &str, message: &str) -> io::Result<()> {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let status = if head.concat().contains("/manifests/") { status } else { "200 OK" };
    let body = format!(r#"{{"errors": [{{"code": "DENIED", "message": "{message}"}}]}}"#);
    let headers = format!(
        "Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close",
        body.len()
    );
    write!(client, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}")
}

/// Runs a command with these lines as its standard input.
pub(crate) fn with_input(command: &mut Command, input: &str) -> CommandResult {
    let (reader, mut writer) = io::pipe().unwrap();
    writeln!(writer, "{input}").unwrap();
    drop(writer);
    command.stdin(reader).output().unwrap().into()
}
