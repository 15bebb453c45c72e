//! Builds an nftables rule from matches and statements. `nft list ruleset` prints the result.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use nix::libc;
use specs::isolation::destination::{AddressRange, octets};

use super::expression::{self, Expression};
use super::netlink::{IPV4, Payload, TCP, family_of};

/// The states of a connection, as bits.
pub(super) const INVALID: u32 = 1;
pub(super) const ESTABLISHED: u32 = 2;
pub(super) const NEW: u32 = 8;

const IPS_DST_NAT: u32 = 1 << 5;
const TCP_FLAGS_OFFSET: i32 = 13;
const TCP_SYN: u8 = 2;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_FIB_F_SADDR: i32 = 1;
const NFTA_FIB_F_DADDR: i32 = 2;
const NFT_SOCKET_WILDCARD: i32 = 2;
const NFT_SOCKET_CGROUPV2: i32 = 3;

#[derive(Clone)]
#[must_use]
pub(super) struct Rule(Payload);

/// The fields of an IP header, in bytes.
struct IpHeader {
    ttl: i32,
    checksum: Option<i32>,
    source: i32,
    address_len: i32,
}

impl IpHeader {
    fn of(family: u8) -> Self {
        if family == IPV4 {
            return Self { ttl: 8, checksum: Some(10), source: 12, address_len: 4 };
        }
        Self { ttl: 7, checksum: None, source: 8, address_len: 16 }
    }
}

/// A rule that matches all packets.
pub(super) fn rule() -> Rule {
    Rule(Payload::default())
}

/// The rules that make a sender fail at once.
pub(super) fn rejection() -> [Rule; 2] {
    [
        rule().protocol(TCP).then(expression::reject(libc::NFT_REJECT_TCP_RST)),
        rule().then(expression::reject(libc::NFT_REJECT_ICMPX_UNREACH)),
    ]
}

/// Matches.
impl Rule {
    pub(super) fn family(self, family: u8) -> Self {
        self.then(expression::load_meta(libc::NFT_META_NFPROTO)).equals(&[family])
    }

    pub(super) fn protocol(self, protocol: u8) -> Self {
        self.then(expression::load_meta(libc::NFT_META_L4PROTO)).equals(&[protocol])
    }

    /// A name that ends with `*` is a prefix.
    pub(super) fn input_interface(self, name: &str) -> Self {
        self.then(expression::load_meta(libc::NFT_META_IIFNAME)).interface(name)
    }

    pub(super) fn output_interface(self, name: &str) -> Self {
        self.then(expression::load_meta(libc::NFT_META_OIFNAME)).interface(name)
    }

    pub(super) fn source(self, addresses: AddressRange) -> Self {
        self.address(0, addresses)
    }

    pub(super) fn destination(self, addresses: AddressRange) -> Self {
        self.address(1, addresses)
    }

    pub(super) fn local_source(self) -> Self {
        self.local(NFTA_FIB_F_SADDR)
    }

    pub(super) fn local_destination(self) -> Self {
        self.local(NFTA_FIB_F_DADDR)
    }

    pub(super) fn ports(self, ports: &RangeInclusive<u16>) -> Self {
        self.then(expression::load_packet(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2))
            .within(&ports.start().to_be_bytes(), &ports.end().to_be_bytes())
    }

    pub(super) fn ttl(self, family: u8, values: RangeInclusive<u8>) -> Self {
        self.ip_field(family, IpHeader::of(family).ttl, 1)
            .within(&[*values.start()], &[*values.end()])
    }

    pub(super) fn syn(self) -> Self {
        self.syn_flag().equals(&[TCP_SYN])
    }

    pub(super) fn tcp_without_syn(self) -> Self {
        self.syn_flag().equals(&[0])
    }

    pub(super) fn state(self, state: u32) -> Self {
        self.then(expression::load_connection(libc::NFT_CT_STATE)).has_bit(state)
    }

    pub(super) fn after_dnat(self) -> Self {
        self.then(expression::load_connection(libc::NFT_CT_STATUS)).has_bit(IPS_DST_NAT)
    }

    pub(super) fn original_direction(self) -> Self {
        self.then(expression::load_connection(libc::NFT_CT_DIRECTION)).equals(&[0])
    }

    pub(super) fn reply_direction(self) -> Self {
        self.then(expression::load_connection(libc::NFT_CT_DIRECTION)).equals(&[1])
    }

    pub(super) fn connection_mark(self, mark: u32) -> Self {
        self.then(expression::load_connection(libc::NFT_CT_MARK)).equals(&mark.to_ne_bytes())
    }

    /// The packet's socket is a listener or a connection, not a handshake or in `TIME_WAIT`.
    pub(super) fn full_socket(self) -> Self {
        self.then(expression::load_socket(NFT_SOCKET_WILDCARD, None)).within(&[0], &[1])
    }

    pub(super) fn cgroup(self, level: i32, id: u64) -> Self {
        self.then(expression::load_socket(NFT_SOCKET_CGROUPV2, Some(level)))
            .equals(&id.to_ne_bytes())
    }

    pub(super) fn users(self, ids: &RangeInclusive<u32>) -> Self {
        self.then(expression::load_meta(libc::NFT_META_SKUID))
            .then(expression::to_network_order(4))
            .within(&ids.start().to_be_bytes(), &ids.end().to_be_bytes())
    }
}

/// Statements.
impl Rule {
    pub(super) fn accept(self) -> Self {
        self.then(expression::verdict(libc::NF_ACCEPT, None))
    }

    pub(super) fn discard(self) -> Self {
        self.then(expression::verdict(libc::NF_DROP, None))
    }

    pub(super) fn goto(self, chain: &str) -> Self {
        self.then(expression::verdict(libc::NFT_GOTO, Some(chain)))
    }

    /// The next rule follows if the chain has no verdict.
    pub(super) fn jump(self, chain: &str) -> Self {
        self.then(expression::verdict(libc::NFT_JUMP, Some(chain)))
    }

    pub(super) fn set_mark(self, mark: u32) -> Self {
        self.then(expression::load_value(&mark.to_ne_bytes())).then(expression::store_mark())
    }

    pub(super) fn set_connection_mark(self, mark: u32) -> Self {
        self.then(expression::load_value(&mark.to_ne_bytes()))
            .then(expression::store_connection_mark())
    }

    pub(super) fn set_ttl(self, family: u8, value: u8) -> Self {
        let IpHeader { ttl, checksum, .. } = IpHeader::of(family);
        self.family(family)
            .then(expression::load_value(&[value]))
            .then(expression::store_ip_byte(ttl, checksum))
    }

    /// Lowers the maximum segment size of a SYN to that of its route.
    pub(super) fn clamp_mss(self) -> Self {
        self.then(expression::load_route_mss())
            .then(expression::to_network_order(2))
            .then(expression::store_mss())
    }

    /// A job may bind any port, but NFS servers trust the source ports below 1024.
    pub(super) fn masquerade(self) -> Self {
        expression::masquerade(&(1_024..=u16::MAX)).into_iter().fold(self, Self::then)
    }

    /// Applies to packets of the address's family, like [`Self::dnat`].
    pub(super) fn snat(self, address: IpAddr) -> Self {
        self.nat(libc::NFT_NAT_SNAT, address)
    }

    pub(super) fn dnat(self, address: IpAddr) -> Self {
        self.nat(libc::NFT_NAT_DNAT, address)
    }
}

impl Rule {
    pub(super) fn expressions(&self) -> &Payload {
        &self.0
    }

    fn then(self, expression: Expression) -> Self {
        Self(self.0.nested(NFTA_LIST_ELEM, &expression.0))
    }

    fn equals(self, value: &[u8]) -> Self {
        self.then(expression::compare(libc::NFT_CMP_EQ, value))
    }

    fn within(self, first: &[u8], last: &[u8]) -> Self {
        if first == last { self.equals(first) } else { self.then(expression::range(first, last)) }
    }

    fn has_bit(self, bit: u32) -> Self {
        self.then(expression::mask(&bit.to_ne_bytes()))
            .then(expression::compare(libc::NFT_CMP_NEQ, &[0; 4]))
    }

    fn interface(self, name: &str) -> Self {
        match name.strip_suffix('*') {
            Some(prefix) => self.equals(prefix.as_bytes()),
            None => self.equals(format!("{name:\0<16}").as_bytes()),
        }
    }

    fn ip_field(self, family: u8, offset: i32, len: i32) -> Self {
        let field = expression::load_packet(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, len);
        self.family(family).then(field)
    }

    fn address(self, position: i32, addresses: AddressRange) -> Self {
        let family = family_of(addresses.first);
        let IpHeader { source, address_len, .. } = IpHeader::of(family);
        self.ip_field(family, source + position * address_len, address_len)
            .within(&octets(addresses.first), &octets(addresses.last))
    }

    fn local(self, side: i32) -> Self {
        let local = u32::from(libc::RTN_LOCAL).to_ne_bytes();
        self.then(expression::load_address_type(side)).equals(&local)
    }

    fn syn_flag(self) -> Self {
        let flags =
            expression::load_packet(libc::NFT_PAYLOAD_TRANSPORT_HEADER, TCP_FLAGS_OFFSET, 1);
        self.protocol(TCP).then(flags).then(expression::mask(&[TCP_SYN]))
    }

    fn nat(self, kind: i32, address: IpAddr) -> Self {
        self.family(family_of(address))
            .then(expression::load_value(&octets(address)))
            .then(expression::nat(kind, family_of(address)))
    }
}
