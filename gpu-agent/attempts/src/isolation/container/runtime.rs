//! Has `runc` or `crun` create the container's mount namespace from an OCI bundle.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{fstat, stat};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use rustix::thread::gettid;
use serde_json::{Value, json};

use super::cdi::{CdiEdits, CdiMount, GENERATE_HINT};
use super::id_map::{IdMap, IdMapping};
use super::mount_tree::MountTree;
use super::overlay::Stage;
use crate::isolation::mount_calls::{PathHandle, cover, create_like};
use crate::isolation::mount_table;
use crate::system::program::{PATH_DEFAULT, RunningProgram};

/// The time limit for the runtime and the hooks.
const CREATE_SECONDS: u32 = 120;
const CGROUPS: &str = "/sys/fs/cgroup";
/// The hooks that run before a container is started. The others never run.
const HOOKS: [&str; 3] = ["prestart", "createRuntime", "createContainer"];

/// What outlives the runtime's process.
pub(super) struct CreatedRoot {
    pub(super) mount_namespace: OwnedFd,
    pub(super) root: OwnedFd,
}

/// The runtime's state goes to `private`.
pub(super) fn create(
    runtime: &str,
    stage: &Stage,
    private: &Path,
    edits: &CdiEdits,
    ids: Option<&IdMap>,
) -> io::Result<CreatedRoot> {
    let config = config(stage, system_mounts(runtime, stage)?, edits, ids)?;
    fs::write(stage.path().join("config.json"), config.to_string())?;
    let mut command = Command::new(runtime);
    // The attempt has its own cgroups. Neither runtime can be told to ignore them altogether.
    if is_crun(runtime) {
        cover(Path::new(CGROUPS))?;
        command.arg("--cgroup-manager=disabled");
    } else {
        MountTree::of_path(Path::new(CGROUPS))?.restrict(true)?.attach_at(Path::new(CGROUPS))?;
        command.arg("--rootless=true");
    }
    let pid_file = stage.path().join("pid");
    command.arg("--root").arg(private.join("runtime"));
    command.arg("create").arg("--bundle").arg(stage.path()).arg("--pid-file").arg(&pid_file);
    command.arg("spillway").env_clear().env("PATH", PATH_DEFAULT).stdin(Stdio::null());
    let output = RunningProgram::start(&mut command).and_then(|it| it.wait(CREATE_SECONDS));
    output.and_then(|it| it.into_result()).map_err(|error| failed(runtime, &error))?;

    let pid = fs::read_to_string(pid_file)?.trim().parse().ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the runtime names no process"))?;
    let created = open_namespaces(pid, stage);
    // The process is the first of its own PID namespace, so what the hooks have left ends with it.
    kill_process(pid, Signal::KILL)?;
    // The supervisor's main thread may reap it first.
    let _ = waitpid(Some(pid), WaitOptions::empty());
    created
}

fn is_crun(runtime: &str) -> bool {
    Path::new(runtime).file_name().is_some_and(|name| name.to_string_lossy().contains("crun"))
}

fn open_namespaces(pid: Pid, stage: &Stage) -> io::Result<CreatedRoot> {
    let process = Path::new("/proc").join(pid.as_raw_pid().to_string());
    let mount_namespace = File::open(process.join("ns/mnt"))?.into();
    let root = PathHandle::open(process.join("root"))?.into_fd();
    // A running job can kill the process, and one of its own processes can then get the same id.
    if fstat(&root)?.st_dev != stat(stage.root())?.st_dev {
        return Err(io::Error::other("the runtime's process has ended"));
    }
    Ok(CreatedRoot { mount_namespace, root })
}

fn failed(runtime: &str, error: &io::Error) -> io::Error {
    let text = error.to_string();
    // runc prints its errors as log lines.
    let message = text.split_once("msg=").map_or(&*text, |(_, rest)| rest.trim_matches('"'));
    io::Error::other(format!("{runtime}: {message}"))
}

/// The supervisor's `/proc`, and the staged `/sys` and `/dev`.
fn system_mounts(runtime: &str, stage: &Stage) -> io::Result<Vec<Value>> {
    let mut mounts = vec![
        bind_mount(Path::new("/proc"), "/proc"),
        bind_mount(&stage.path().join("sys"), "/sys"),
        bind_mount(&stage.path().join("dev"), "/dev"),
    ];
    if !is_crun(runtime) {
        return Ok(mounts);
    }
    // In a user namespace, crun 1.8 binds only the topmost mount of a tree.
    let mut sources: Vec<PathBuf> = mount_table::read().into_iter().map(|it| it.point).collect();
    sources.sort_unstable();
    sources.dedup();
    for source in &sources {
        let Ok(below) = source.strip_prefix(stage.path()) else { continue };
        let is_wanted = below.starts_with("dev") || below.starts_with("sys/fs/cgroup");
        if is_wanted && below != Path::new("dev") && source.exists() {
            mounts.push(bind_mount(source, &format!("/{}", below.display())));
        }
    }
    Ok(mounts)
}

/// The tasks join the namespaces of the attempt's network and host name themselves.
fn config(
    stage: &Stage,
    mut mounts: Vec<Value>,
    edits: &CdiEdits,
    ids: Option<&IdMap>,
) -> io::Result<Value> {
    let mut cdi_mounts: Vec<&CdiMount> = edits.mounts.iter().collect();
    cdi_mounts.sort_by_key(|mount| Path::new(&mount.container_path).components().count());
    for (number, mount) in cdi_mounts.into_iter().enumerate() {
        mounts.push(cdi_mount(mount, &stage.path().join(format!("cdi-{number}")))?);
    }
    let mut hooks = json!({});
    for name in HOOKS {
        let named = edits.hooks.iter().filter(|hook| hook.hook_name == name);
        let named =
            named.map(|hook| json!({ "path": hook.path, "args": hook.args, "env": hook.env }));
        hooks[name] = named.collect();
    }
    let mut namespaces = vec![json!({ "type": "mount" }), json!({ "type": "pid" })];
    let mut linux = json!({});
    if let Some(ids) = ids {
        // runc 1.2 would take the ids of the process that a path below `/proc` names.
        let path = stage.path().join("user-namespace");
        let fd = ids.namespace.as_raw_fd();
        // Under the Landlock rules of a running gang, the runtime cannot inspect the main thread.
        symlink(format!("/proc/{}/fd/{fd}", gettid().as_raw_pid()), &path)?;
        namespaces.push(json!({ "type": "user", "path": path }));
        linux["uidMappings"] = mappings(ids.uids);
        linux["gidMappings"] = mappings(ids.gids);
    }
    linux["namespaces"] = namespaces.into();
    Ok(json!({
        "ociVersion": "1.0.2",
        "root": { "path": stage.root() },
        // The runtime requires a program that exists, but never starts it.
        "process": { "cwd": "/", "args": ["/proc/self/exe"], "env": ["HOME=/"], "user": { "uid": 0, "gid": 0 } },
        "mounts": mounts,
        "hooks": hooks,
        "linux": linux,
    }))
}

fn bind_mount(source: &Path, target: &str) -> Value {
    json!({ "type": "bind", "source": source, "destination": target, "options": ["rbind"] })
}

/// A file of the driver is staged first: in a user namespace, the runtime may be unable to reach it
/// or to change its flags.
fn cdi_mount(mount: &CdiMount, staged: &Path) -> io::Result<Value> {
    let CdiMount { host_path, container_path, kind, options } = mount;
    if !mount.is_bind() {
        return Ok(json!({
            "type": kind, "source": host_path, "destination": container_path, "options": options,
        }));
    }
    let tree = MountTree::of_path(host_path).map_err(|error| {
        let path = host_path.display();
        io::Error::other(format!("its CDI file is outdated: `{path}`: {error}; {GENERATE_HINT}"))
    })?;
    create_like(host_path, staged)?;
    tree.restrict(options.iter().any(|option| option == "ro"))?.attach_at(staged)?;
    Ok(bind_mount(staged, container_path))
}

fn mappings(mapping: IdMapping) -> Value {
    json!([
        { "containerID": 0, "hostID": mapping.root, "size": 1 },
        { "containerID": 1, "hostID": mapping.others.first, "size": mapping.others.count },
    ])
}
