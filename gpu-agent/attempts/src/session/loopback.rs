//! Creates the listeners of `ssh -R`, as a process of the job. The job's rights then decide about
//! the port, and the job's packet filter knows the sockets by their cgroup.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::fd::OwnedFd;

use specs::fault::{Fault, FaultCode};
use specs::wire::client::Empty;
use specs::wire::session::StreamFrame;

use crate::system::descriptors::send;

/// A port that is free for IPv4 may be taken for IPv6.
const FREE_PORT_TRIES: usize = 8;

/// Sends listeners on the loopback addresses, or a fault, to the Unix socket that is stdin.
pub fn send_listeners(port: u16) {
    let bound = (1..FREE_PORT_TRIES).fold(bind(port), |bound, _| bound.or_else(|_| bind(port)));
    match bound {
        Ok(listeners) => send(io::stdin(), &StreamFrame::Opened(Empty {}), &listeners),
        Err(error) => {
            let message = format!("cannot listen on port {port} in the job: {error}");
            let fault = Fault::new(FaultCode::Conflict, message)
                .with_hint("choose another port, or 0 for a free one");
            send(io::stdin(), &StreamFrame::Failed(fault), &[]);
        }
    }
}

/// `localhost` means both addresses, so neither may belong to another job.
fn bind(port: u16) -> io::Result<Vec<OwnedFd>> {
    let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    match TcpListener::bind((Ipv6Addr::LOCALHOST, ipv4.local_addr()?.port())) {
        Ok(ipv6) => Ok(vec![ipv4.into(), ipv6.into()]),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
        Err(_) => Ok(vec![ipv4.into()]),
    }
}
