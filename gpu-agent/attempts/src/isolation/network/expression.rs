//! The instructions of nftables that rules use. They work on one register unless they name a second.
//!
//! The numbers of attributes are those of `enum nft_NAME_attributes` in Linux's
//! `linux/netfilter/nf_tables.h`, where `NAME` is the name of the expression.

use std::ops::RangeInclusive;

use nix::libc;

use super::netlink::Payload;

const REGISTER: i32 = libc::NFT_REG_1;
const NF_NAT_RANGE_PROTO_SPECIFIED: i32 = 2;
const NFT_FIB_RESULT_ADDRTYPE: i32 = 3;
const NFT_RT_TCPMSS: i32 = 3;
const NFT_EXTHDR_OP_TCPOPT: i32 = 1;
const NFT_REJECT_ICMPX_PORT_UNREACH: u8 = 1;
const TCPOPT_MSS: u8 = 2;

pub(super) struct Expression(pub(super) Payload);

pub(super) fn load_value(bytes: &[u8]) -> Expression {
    named("immediate", &numbers(&[REGISTER]).nested(2, &value(bytes)))
}

pub(super) fn load_meta(key: i32) -> Expression {
    named("meta", &numbers(&[REGISTER, key]))
}

pub(super) fn load_connection(key: i32) -> Expression {
    named("ct", &numbers(&[REGISTER, key]))
}

pub(super) fn load_packet(header: i32, offset: i32, len: i32) -> Expression {
    named("payload", &numbers(&[REGISTER, header, offset, len]))
}

pub(super) fn load_address_type(side: i32) -> Expression {
    named("fib", &numbers(&[REGISTER, NFT_FIB_RESULT_ADDRTYPE, side]))
}

pub(super) fn load_socket(key: i32, cgroup_level: Option<i32>) -> Expression {
    named("socket", &numbers(&[&[key, REGISTER], cgroup_level.as_slice()].concat()))
}

pub(super) fn load_route_mss() -> Expression {
    named("rt", &numbers(&[REGISTER, NFT_RT_TCPMSS]))
}

pub(super) fn mask(bits: &[u8]) -> Expression {
    let len = i32::try_from(bits.len()).expect("a mask fits into a register");
    let data = numbers(&[REGISTER, REGISTER, len]).nested(4, &value(bits));
    named("bitwise", &data.nested(5, &value(&vec![0; bits.len()])))
}

pub(super) fn to_network_order(len: i32) -> Expression {
    named("byteorder", &numbers(&[REGISTER, REGISTER, libc::NFT_BYTEORDER_HTON, len, len]))
}

pub(super) fn compare(operator: i32, bytes: &[u8]) -> Expression {
    named("cmp", &numbers(&[REGISTER, operator]).nested(3, &value(bytes)))
}

pub(super) fn range(first: &[u8], last: &[u8]) -> Expression {
    let data = numbers(&[REGISTER, libc::NFT_RANGE_EQ]);
    named("range", &data.nested(3, &value(first)).nested(4, &value(last)))
}

pub(super) fn store_mark() -> Expression {
    named("meta", &numbers_from(2, &[libc::NFT_META_MARK, REGISTER]))
}

pub(super) fn store_connection_mark() -> Expression {
    named("ct", &numbers_from(2, &[libc::NFT_CT_MARK]).number(4, REGISTER))
}

/// With a checksum, the offset has to be even.
pub(super) fn store_ip_byte(offset: i32, checksum_offset: Option<i32>) -> Expression {
    let mut values = vec![libc::NFT_PAYLOAD_NETWORK_HEADER, offset, 1, REGISTER];
    values.extend(checksum_offset.into_iter().flat_map(|at| [libc::NFT_PAYLOAD_CSUM_INET, at]));
    named("payload", &numbers_from(2, &values))
}

pub(super) fn store_mss() -> Expression {
    let offset = 2;
    let len = 2;
    let field = numbers_from(3, &[offset, len]).bytes(2, &[TCPOPT_MSS]);
    named("exthdr", &field.number(6, NFT_EXTHDR_OP_TCPOPT).number(7, REGISTER))
}

pub(super) fn nat(kind: i32, family: u8) -> Expression {
    named("nat", &numbers(&[kind, family.into(), REGISTER]))
}

pub(super) fn masquerade(ports: &RangeInclusive<u16>) -> [Expression; 3] {
    let last = numbers(&[libc::NFT_REG_2]).nested(2, &value(&ports.end().to_be_bytes()));
    [
        load_value(&ports.start().to_be_bytes()),
        named("immediate", &last),
        named("masq", &numbers(&[NF_NAT_RANGE_PROTO_SPECIFIED, REGISTER, libc::NFT_REG_2])),
    ]
}

pub(super) fn reject(kind: i32) -> Expression {
    named("reject", &numbers(&[kind]).bytes(2, &[NFT_REJECT_ICMPX_PORT_UNREACH]))
}

pub(super) fn verdict(code: i32, chain: Option<&str>) -> Expression {
    let mut verdict = numbers(&[code]);
    if let Some(chain) = chain {
        verdict = verdict.text(2, chain);
    }
    let data = Payload::default().nested(2, &verdict);
    named("immediate", &numbers(&[libc::NFT_REG_VERDICT]).nested(2, &data))
}

fn named(name: &str, data: &Payload) -> Expression {
    Expression(Payload::default().text(1, name).nested(2, data))
}

/// The attributes 1, 2, 3 and so on.
fn numbers(values: &[i32]) -> Payload {
    numbers_from(1, values)
}

fn numbers_from(first: u16, values: &[i32]) -> Payload {
    (first..).zip(values).fold(Payload::default(), |data, (at, value)| data.number(at, *value))
}

fn value(bytes: &[u8]) -> Payload {
    Payload::default().bytes(1, bytes)
}
