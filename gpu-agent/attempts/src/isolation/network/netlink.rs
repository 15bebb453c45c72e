//! Netlink requests. The kernel handles one before `send` returns, so nothing waits for an answer.

use std::io;
use std::os::fd::OwnedFd;

use nix::libc;
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

pub(super) const CREATE: u16 = 0x400;
pub(super) const CREATE_NEW: u16 = CREATE | 0x200;
pub(super) const APPEND: u16 = CREATE | 0x800;
pub(super) const DUMP: u16 = 0x300;
pub(super) const IPV4: u8 = 2;
pub(super) const IPV6: u8 = 10;
pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

const REQUEST: u16 = 1;
const NESTED: u16 = 0x8000;
const HEADER_BYTES: usize = 16;
const ALIGNMENT: usize = 4;
const BUFFER_BYTES: usize = 32 << 10;

/// It stays in the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct NetlinkSocket(OwnedFd);

/// A fixed header, followed by attributes.
#[derive(Clone, Default)]
#[must_use]
pub(super) struct Payload(Vec<u8>);

impl NetlinkSocket {
    /// None is the protocol for links and routes.
    pub(super) fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        Ok(Self(socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?))
    }

    /// Returns the payloads of the answers, or the first error among them.
    pub(super) fn request(&self, messages: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        if messages.len() > BUFFER_BYTES {
            // This fails in a user namespace, where the default may still suffice.
            let _ = set_socket_send_buffer_size_force(&self.0, messages.len());
        }
        send(&self.0, messages, SendFlags::empty())?;
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut answers = Vec::new();
        loop {
            match recv(&self.0, &mut buffer[..], RecvFlags::DONTWAIT) {
                Ok((len, _)) => split_answers(&buffer[..len], &mut answers),
                // Errors have filled the socket's buffer, and the first ones follow.
                Err(Errno::NOBUFS) => {}
                Err(Errno::AGAIN) => return answers.into_iter().collect(),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn split_answers(mut bytes: &[u8], answers: &mut Vec<io::Result<Vec<u8>>>) {
    while let Some(len) = bytes.first_chunk().map(|len| u32::from_ne_bytes(*len) as usize)
        && let Some(payload) = bytes.get(HEADER_BYTES..len)
    {
        let kind = i32::from(u16::from_ne_bytes([bytes[4], bytes[5]]));
        let code = payload.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
        match kind {
            libc::NLMSG_ERROR | libc::NLMSG_DONE if code == 0 => {}
            libc::NLMSG_ERROR | libc::NLMSG_DONE => {
                answers.push(Err(io::Error::from_raw_os_error(-code)));
            }
            _ => answers.push(Ok(payload.to_vec())),
        }
        bytes = bytes.get(len.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
    }
}

impl Payload {
    pub(super) fn with_header(fields: &[&[u8]]) -> Self {
        Self(fields.concat())
    }

    pub(super) fn bytes(mut self, attribute: u16, value: &[u8]) -> Self {
        let len = u16::try_from(value.len() + 4).expect("the largest attribute is one rule");
        self.0.extend_from_slice(&len.to_ne_bytes());
        self.0.extend_from_slice(&attribute.to_ne_bytes());
        self.0.extend_from_slice(value);
        self.0.resize(self.0.len().next_multiple_of(ALIGNMENT), 0);
        self
    }

    pub(super) fn text(self, attribute: u16, value: &str) -> Self {
        self.bytes(attribute, &[value.as_bytes(), &[0]].concat())
    }

    /// In network byte order, as netfilter expects.
    pub(super) fn number(self, attribute: u16, value: i32) -> Self {
        self.bytes(attribute, &value.to_be_bytes())
    }

    pub(super) fn nested(self, attribute: u16, value: &Self) -> Self {
        self.bytes(attribute | NESTED, &value.0)
    }

    pub(super) fn into_message(self, kind: u16, flags: u16) -> Vec<u8> {
        let len = u32::try_from(HEADER_BYTES + self.0.len()).expect("a message has few attributes");
        let flags = (flags | REQUEST).to_ne_bytes();
        [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags, &[0; 8], &self.0].concat()
    }
}

pub(super) fn family_of(address: std::net::IpAddr) -> u8 {
    if address.is_ipv4() { IPV4 } else { IPV6 }
}
