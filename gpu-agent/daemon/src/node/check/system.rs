//! Checks the settings of the operating system. The functions may block.

use std::fs;
use std::path::Path;

use fabric_daemon::systemd;
use gpu_agent_attempts::files;
use gpu_agent_attempts::isolation::systemd_unit;
use gpu_agent_machine::network;
use rustix::process::{Resource, getrlimit};
use specs::wire::node::NodeCheck;

use super::finding::CheckResult;

const SERVICE: &str = "spillway-agent.service";
/// The defaults of Linux. Anything less was lowered by someone.
const LOCKED_BYTES_MIN: u64 = 8 << 20;
const OPEN_FILES_MIN: u64 = 4_096;
const NEEDRESTART: &str = "/etc/needrestart";

/// The resource limits that jobs inherit from the agent. None is unlimited.
pub(crate) struct ProcessLimits {
    stack_bytes: Option<u64>,
    locked_bytes: Option<u64>,
    /// The hard limit: programs that need many files raise the soft one.
    open_files: Option<u64>,
}

impl ProcessLimits {
    pub(crate) fn own() -> Self {
        Self {
            stack_bytes: getrlimit(Resource::Stack).current,
            locked_bytes: getrlimit(Resource::Memlock).current,
            open_files: getrlimit(Resource::Nofile).maximum,
        }
    }

    /// The limits of the packaged service; none if it is not installed.
    pub(crate) fn of_service() -> Option<Self> {
        if !systemd::is_here() || systemd_unit::property(SERVICE, "LoadState").ok()? != "loaded" {
            return None;
        }
        let [stack_bytes, locked_bytes, open_files] =
            ["LimitSTACKSoft", "LimitMEMLOCKSoft", "LimitNOFILE"]
                .map(|name| systemd_unit::property(SERVICE, name).ok()?.parse().ok());
        Some(Self { stack_bytes, locked_bytes, open_files })
    }

    pub(super) fn check(&self) -> CheckResult {
        let advice = "start the agent with LimitMEMLOCK=infinity, LimitNOFILE=1048576 and \
                      LimitSTACK=8M:infinity, as the packaged service does";
        let has_infiniband = Path::new("/dev/infiniband").exists();
        let mut problems = Vec::new();
        if let Some(bytes) = self.locked_bytes.filter(|it| has_infiniband || *it < LOCKED_BYTES_MIN)
        {
            problems.push(format!(
                "jobs can lock only {} KiB of memory, too little for NCCL",
                bytes >> 10
            ));
        }
        if let Some(files) = self.open_files.filter(|files| *files < OPEN_FILES_MIN) {
            problems.push(format!("jobs can open only {files} files"));
        }
        if self.stack_bytes.is_none() {
            problems.push("the stack is unlimited, so threads get only 2 MiB of it".into());
        }
        if problems.is_empty() {
            return CheckResult::ok(
                NodeCheck::Limits,
                "locked memory, open files and stack suffice",
            );
        }
        if has_infiniband && self.locked_bytes.is_some() {
            return CheckResult::bad(NodeCheck::Limits, problems.join("; "), advice);
        }
        CheckResult::warn(NodeCheck::Limits, problems.join("; "), advice)
    }
}

/// Checks the address that jobs get as `MASTER_ADDR`.
pub(super) fn address(host: &str) -> CheckResult {
    let check = NodeCheck::Address;
    let advice = "map the name to the node's address in DNS or /etc/hosts, or set `address` in the \
                  agent's configuration";
    let found = match network::resolve(host) {
        Ok(found) => found,
        Err(error) => {
            return CheckResult::bad(check, format!("`{host}` does not resolve: {error}"), advice);
        }
    };
    let mut own = found.iter().filter(|address| !address.is_loopback());
    if let Some(detail) =
        own.find_map(|it| Some(format!("{it} on {}", network::interface_with(*it)?)))
    {
        return CheckResult::ok(check, format!("`{host}` is {detail}"));
    }
    match found.first() {
        Some(address)
            if address.is_loopback() && (host == "localhost" || host.parse() == Ok(*address)) =>
        {
            CheckResult::ok(check, format!("`{host}` is on the loopback interface, as configured"))
        }
        Some(address) if address.is_loopback() => {
            let detail = format!(
                "`{host}` resolves to the loopback address {address}, so jobs on several nodes may \
                 announce an address that the others cannot reach"
            );
            CheckResult::warn(check, detail, advice)
        }
        Some(address) => CheckResult::warn(
            check,
            format!("`{host}` is {address}, which no interface has"),
            advice,
        ),
        None => CheckResult::bad(check, format!("`{host}` has no address"), advice),
    }
}

pub(super) fn disk(directory: &Path, error: Option<String>) -> CheckResult {
    let check = NodeCheck::Disk;
    let shown = directory.display();
    if let Some(error) = error {
        let advice = "free space or mount the disk writable, and run this as root, like the agent";
        return CheckResult::bad(check, format!("cannot write to {shown}: {error}"), advice);
    }
    let advice = "free space, or move the agent's `dir` to a larger disk";
    if files::is_nearly_full(directory) {
        return CheckResult::warn(check, format!("the disk of {shown} is nearly full"), advice);
    }
    CheckResult::ok(check, format!("{shown} is writable and has space"))
}

/// needrestart restarts the unit of the jobs after an upgrade of a library that they use.
pub(super) fn upgrades() -> CheckResult {
    let check = NodeCheck::Upgrades;
    let main = Path::new(NEEDRESTART).join("needrestart.conf");
    if !main.exists() {
        return CheckResult::ok(check, "needrestart is not installed");
    }
    let parts = fs::read_dir(Path::new(NEEDRESTART).join("conf.d")).into_iter().flatten().flatten();
    let parts =
        parts.map(|it| it.path()).filter(|it| it.extension().is_some_and(|it| it == "conf"));
    let mut texts = parts.chain([main]).filter_map(|path| fs::read_to_string(path).ok());
    if texts
        .any(|text| text.lines().any(|it| it.contains("^spillway-") && !it.trim().starts_with('#')))
    {
        return CheckResult::ok(check, "needrestart leaves jobs alone");
    }
    CheckResult::warn(
        check,
        "needrestart would kill all jobs after an upgrade of libc",
        "write `$nrconf{override_rc}{qr(^spillway-)} = 0;` to /etc/needrestart/conf.d/spillway.conf",
    )
}
