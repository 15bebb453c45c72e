//! A seccomp profile in Podman's format, and which of its rules apply to a container.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::io;

use nix::libc;
use rustix::thread::CapabilitySet;
use serde::Deserialize;
use specs::codec::Blob;

use super::library::{Comparison, FilterBuilder, Libseccomp};

/// NCCL, UCX and MPI place memory on NUMA nodes and copy it between ranks with these calls, so they
/// pass under every profile. The kernel limits them to the job's own processes.
const COMMUNICATION_CALLS: [&str; 10] = [
    "get_mempolicy",
    "mbind",
    "migrate_pages",
    "move_pages",
    "pidfd_getfd",
    "pidfd_open",
    "process_vm_readv",
    "process_vm_writev",
    "set_mempolicy",
    "set_mempolicy_home_node",
];
/// A rule that names no error returns `EPERM`.
const ERRNO_DEFAULT: u16 = 1;

/// The lists are optional, because the distributions' files have `null` for some empty ones.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Profile {
    default_action: String,
    default_errno_ret: Option<u16>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<ArchitectureFamily>>,
    syscalls: Option<Vec<CallRule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchitectureFamily {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CallRule {
    name: Option<String>,
    names: Option<Vec<String>>,
    action: String,
    errno_ret: Option<u16>,
    args: Option<Vec<Comparison>>,
    #[serde(default)]
    includes: RuleScope,
    #[serde(default)]
    excludes: RuleScope,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RuleScope {
    arches: Vec<String>,
    caps: Vec<String>,
}

impl Profile {
    /// The BPF program for a container with these capabilities on this machine.
    pub(super) fn compile(
        &self,
        library: &Libseccomp,
        capabilities: CapabilitySet,
    ) -> io::Result<Blob> {
        let mut filter = library.builder(action(&self.default_action, self.default_errno_ret)?)?;
        let own = format!("SCMP_ARCH_{}", ARCH.to_uppercase());
        let families = self.arch_map.iter().flatten().filter(|it| it.architecture == own);
        let related = families.flat_map(|it| it.sub_architectures.iter().flatten());
        for name in related.chain(self.architectures.iter().flatten()) {
            filter.add_architecture(name)?;
        }
        for name in COMMUNICATION_CALLS {
            filter.add_rule(name, libc::SECCOMP_RET_ALLOW, &[])?;
        }
        for rule in self.syscalls.iter().flatten().filter(|rule| rule.applies(capabilities)) {
            rule.add_to(&mut filter)?;
        }
        filter.finish()
    }
}

impl CallRule {
    fn applies(&self, capabilities: CapabilitySet) -> bool {
        let Self { includes, excludes, .. } = self;
        (includes.arches.is_empty() || includes.names_this_machine())
            && !excludes.names_this_machine()
            && includes.caps.iter().all(|name| has(capabilities, name))
            && !excludes.caps.iter().any(|name| has(capabilities, name))
    }

    fn add_to(&self, filter: &mut FilterBuilder<'_>) -> io::Result<()> {
        let action = action(&self.action, self.errno_ret)?;
        let conditions = self.args.as_deref().unwrap_or_default();
        let arguments: BTreeSet<u32> = conditions.iter().map(|it| it.index).collect();
        let names = self.names.iter().flatten().chain(&self.name);
        for name in names.filter(|name| !COMMUNICATION_CALLS.contains(&name.as_str())) {
            if arguments.len() == conditions.len() {
                filter.add_rule(name, action, conditions)?;
            } else {
                // The runtimes take the conditions as alternatives if an argument has several.
                conditions.chunks(1).try_for_each(|one| filter.add_rule(name, action, one))?;
            }
        }
        Ok(())
    }
}

impl RuleScope {
    fn names_this_machine(&self) -> bool {
        let own = match ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        self.arches.iter().any(|name| name == own)
    }
}

fn has(capabilities: CapabilitySet, name: &str) -> bool {
    let capability = name.strip_prefix("CAP_").and_then(CapabilitySet::from_name);
    capability.is_some_and(|it| capabilities.contains(it))
}

fn action(name: &str, errno: Option<u16>) -> io::Result<u32> {
    let errno = u32::from(errno.unwrap_or(ERRNO_DEFAULT));
    match name {
        "SCMP_ACT_ALLOW" => Ok(libc::SECCOMP_RET_ALLOW),
        "SCMP_ACT_ERRNO" => Ok(libc::SECCOMP_RET_ERRNO | errno),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => Ok(libc::SECCOMP_RET_KILL_THREAD),
        "SCMP_ACT_KILL_PROCESS" => Ok(libc::SECCOMP_RET_KILL_PROCESS),
        "SCMP_ACT_LOG" => Ok(libc::SECCOMP_RET_LOG),
        "SCMP_ACT_TRACE" => Ok(libc::SECCOMP_RET_TRACE | errno),
        "SCMP_ACT_TRAP" => Ok(libc::SECCOMP_RET_TRAP),
        _ => Err(io::Error::other(format!("the action `{name}` is not supported"))),
    }
}
