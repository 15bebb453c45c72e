//! The shell command and the variables with which a node starts a task. The shell does all that
//! depends on the node, so older supervisors need to know nothing about it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::ToSocketAddrs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use federation_slurm::step::{JobStep, StepJob, StepRequest, StepTask};
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit, umask};
use specs::codec::Blob;
use specs::shell::{single_quoted, single_quoted_bytes};

use super::console::report;
use crate::remote_shell::PATH_VARIABLE;
use crate::remote_shell::channel::{GangAccess, RemoteCommand, Variable};
use crate::slurm::step_runtime::StepRuntime;

const DEVICES: &str = "CUDA_VISIBLE_DEVICES";
/// `--export` passes the variables with these prefixes in every case.
const ALWAYS_EXPORTED: [&str; 2] = ["SLURM", "SPILLWAY_"];
/// `spillway_pick LIST POSITION...` selects entries of a list with commas.
const PICK: &str = r#"spillway_pick() { spillway_all=$1,; spillway_picked=; shift
for spillway_at in "$@"; do spillway_rest=$spillway_all
while [ "$spillway_at" -gt 0 ]; do spillway_rest=${spillway_rest#*,}; spillway_at=$((spillway_at - 1)); done
spillway_picked=${spillway_picked:+$spillway_picked,}${spillway_rest%%,*}; done; }
"#;
/// These commands apply the output of a task prolog.
const APPLY_PROLOG: &str = r#"while IFS= read -r spillway_line; do case $spillway_line in
"export "*) export "${spillway_line#export }";;
"unset "*) unset "${spillway_line#unset }";;
"print "*) printf '%s\n' "${spillway_line#print }";;
esac; done <<END
$spillway_prolog
END
"#;
const LIMITS: [ShellLimit; 7] = [
    ShellLimit { name: "AS", resource: Resource::As, flag: 'v', unit: 1_024 },
    ShellLimit { name: "CPU", resource: Resource::Cpu, flag: 't', unit: 1 },
    ShellLimit { name: "DATA", resource: Resource::Data, flag: 'd', unit: 1_024 },
    ShellLimit { name: "MEMLOCK", resource: Resource::Memlock, flag: 'l', unit: 1_024 },
    ShellLimit { name: "NOFILE", resource: Resource::Nofile, flag: 'n', unit: 1 },
    ShellLimit { name: "RSS", resource: Resource::Rss, flag: 'm', unit: 1_024 },
    ShellLimit { name: "STACK", resource: Resource::Stack, flag: 's', unit: 1_024 },
];

/// A resource limit for which all shells have the same flag and unit.
struct ShellLimit {
    name: &'static str,
    resource: Resource,
    flag: char,
    unit: u64,
}

/// What all tasks of a step take over from the caller of `srun`.
pub(super) struct TaskTemplate {
    pub directory: PathBuf,
    /// The variables that differ from those with which the job has started.
    changed: Vec<Variable>,
    /// Shell commands that remove variables, and set the umask and the limits.
    settings: String,
    prolog: String,
    /// The words before the program.
    prefix: Vec<OsString>,
    selects_gpus: bool,
}

impl TaskTemplate {
    pub(super) fn new(
        request: &StepRequest,
        access: &GangAccess,
        job: &StepJob,
    ) -> Result<Self, String> {
        let current = std::env::current_dir()
            .map_err(|it| format!("cannot read the current directory: {it}"))?;
        let directory = request.value("chdir").map(|path| current.join(path)).unwrap_or(current);
        let mut environment = exported(request, access);
        let selects_gpus =
            job.script.resources.is_some() && restore_devices(&mut environment, request, job);
        let mask = umask(Mode::empty());
        umask(mask);
        environment.insert("SLURM_UMASK".into(), format!("{:04o}", mask.bits()).into());
        let address = job.hosts.get(access.own_rank as usize).map(|host| ip_address(host));
        for name in ["SLURM_LAUNCH_NODE_IPADDR", "SLURM_SRUN_COMM_HOST"] {
            environment.insert(name.into(), address.clone().unwrap_or_default().into());
        }
        let names = access.task_variables.iter().filter_map(|it| str::from_utf8(&it.name.0).ok());
        let removed =
            names.filter(|name| !environment.contains_key(OsStr::new(name)) && is_identifier(name));
        let mut settings: String = removed.flat_map(|name| ["unset ", name, "; "]).collect();
        settings += &format!("umask {:o}; {}", mask.bits(), limit_commands(request));
        // `/bin/sh` drops such variables, among them the exported function `module`.
        let odd = environment.iter().filter(|(name, _)| !is_identifier(&name.to_string_lossy()));
        let mut prefix: Vec<OsString> =
            odd.map(|(name, value)| [name.as_os_str(), value].join(OsStr::new("="))).collect();
        prefix.splice(..0, (!prefix.is_empty()).then(|| "env".into()));
        let variables = environment.iter().map(|(name, value)| Variable::new(name, value));
        let changed = variables.filter(|it| !access.task_variables.contains(it)).collect();
        let prolog = request.value("task-prolog").map_or_else(String::new, |path| {
            let program = single_quoted(&locate(OsStr::new(path), &directory).to_string_lossy());
            format!("spillway_prolog=$({program} </dev/null) || exit\n{APPLY_PROLOG}")
        });
        Ok(Self { directory, changed, settings, prolog, prefix, selects_gpus })
    }

    pub(super) fn command(
        &self,
        step: &JobStep,
        task: &StepTask,
        words: &[OsString],
        runtime: &StepRuntime,
    ) -> RemoteCommand {
        let mut line = self.settings.clone().into_bytes();
        if let Some(gpus) = task.gpus.as_ref().filter(|_| self.selects_gpus) {
            line.extend(gpu_commands(gpus).as_bytes());
        }
        line.extend(b"cd ");
        line.extend(single_quoted_bytes(self.directory.as_os_str().as_bytes()));
        line.extend(format!(" || exit; export SLURM_TASK_PID=$$; {}exec", self.prolog).as_bytes());
        let program = words.first().map(|word| {
            if runtime.has_container() { word.clone() } else { locate(word, &self.directory) }
        });
        let prefix = self.prefix.iter().chain(&runtime.prefix);
        for word in prefix.chain(&program).chain(words.iter().skip(1)) {
            line.push(b' ');
            line.extend(single_quoted_bytes(word.as_bytes()));
        }
        let mut variables = [self.changed.as_slice(), &runtime.variables].concat();
        for (name, value) in step.variables(task) {
            variables.push(Variable::new(name.as_ref(), value.as_ref()));
        }
        RemoteCommand {
            variables,
            step: task.gpus.is_some().then_some(step.id),
            ..shell_command(line)
        }
    }
}

pub(super) fn shell_command(line: Vec<u8>) -> RemoteCommand {
    let client_path = std::env::var(PATH_VARIABLE).unwrap_or_default();
    RemoteCommand {
        line: Blob(line),
        variables: Vec::new(),
        client_path,
        is_step: true,
        step: None,
    }
}

/// Without `ALL`, the tasks keep what the node has set for the job, such as `PATH` and secrets.
fn exported(request: &StepRequest, access: &GangAccess) -> BTreeMap<OsString, OsString> {
    let mut environment: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    if !request.export.copies_all {
        environment.retain(|name, _| is_always_exported(name));
        for Variable { name, value } in &access.task_variables {
            let name = OsStr::from_bytes(&name.0);
            if !is_always_exported(name)
                && !access.submitted_names.iter().any(|it| name == it.as_str())
            {
                environment.insert(name.into(), OsStr::from_bytes(&value.0).into());
            }
        }
    }
    for (name, value) in &request.export.variables {
        let own = std::env::var_os(name);
        let given = value.as_ref().map(OsString::from);
        // Slurm gives the caller's value precedence after `ALL`.
        let value = if request.export.copies_all { own.or(given) } else { given.or(own) };
        environment.extend(value.map(|value| (name.into(), value)));
    }
    environment
}

fn is_always_exported(name: &OsStr) -> bool {
    ALWAYS_EXPORTED.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
}

/// Makes each node select from its own list of GPUs. Returns false if the script's own choice of
/// GPUs applies instead.
fn restore_devices(
    environment: &mut BTreeMap<OsString, OsString>,
    request: &StepRequest,
    job: &StepJob,
) -> bool {
    let of_job = job.variables.get(DEVICES).map(OsString::from).unwrap_or_default();
    let is_nested = environment.contains_key(OsStr::new("SLURM_STEP_ID"));
    let is_chosen =
        !is_nested && environment.get(OsStr::new(DEVICES)).is_some_and(|own| *own != of_job);
    if is_chosen && request.has("overlap") {
        return false;
    }
    if is_chosen && !request.has("quiet") {
        report(&format!(
            "note: the step's GPUs replace the script's {DEVICES}; --overlap keeps it"
        ));
    }
    environment.insert(DEVICES.into(), of_job);
    true
}

fn gpu_commands(of_task: &[u32]) -> String {
    if of_task.is_empty() {
        return format!("export {DEVICES}=; unset SLURM_STEP_GPUS SLURM_GPUS_ON_NODE; ");
    }
    let visible = pick_command(DEVICES, DEVICES, of_task);
    let held = pick_command("SLURM_STEP_GPUS", "{SLURM_JOB_GPUS:-$SPILLWAY_GPUS}", of_task);
    format!("{PICK}{visible}{held}")
}

fn pick_command(variable: &str, list: &str, positions: &[u32]) -> String {
    let positions: Vec<String> = positions.iter().map(u32::to_string).collect();
    format!(
        "spillway_pick \"${list}\" {}; export {variable}=\"$spillway_picked\"; ",
        positions.join(" ")
    )
}

fn ip_address(host: &str) -> String {
    let addresses = (host.trim_matches(['[', ']']), 0).to_socket_addrs().into_iter().flatten();
    let best =
        addresses.map(|address| address.ip()).min_by_key(|ip| [ip.is_loopback(), ip.is_ipv6()]);
    // Other nodes cannot use the loopback address that many machines have for their own name.
    best.filter(|ip| !ip.is_loopback()).map_or_else(|| host.to_owned(), |ip| ip.to_string())
}

fn is_identifier(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Slurm also looks for a program in the working directory.
fn locate(program: &OsStr, directory: &Path) -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_on_path = std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    let is_local = !is_on_path && directory.join(program).is_file();
    if is_local { Path::new(".").join(program).into() } else { program.into() }
}

fn limit_commands(request: &StepRequest) -> String {
    let default = if request.has("propagate") { "ALL" } else { "NOFILE,STACK" };
    let names = request.value("propagate").unwrap_or(default).to_ascii_uppercase();
    let mut commands = String::new();
    for ShellLimit { name, resource, flag, unit } in LIMITS {
        if names.split(',').any(|given| given == name || given == "ALL") {
            let value = getrlimit(resource)
                .current
                .map_or("unlimited".into(), |it| (it / unit).to_string());
            commands += &format!("ulimit -S{flag} {value} 2>/dev/null; ");
        }
    }
    commands
}
