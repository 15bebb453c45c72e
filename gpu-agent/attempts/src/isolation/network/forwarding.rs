//! Lets the node's interfaces forward packets while a job with its own network runs.
//!
//! A file lists the settings that any agent of the machine has enabled. Each network holds a shared
//! lock on it, and the last one disables them again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;

use gpu_agent_machine::data_dir::atomic_file;
use nix::net::if_::if_nameindex;

use super::addresses::{interface_addresses, is_own_link};
use super::netlink::{IPV4, IPV6, family_of};
use super::routing::{LOOPBACK, is_enabled, set};
use super::rule::rule;
use super::table::{Chain, Hook};

pub(super) struct Forwarding {
    record: File,
    /// The interfaces that forward only for jobs.
    interfaces: BTreeSet<Interface>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interface {
    pub(super) family: u8,
    pub(super) name: String,
}

impl Forwarding {
    /// Records the interfaces that do not forward yet.
    pub(super) fn plan() -> io::Result<Self> {
        let mut record = loop {
            let file = atomic_file::private().read(true).append(true).create(true).open(path()?)?;
            file.lock_shared()?;
            // The holder of an exclusive lock deletes the file.
            if file.metadata()?.nlink() > 0 {
                break file;
            }
        };
        for interface in uplinks()? {
            if !is_router(interface.family) && is_enabled(&interface.setting()) == Some(false) {
                record
                    .write_all(format!("{} {}\n", interface.family, interface.name).as_bytes())?;
            }
        }
        Ok(Self { record, interfaces: recorded()? })
    }

    /// The chains that keep the node from becoming a router between its own networks.
    pub(super) fn guard(&self) -> [Chain; 2] {
        let mut incoming = Vec::new();
        let mut outgoing = Vec::new();
        for Interface { family, name } in &self.interfaces {
            // Frames that cross a bridge pass this hook too.
            incoming.push(rule().input_interface(name).output_interface(name).accept());
            incoming.push(rule().family(*family).input_interface(name).goto("transit"));
            outgoing.push(rule().family(*family).output_interface(name).discard());
        }
        [Chain::new("no-routing", incoming).at(Hook::FORWARD), Chain::new("transit", outgoing)]
    }

    /// To be called when the guard is in place.
    pub(super) fn enable(&self) -> io::Result<()> {
        self.interfaces.iter().try_for_each(Interface::enable)
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        // Closing the file also releases the lock, and the agent then restores the settings.
        let _ = self.record.unlock();
        restore_forwarding();
    }
}

impl Interface {
    pub(super) fn enable(&self) -> io::Result<()> {
        if is_enabled(&self.setting()) == Some(false) { set(&self.setting(), "1") } else { Ok(()) }
    }

    fn setting(&self) -> String {
        match self.family {
            IPV4 => format!("ipv4/conf/{}/forwarding", self.name),
            _ => format!("ipv6/conf/{}/force_forwarding", self.name),
        }
    }
}

/// The interfaces on which answers to a job may arrive.
fn uplinks() -> io::Result<BTreeSet<Interface>> {
    let mut uplinks = BTreeSet::new();
    for found in interface_addresses() {
        let family = family_of(found.address);
        // With unnumbered links, the node's address is on the loopback interface.
        let names = match found.interface.as_str() {
            LOOPBACK => {
                if_nameindex()?.iter().map(|it| it.name().to_string_lossy().into()).collect()
            }
            _ => vec![found.interface],
        };
        uplinks.extend(names.into_iter().map(|name| Interface { family, name }));
    }
    uplinks.retain(|interface| interface.name != LOOPBACK && !is_own_link(&interface.name));
    Ok(uplinks)
}

/// Before Linux 6.17, IPv6 has only one setting for all interfaces. It disables router
/// advertisements, so it is left to the operator.
pub(super) fn can_forward_ipv6() -> bool {
    is_router(IPV6) || is_enabled("ipv6/conf/all/force_forwarding").is_some()
}

/// Disables what agents have enabled, unless a job still needs it.
pub fn restore_forwarding() {
    let Ok(path) = path() else { return };
    let Ok(record) = File::open(&path) else { return };
    if record.try_lock().is_err() || record.metadata().is_ok_and(|it| it.nlink() == 0) {
        return;
    }
    for interface in recorded().unwrap_or_default() {
        // The interface may be gone.
        let _ = set(&interface.setting(), "0");
    }
    // The next call tries again.
    let _ = fs::remove_file(path);
}

/// A family is left out once another program, such as Docker, has enabled it for all interfaces.
fn recorded() -> io::Result<BTreeSet<Interface>> {
    let text = fs::read_to_string(path()?)?;
    let interfaces = text.lines().filter_map(|line| {
        let (family, name) = line.split_once(' ')?;
        Some(Interface { family: family.parse().ok()?, name: name.to_owned() })
    });
    Ok(interfaces.filter(|it| !is_router(it.family)).collect())
}

fn is_router(family: u8) -> bool {
    let setting = if family == IPV4 { "ipv4/ip_forward" } else { "ipv6/conf/all/forwarding" };
    is_enabled(setting) == Some(true)
}

/// Agents in different network namespaces may share `/run`.
fn path() -> io::Result<String> {
    Ok(format!("/run/spillway-forwarding-{}", fs::metadata("/proc/thread-self/ns/net")?.ino()))
}
