//! The kernel's measurements of the data that a TCP socket has sent.

#![expect(unsafe_code, reason = "`TCP_INFO` has no safe wrapper")]

use std::io;
use std::mem;
use std::os::fd::AsRawFd;

use nix::libc;
use specs::unit::Millis;
use tokio::net::TcpStream;

/// A value that the kernel does not measure is zero.
#[derive(Debug, Clone, Copy)]
pub(super) struct TcpCounters {
    /// The rate at which the latest packets were acknowledged.
    pub(super) bytes_per_second: u64,
    /// How long data has waited for the network, and not for one of the two programs.
    pub(super) network_time: Millis,
    pub(super) acknowledged_bytes: u64,
    /// The payload of a full packet.
    pub(super) segment_bytes: u64,
    pub(super) path_mtu: u32,
    pub(super) packets: u32,
    /// Retransmissions, without the unnecessary ones.
    pub(super) lost_packets: u32,
}

impl TcpCounters {
    pub(super) fn of(stream: &TcpStream) -> io::Result<Self> {
        // SAFETY: the structure consists of integers.
        let mut info: libc::tcp_info = unsafe { mem::zeroed() };
        let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
        let socket = stream.as_raw_fd();
        let value = (&raw mut info).cast();
        // SAFETY: the call writes at most `length` bytes to `info`.
        let code = unsafe {
            libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, value, &raw mut length)
        };
        if code != 0 {
            return Err(io::Error::last_os_error());
        }
        let network_micros = info.tcpi_busy_time.saturating_sub(info.tcpi_rwnd_limited);
        Ok(Self {
            bytes_per_second: info.tcpi_delivery_rate,
            network_time: Millis(network_micros / 1_000),
            acknowledged_bytes: info.tcpi_bytes_acked,
            segment_bytes: info.tcpi_snd_mss.into(),
            path_mtu: info.tcpi_pmtu,
            packets: info.tcpi_data_segs_out,
            lost_packets: info.tcpi_total_retrans.saturating_sub(info.tcpi_dsack_dups),
        })
    }
}
