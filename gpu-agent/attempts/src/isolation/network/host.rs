//! The filter of an attempt that keeps the node's network. It knows the attempt's sockets by their
//! cgroup.
//!
//! Only the sending node knows that a packet is from the job, and only the receiving node knows
//! whose socket it is for. So they tag handshakes and datagrams with a TTL that no system uses:
//!
//! ```text
//!   output   tags what the job sends to its own nodes, and the job's answers to that
//!   verify   drops answers without the tag: the other node does not run the job
//!   claim    removes the tag from packets for the job's sockets
//!   guard    rejects what is still tagged
//! ```
//!
//! The three steps of the input have their own priorities, because a node may have several tables.

#![expect(unsafe_code, reason = "the C library has no functions for Landlock")]

use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use nix::libc;
use specs::isolation::destination::AddressRange;

use super::access::AccessList;
use super::netlink::{IPV4, IPV6, TCP, UDP};
use super::routing::LOOPBACK;
use super::rule::{ESTABLISHED, Rule, rejection, rule};
use super::table::{Chain, Hook, Table};

/// Systems begin with 64, 128 or 255. Unlike DSCP bits, switches do not rewrite it.
const TAG_TTL: u8 = 180;
const HOPS_MAX: u8 = 16;
const PLAIN_TTL: u8 = 64;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
/// An agent in a container cannot see how deep its cgroups are, so each level has a rule.
const CGROUP_LEVELS: RangeInclusive<i32> = 1..=16;
const LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET: u64 = 1;

/// What identifies the packets of an attempt.
pub(super) struct HostFilter<'a> {
    /// The id of its version 2 cgroup.
    pub(super) cgroup: u64,
    pub(super) users: &'a [RangeInclusive<u32>],
    pub(super) gang_addresses: &'a [AddressRange],
    /// The supervisor listens there, outside the cgroup.
    pub(super) remote_shell_port: Option<u16>,
    /// The mark of its connections. It is even, and the same for all agents of one machine.
    pub(super) mark: u32,
}

impl HostFilter<'_> {
    /// The attempt reaches only itself until [`set_access`] is called.
    pub(super) fn create(&self, name: &str) -> io::Result<Table> {
        let mut chains = self.output_chains();
        chains.extend(self.input_chains());
        chains.extend(guard_chains());
        // Docker and Kubernetes forward the ports that they publish.
        let forwarded = tagged().map(|it| it.after_dnat().original_direction().goto("refuse"));
        chains.push(Chain::new("forward", forwarded).at(Hook::FORWARD));
        Table::create(name, &chains)
    }

    /// The mark of a connection whose SYN met an earlier handshake or a socket in `TIME_WAIT`. Those
    /// have no cgroup, so the user of the listener decides when it answers.
    fn tentative_mark(&self) -> u32 {
        self.mark | 1
    }

    fn own_connections(&self) -> [Rule; 2] {
        [self.mark, self.tentative_mark()].map(|mark| rule().connection_mark(mark))
    }

    fn own_sockets(&self) -> impl Iterator<Item = Rule> {
        CGROUP_LEVELS.map(|level| rule().cgroup(level, self.cgroup))
    }

    fn output_chains(&self) -> Vec<Chain> {
        let [verified, tentative] = self.own_connections();
        let mut output = vec![
            rule().tcp_without_syn().accept(),
            verified.goto("tag"),
            tentative.clone().original_direction().goto("tag"),
        ];
        output.extend(self.users.iter().map(|ids| tentative.clone().users(ids).goto("tag")));
        output.extend([rule().reply_direction().accept(), rule().state(ESTABLISHED).accept()]);
        output.extend(self.own_sockets().map(|it| it.goto("outgoing")));

        let mut outgoing = vec![rule().jump("allowed"), rule().local_destination().goto("to-gang")];
        outgoing
            .extend(self.gang_addresses.iter().map(|it| rule().destination(*it).goto("to-gang")));
        outgoing.push(rule().goto("closed"));

        let marked =
            [TCP, UDP].map(|it| rule().protocol(it).set_connection_mark(self.mark).goto("tag"));
        vec![
            Chain::new("output", output).at(Hook::OUTPUT),
            Chain::new("outgoing", outgoing),
            Chain::new("allowed", []),
            Chain::new("closed", rejection()),
            Chain::new("to-gang", marked.into_iter().chain(accept_icmp()).chain(rejection())),
            Chain::new("tag", accept_icmp().into_iter().chain(set_ttl(TAG_TTL))),
        ]
    }

    fn input_chains(&self) -> Vec<Chain> {
        let mut verify = vec![rule().tcp_without_syn().accept()];
        verify.extend(accept_icmp());
        verify.extend(tagged().map(Rule::accept));
        verify.extend(self.own_connections().map(|it| it.reply_direction().discard()));

        let mut source = Vec::from(self.own_connections().map(|it| it.goto("from-gang")));
        source.push(rule().input_interface(LOOPBACK).accept());
        source.extend(self.gang_addresses.iter().map(|it| rule().source(*it).goto("from-gang")));

        let shell = self.remote_shell_port.map(|port| rule().protocol(TCP).ports(&(port..=port)));
        let own = shell.into_iter().chain(self.own_sockets());
        let mut claim =
            Vec::from(self.own_connections().map(|it| it.reply_direction().goto("untag")));
        claim.extend(own.map(|it| it.set_connection_mark(self.mark).goto("untag")));
        claim.push(rule().full_socket().accept());
        claim.push(
            rule()
                .syn()
                .original_direction()
                .set_connection_mark(self.tentative_mark())
                .goto("untag"),
        );
        vec![
            Chain::new("verify", verify).at(Hook::INPUT.shifted(-2)),
            Chain::new("claim", tagged().map(|it| it.goto("tagged"))).at(Hook::INPUT.shifted(-1)),
            Chain::new("tagged", source),
            Chain::new("from-gang", claim),
            Chain::new("untag", set_ttl(PLAIN_TTL)),
        ]
    }
}

pub(super) fn set_access(table: &Table, access: &AccessList) -> io::Result<()> {
    table.replace(&[
        Chain::new("allowed", access.allowed.iter().map(|target| target.rule().accept())),
        Chain::new("closed", access.closed.iter().map(|target| target.rule().goto("refuse"))),
    ])
}

/// The agent has these chains too, for the time before and after the node's part of a gang.
pub(super) fn guard_chains() -> [Chain; 2] {
    let handshakes = tagged().map(|it| it.syn().goto("refuse"));
    let datagrams = tagged().map(|it| it.protocol(UDP).goto("refuse"));
    let guard = Chain::new("guard", handshakes.into_iter().chain(datagrams));
    [guard.at(Hook::INPUT), Chain::new("refuse", rejection())]
}

pub(super) fn tagged() -> [Rule; 2] {
    [IPV4, IPV6].map(|family| rule().ttl(family, TAG_TTL - HOPS_MAX..=TAG_TTL))
}

fn set_ttl(value: u8) -> [Rule; 2] {
    [IPV4, IPV6].map(|family| rule().set_ttl(family, value))
}

fn accept_icmp() -> [Rule; 2] {
    [ICMP, ICMPV6].map(|protocol| rule().protocol(protocol).accept())
}

/// None before Linux 6.12, and if Landlock is disabled.
pub(super) fn abstract_socket_scope() -> Option<OwnedFd> {
    let attributes = [0, 0, LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET];
    let len = size_of_val(&attributes);
    // SAFETY: the kernel reads `len` bytes, which are a `struct landlock_ruleset_attr`.
    let result = unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, attributes.as_ptr(), len, 0_u32)
    };
    let fd = i32::try_from(result).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: the descriptor is new, and has no other owner.
    Some(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Lets the calling thread and all that it starts reach only each other's abstract Unix sockets.
pub(super) fn confine_abstract_sockets() -> io::Result<()> {
    let Some(scope) = abstract_socket_scope() else { return Ok(()) };
    // SAFETY: the call reads and writes no memory of the process.
    let result =
        unsafe { libc::syscall(libc::SYS_landlock_restrict_self, scope.as_raw_fd(), 0_u32) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
