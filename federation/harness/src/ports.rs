//! Ports that no other user of this crate gets, in this process or in another.
//!
//! A process reserves a block of ports by binding an abstract Unix socket with the block's name.
//! Like the ports, that name belongs to the network namespace and is released when the process ends.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process;

use parking_lot::Mutex;

use crate::HarnessError;

/// Below the ephemeral ports, so that a port stays free while its server is down, and below the
/// ports of jobs.
const PORTS: Range<u16> = 11_000..19_000;
const BLOCK_PORTS: u16 = 40;

static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { blocks: Vec::new(), unused: 0..0 });

struct Reserved {
    blocks: Vec<UnixDatagram>,
    /// The rest of the last block.
    unused: Range<u16>,
}

/// A port that is unused at this address, for both UDP and TCP.
pub fn free_port(ip: Ipv4Addr) -> Result<u16, HarnessError> {
    let mut reserved = RESERVED.lock();
    loop {
        if let Some(port) = reserved.unused.find(|port| is_free(ip, *port)) {
            return Ok(port);
        }
        let found = blocks(process::id()).find_map(|first| Some((first, reserve(first)?)));
        let (first, block) = found.ok_or(HarnessError::NoFreePort)?;
        reserved.blocks.push(block);
        reserved.unused = first..first + BLOCK_PORTS;
    }
}

/// The first port of each block, in the order in which a process tries them.
///
/// `federation dev` returns to its ports after a restart, without a reservation. If all processes
/// began with the same block, the next one would take exactly those ports.
fn blocks(pid: u32) -> impl Iterator<Item = u16> {
    let firsts = PORTS.step_by(BLOCK_PORTS.into());
    let count = firsts.len();
    firsts.cycle().skip(pid as usize % count).take(count)
}

fn reserve(first: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("spillway-ports-{first}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

fn is_free(ip: Ipv4Addr, port: u16) -> bool {
    UdpSocket::bind((ip, port)).is_ok() && TcpListener::bind((ip, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_begin_with_different_blocks_and_try_each_once() {
        assert_ne!(blocks(4_321).next(), blocks(4_322).next());
        let mut tried = Vec::from_iter(blocks(4_321));
        tried.sort_unstable();
        assert_eq!(tried, Vec::from_iter(PORTS.step_by(BLOCK_PORTS.into())));
    }
}
