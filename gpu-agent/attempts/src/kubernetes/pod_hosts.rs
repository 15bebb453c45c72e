//! The host names of a Kubernetes workload. They resolve through a generated `/etc/hosts`, so they
//! need no DNS, and lead only to the nodes of one attempt.

use std::fs::{self, Permissions};
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use specs::job::host_list;
use specs::job::pod::gang::{POD_INDEX, POD_SUFFIX, PodGang, PodHost};
use specs::job::pod::{AGENT_FOLDER, expand};
use specs::shell::single_quoted;

use crate::protocol::Assignment;

pub const HOSTS_PATH: &str = "/etc/hosts";
/// The file in [`AGENT_FOLDER`] that a pod mounts at [`HOSTS_PATH`].
pub const HOSTS_FILE: &str = "hosts";
/// The file in [`AGENT_FOLDER`] with the kubelet's own entries.
const KUBELET_HOSTS_FILE: &str = "kubelet-hosts";
/// The kernel's limit.
const HOST_NAME_BYTES_MAX: usize = 64;
const SUFFIX_BYTES: usize = 5;

/// The pods of one attempt.
pub(crate) struct PodHosts<'a> {
    assignment: &'a Assignment,
    gang: Option<&'a PodGang>,
    host: PodHost,
}

impl<'a> PodHosts<'a> {
    /// Returns none if the tasks keep the names of their nodes.
    pub(crate) fn of(assignment: &'a Assignment) -> Option<Self> {
        let pod = assignment.pod.as_deref().filter(|pod| pod.has_host_names())?;
        let mut host = pod.host.clone().unwrap_or_default();
        if let Some(gang) = &pod.gang {
            host.subdomain.clone_from(&gang.subdomain);
            host.namespace.clone_from(&gang.namespace);
        }
        if host.namespace.is_empty() {
            host.namespace = "default".into();
        }
        if host.name.is_empty() {
            host.name = format!("pod-$({POD_SUFFIX})");
        }
        Some(Self { assignment, gang: pod.gang.as_ref(), host })
    }

    /// The name of this node's pod, as `hostname` prints it.
    pub(crate) fn host_name(&self) -> String {
        let rank = self.assignment.launch.node_rank;
        let full = self.full_name(rank);
        if self.host.is_qualified && full.len() <= HOST_NAME_BYTES_MAX {
            return full;
        }
        self.short_name(rank)
    }

    /// A name that is too long for the kernel loses its beginning, because its end has the index.
    pub(crate) fn short_name(&self, rank: u32) -> String {
        let name = self.name(rank);
        let end = name.get(name.len().saturating_sub(HOST_NAME_BYTES_MAX - 1)..).unwrap_or(&name);
        end.trim_start_matches(['-', '.']).into()
    }

    pub(crate) fn uid(&self, rank: u32) -> String {
        let Assignment { home, job, epoch, .. } = self.assignment;
        let hex = blake3::hash(format!("{home} {} {epoch} {rank}", job.0).as_bytes()).to_hex();
        [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]].join("-")
    }

    pub(crate) fn suffix(&self, rank: u32) -> String {
        self.uid(rank)[..SUFFIX_BYTES].into()
    }

    pub(crate) fn own_address(&self) -> Option<IpAddr> {
        resolve(self.node_addresses().get(self.assignment.launch.node_rank as usize)?).ok()
    }

    /// The lines that precede the machine's own in `/etc/hosts`.
    pub(crate) fn entries(&self) -> io::Result<String> {
        let first_services = self.gang.map_or(&[][..], |gang| &gang.first_services);
        let subdomain = &self.host.subdomain;
        let mut lines = Vec::new();
        for (rank, address) in (0..).zip(self.node_addresses()) {
            let address = resolve(&address)?;
            lines.push(format!("{address}\t{}\n", self.all_names(rank).join(" ")));
            let of_all =
                Some(subdomain).filter(|it| !it.is_empty() && !first_services.contains(it));
            for service in first_services.iter().filter(|_| rank == 0).chain(of_all) {
                lines.push(format!("{address}\t{}\n", self.with_domains(service).join(" ")));
            }
        }
        Ok(lines.concat())
    }

    /// Replaces the entries of an earlier attempt. The file is mounted, so it is written in place.
    pub(crate) fn write_in_pod(&self) -> io::Result<()> {
        let folder = Path::new(AGENT_FOLDER);
        let own = fs::read_to_string(folder.join(KUBELET_HOSTS_FILE)).unwrap_or_default();
        fs::write(folder.join(HOSTS_FILE), self.entries()? + &own)
    }

    /// A pod cannot change its name in the kernel. This writes a `hostname` that precedes the
    /// image's `program` in `PATH`, and returns its folder.
    pub(crate) fn write_command(&self, program: &Path) -> io::Result<PathBuf> {
        let rank = self.assignment.launch.node_rank;
        let name = self.host_name();
        let full = self.full_name(rank);
        let (short, domain) = full.split_once('.').unwrap_or((&full, ""));
        let program = single_quoted(&program.to_string_lossy());
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in\n'') echo {name} ;;\n-s | --short) echo {short} ;;\n\
             -f | --fqdn | --long) echo {full} ;;\n-d | --domain) echo {domain} ;;\n\
             *) exec {program} \"$@\" ;;\nesac\n"
        );
        let folder = Path::new(AGENT_FOLDER).join("host-name");
        fs::create_dir_all(&folder)?;
        let path = folder.join("hostname");
        fs::write(&path, script)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
        Ok(folder)
    }

    fn name(&self, rank: u32) -> String {
        if let Some(gang) = self.gang {
            return gang.host_name(rank);
        }
        let name = expand(&self.host.name, |reference| match reference {
            POD_INDEX => Some(pod_index(self.assignment).to_string()),
            POD_SUFFIX => Some(self.suffix(rank)),
            _ => None,
        });
        if self.assignment.launch.spec.max_nodes() > 1 { format!("{name}-{rank}") } else { name }
    }

    fn full_name(&self, rank: u32) -> String {
        self.all_names(rank).swap_remove(0)
    }

    /// The first is the canonical name.
    fn all_names(&self, rank: u32) -> Vec<String> {
        let name = self.name(rank);
        let mut names = Vec::new();
        if self.host.subdomain.is_empty() {
            names.extend(self.with_domains(&name).into_iter().rev());
        } else {
            names.extend(self.with_domains(&format!("{name}.{}", self.host.subdomain)));
            names.push(name);
        }
        names.extend(Some(self.short_name(rank)).filter(|short| !names.contains(short)));
        names
    }

    fn with_domains(&self, name: &str) -> [String; 4] {
        let own = format!("{name}.{}", self.host.namespace);
        [format!("{own}.svc.cluster.local"), format!("{own}.svc"), own, name.into()]
    }

    fn node_addresses(&self) -> Vec<String> {
        let launch = &self.assignment.launch;
        match launch.spec.nodes {
            1 => vec![launch.master_address.clone()],
            _ => host_list::expand(&launch.hosts),
        }
    }
}

/// The index of this node's pod in its gang, or else that of the job in its array.
pub(crate) fn pod_index(assignment: &Assignment) -> u32 {
    let launch = &assignment.launch;
    match assignment.pod.as_ref().and_then(|pod| pod.gang.as_ref()) {
        Some(gang) => gang.pod_index(launch.node_rank),
        None => launch.spec.repeated_element().unwrap_or(launch.array_index),
    }
}

/// Creates the files in a pod's volume. The job's container may have another user.
pub fn install(folder: &Path) -> io::Result<()> {
    let entries = fs::read(HOSTS_PATH).unwrap_or_default();
    for name in [KUBELET_HOSTS_FILE, HOSTS_FILE] {
        fs::write(folder.join(name), &entries)?;
        fs::set_permissions(folder.join(name), Permissions::from_mode(0o666))?;
    }
    Ok(())
}

/// A node may advertise a name, which its own machine may also map to a loopback address.
fn resolve(address: &str) -> io::Result<IpAddr> {
    let found = (address, 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip());
    let best = found.min_by_key(|ip| [ip.is_loopback(), ip.is_ipv6()]);
    best.ok_or_else(|| io::Error::other(format!("cannot resolve the node address `{address}`")))
}
