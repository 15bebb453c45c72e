//! The keys `store_*` of `controller.toml`. A controller with `store_listen` runs a built-in store.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use specs::address;
use specs::jobfile::JobFileError;
use specs::site::each_address;

use super::config_file::invalid;

/// The directory of the built-in store, in the controller's directory.
pub const STORE_DIR: &str = "store";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuiltInStoreConfig {
    pub listen: StoreListen,
    pub advertise: Option<String>,
    pub max_mib: Option<u64>,
    pub reserve_mib: Option<u64>,
    pub guest_percent: Option<u8>,
    pub metrics: Option<SocketAddr>,
}

/// `IP:PORT`, or `:PORT` for the controller's IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreListen {
    pub ip: Option<IpAddr>,
    pub port: u16,
}

impl BuiltInStoreConfig {
    /// The settings with the default limits.
    #[must_use]
    pub fn new(listen: StoreListen, advertise: Option<String>) -> Self {
        Self {
            listen,
            advertise,
            max_mib: None,
            reserve_mib: None,
            guest_percent: None,
            metrics: None,
        }
    }

    pub(super) fn check(&self, controller: SocketAddr) -> Result<(), JobFileError> {
        if self.listen.collides_with(controller) {
            return Err(invalid("store_listen", "the controller listens on that port"));
        }
        if let Some(Err(error)) = self.advertise.as_deref().map(address::check) {
            return Err(invalid("store_advertise", error.to_string()).with_hint(address::HINT));
        }
        if self.max_mib == Some(0) {
            return Err(invalid("store_max_mib", "the minimum is 1")
                .with_hint("leave it out to use the disk except for the reserve"));
        }
        if let Some(percent) = self.guest_percent.filter(|percent| *percent > 100) {
            return Err(invalid("store_guest_percent", format!("{percent} is more than 100")));
        }
        Ok(())
    }

    /// Where the store listens, if its controller listens at that address.
    #[must_use]
    pub fn listen_address(&self, controller: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.listen.ip.unwrap_or(controller.ip()), self.listen.port)
    }

    /// Where others reach the store. By default that is the controller's first advertised host,
    /// unless the store listens on another IP address.
    #[must_use]
    pub fn advertised_address(&self, controller: SocketAddr, advertised: &str) -> String {
        if let Some(address) = &self.advertise {
            return address.clone();
        }
        let listen = self.listen_address(controller);
        let has_own_ip = listen.ip() != controller.ip() && !listen.ip().is_unspecified();
        let host = each_address(advertised).next().and_then(|first| first.rsplit_once(':'));
        match host.filter(|_| !has_own_ip) {
            Some((host, _)) => format!("{host}:{}", listen.port()),
            None => listen.to_string(),
        }
    }
}

impl StoreListen {
    /// True if a controller at that address would have the port.
    #[must_use]
    pub fn collides_with(self, controller: SocketAddr) -> bool {
        let ip = self.ip.unwrap_or(controller.ip());
        let is_any = ip.is_unspecified() || controller.ip().is_unspecified();
        self.port == controller.port() && (is_any || ip == controller.ip())
    }
}

impl FromStr for StoreListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let listen = match text.strip_prefix(':') {
            Some(port) => port.parse().ok().map(|port| Self { ip: None, port }),
            None => {
                text.parse().ok().map(|it: SocketAddr| Self { ip: Some(it.ip()), port: it.port() })
            }
        };
        match listen {
            None => Err(format!("`{text}` is neither IP:PORT nor :PORT")),
            Some(Self { port: 0, .. }) => Err("a built-in store needs a fixed port, not 0".into()),
            Some(listen) => Ok(listen),
        }
    }
}

impl std::fmt::Display for StoreListen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.ip {
            Some(ip) => SocketAddr::new(ip, self.port).fmt(f),
            None => write!(f, ":{}", self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(listen: &str, controller: &str, addresses: &str) -> String {
        let store = BuiltInStoreConfig::new(listen.parse().unwrap(), None);
        store.advertised_address(controller.parse().unwrap(), addresses)
    }

    #[test]
    fn a_store_is_advertised_at_the_host_of_its_controller_unless_it_has_its_own_address() {
        assert_eq!(advertised(":9", "10.0.0.1:7", "10.0.0.1:7"), "10.0.0.1:9");
        assert_eq!(advertised(":9", "0.0.0.0:7", "c1.example:443,10.0.0.1:7"), "c1.example:9");
        assert_eq!(advertised("0.0.0.0:9", "[::]:7", "[fd00::1]:7"), "[fd00::1]:9");
        assert_eq!(advertised("10.9.0.1:9", "0.0.0.0:7", "c1.example:7"), "10.9.0.1:9");
    }

    #[test]
    fn a_store_needs_a_fixed_port_of_its_own() {
        for text in ["", "9", ":0", "1.2.3.4:0", "host:9", ":70000"] {
            assert!(text.parse::<StoreListen>().is_err(), "{text}");
        }
        let controller = "10.0.0.1:7".parse().unwrap();
        for text in [":7", "0.0.0.0:7", "10.0.0.1:7"] {
            assert!(
                BuiltInStoreConfig::new(text.parse().unwrap(), None).check(controller).is_err()
            );
        }
        assert!(
            BuiltInStoreConfig::new("10.0.0.2:7".parse().unwrap(), None).check(controller).is_ok()
        );
    }
}
