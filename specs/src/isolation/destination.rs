//! Ranges of IP addresses, and the destinations that an operator lists.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use core::ops::RangeInclusive;
use core::str::FromStr;

use crate::address::check_host;
use crate::codec::{Blob, DecodeError, Reader, Value, Wire};

const SYNTAX: &str = "write a host or a network with optional ports, such as `proxy:3128`, \
                      `10.1.0.0/16` or `[fd00::/64]:9000-9001`";

crate::message! {
    /// IP addresses of one family, including the first and the last.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct AddressRange {
        1 => first: IpAddr,
        2 => last: IpAddr,
    }
}

/// A host or a network, with some or all of its ports. Messages carry its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    pub hosts: Hosts,
    /// The ports of TCP and UDP; none for all ports and protocols.
    pub ports: Option<RangeInclusive<u16>>,
}

/// The machines of a [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hosts {
    /// Each node resolves the name.
    Name(String),
    Address(IpAddr),
    Network {
        address: IpAddr,
        prefix: u32,
    },
}

impl AddressRange {
    /// The network that has the first `prefix` bits of the address.
    #[must_use]
    pub fn of_prefix(address: IpAddr, prefix: u32) -> Self {
        match address {
            IpAddr::V4(address) => {
                let host_bits = Ipv4Addr::from(u32::MAX.checked_shr(prefix).unwrap_or(0));
                Self { first: (address & !host_bits).into(), last: (address | host_bits).into() }
            }
            IpAddr::V6(address) => {
                let host_bits = Ipv6Addr::from(u128::MAX.checked_shr(prefix).unwrap_or(0));
                Self { first: (address & !host_bits).into(), last: (address | host_bits).into() }
            }
        }
    }

    /// The fewest ranges that have exactly these addresses.
    #[must_use]
    pub fn fold(mut addresses: Vec<IpAddr>) -> Vec<Self> {
        addresses.sort_unstable();
        addresses.dedup();
        let mut ranges: Vec<Self> = Vec::new();
        for address in addresses {
            match ranges.last_mut() {
                Some(range) if successor(range.last) == address => range.last = address,
                Some(_) | None => ranges.push(address.into()),
            }
        }
        ranges
    }

    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

impl From<IpAddr> for AddressRange {
    fn from(address: IpAddr) -> Self {
        Self { first: address, last: address }
    }
}

fn successor(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from(address.to_bits().saturating_add(1)).into(),
        IpAddr::V6(address) => Ipv6Addr::from(address.to_bits().saturating_add(1)).into(),
    }
}

/// The address in network byte order.
#[must_use]
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let split = text.rsplit_once(':');
        let split = split.filter(|(hosts, _)| hosts.ends_with(']') || !hosts.contains(':'));
        let hosts = split.map_or(text, |(hosts, _)| hosts);
        let hosts = hosts.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(hosts);
        let Some(hosts) = parse_hosts(hosts).filter(|_| !text.contains("://")) else {
            return Err(format!("`{text}` is not a destination; {SYNTAX}"));
        };
        if let Hosts::Network { address, prefix } = hosts
            && let first = AddressRange::of_prefix(address, prefix).first
            && first != address
        {
            return Err(format!("`{text}` is ambiguous; write `{address}` or `{first}/{prefix}`"));
        }
        let Some((_, ports)) = split else { return Ok(Self { hosts, ports: None }) };
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => {
                Ok(Self { hosts, ports: Some(first..=last) })
            }
            _ => Err(format!("`{text}` needs a port from 1 to 65535, or FIRST-LAST")),
        }
    }
}

fn parse_hosts(text: &str) -> Option<Hosts> {
    if let Some((address, prefix)) = text.split_once('/') {
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS };
        let prefix = prefix.parse().ok().filter(|prefix| *prefix <= bits)?;
        return Some(Hosts::Network { address, prefix });
    }
    if let Ok(address) = text.parse() {
        return Some(Hosts::Address(address));
    }
    let has_letter = text.contains(|c: char| c.is_ascii_alphabetic());
    (has_letter && check_host(text).is_ok()).then(|| Hosts::Name(text.into()))
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = match &self.hosts {
            Hosts::Name(name) => name.clone(),
            Hosts::Address(address) => address.to_string(),
            Hosts::Network { address, prefix } => format!("{address}/{prefix}"),
        };
        let Some(ports) = &self.ports else { return f.write_str(&hosts) };
        let hosts = if hosts.contains(':') { format!("[{hosts}]") } else { hosts };
        write!(f, "{hosts}:{}", ports.start())?;
        if ports.len() > 1 {
            write!(f, "-{}", ports.end())?;
        }
        Ok(())
    }
}

impl Value for Destination {
    const WIRE: Wire = Wire::Bytes;

    fn put(&self, out: &mut Vec<u8>) {
        self.to_string().put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.text()?.parse().map_err(|_| DecodeError::Invalid("destination"))
    }
}

impl Value for IpAddr {
    const WIRE: Wire = Wire::Bytes;

    fn put(&self, out: &mut Vec<u8>) {
        Blob(octets(*self)).put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bytes = reader.bytes()?;
        if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
            return Ok(octets.into());
        }
        <[u8; 16]>::try_from(bytes).map(Self::from).map_err(|_| DecodeError::Invalid("IP address"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_round_trips() {
        let texts = "proxy:3128 nas.example.org 10.1.2.3 10.1.0.0/16:9000-9001 0.0.0.0/0 fd00::1 \
                     fd00::/64 [fd00::1]:443 [fd00::/64]:1-65535";
        for text in texts.split(' ') {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_destination_gets_advice() {
        for (text, advice) in [
            ("", "such as"),
            ("http://proxy", "such as"),
            ("http://proxy:3128", "such as"),
            ("10.1.2", "such as"),
            ("10.0.0.0/33", "such as"),
            ("*.example.org", "such as"),
            ("10.1.2.3/16", "`10.1.0.0/16`"),
            ("proxy:0", "1 to 65535"),
            ("proxy:9-8", "1 to 65535"),
            ("proxy:", "1 to 65535"),
        ] {
            assert!(text.parse::<Destination>().unwrap_err().contains(advice), "{text}");
        }
    }

    #[test]
    fn adjacent_addresses_fold_into_one_range() {
        let texts = ["10.0.1.0", "::1", "10.0.0.255", "10.0.1.2", "10.0.1.0"];
        let addresses = texts.map(|text| text.parse().unwrap());
        let [last, other_family, first, apart, _] = addresses;
        let expected = [AddressRange { first, last }, apart.into(), other_family.into()];
        assert_eq!(AddressRange::fold(addresses.into()), expected);
    }
}
