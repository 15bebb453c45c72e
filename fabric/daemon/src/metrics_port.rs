//! The port at which a daemon's metrics are found.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpListener;

/// The default metrics port of a controller.
pub const CONTROLLER: u16 = 7180;
/// The default metrics port of an agent.
pub const AGENT: u16 = 7190;
/// The size of each daemon's port range. Further daemons on a machine get a port from the kernel.
const PORTS: u16 = 10;

/// Binds the address. Port 0 selects the first free port from `first` on, so that one scrape
/// configuration fits all machines and a second daemon on a machine still starts.
///
/// # Errors
/// The address cannot be bound: its explicit port is in use, or it is not local.
pub async fn bind(address: SocketAddr, first: u16) -> io::Result<TcpListener> {
    if address.port() == 0 {
        for port in first..first.saturating_add(PORTS) {
            match TcpListener::bind(SocketAddr::new(address.ip(), port)).await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                done => return done,
            }
        }
    }
    TcpListener::bind(address).await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn only_a_port_that_was_asked_for_may_be_taken() {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let one = TcpListener::bind(any).await.expect("a port is free");
        let taken = one.local_addr().expect("it is bound");
        let next = bind(any, taken.port()).await.expect("another port is taken");
        assert_ne!(next.local_addr().expect("it is bound").port(), taken.port());
        let refused = bind(taken, taken.port()).await.expect_err("it was asked for");
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }
}
