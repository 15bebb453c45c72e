//! The fields of SFTP packets. Paths are bytes, as in the kernel.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The unread fields of a request.
pub(super) struct RequestFields<'a>(pub(super) &'a [u8]);

/// A packet without its length and its request id.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SftpPacket {
    pub(super) kind: u8,
    pub(super) fields: Vec<u8>,
}

impl<'a> RequestFields<'a> {
    pub(super) fn u8(&mut self) -> io::Result<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    pub(super) fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let len = self.u32()? as usize;
        self.0.split_off(..len).ok_or_else(truncated)
    }

    /// The empty path is the working directory.
    pub(super) fn path(&mut self) -> io::Result<&'a Path> {
        let bytes = self.bytes()?;
        Ok(if bytes.is_empty() { Path::new(".") } else { Path::new(OsStr::from_bytes(bytes)) })
    }

    pub(super) fn handle(&mut self) -> io::Result<u64> {
        Self(self.bytes()?).u64()
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk::<N>().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*first)
    }
}

impl SftpPacket {
    pub(super) fn new(kind: u8) -> Self {
        Self { kind, fields: Vec::new() }
    }

    pub(super) fn u32(mut self, value: u32) -> Self {
        self.fields.extend(value.to_be_bytes());
        self
    }

    pub(super) fn u64(mut self, value: u64) -> Self {
        self.fields.extend(value.to_be_bytes());
        self
    }

    pub(super) fn count(self, count: usize) -> Self {
        self.u32(length(count))
    }

    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        let mut packet = self.count(bytes.len());
        packet.fields.extend_from_slice(bytes);
        packet
    }

    pub(super) fn encode(&self, id: u32) -> Vec<u8> {
        let len = length(size_of::<u8>() + size_of::<u32>() + self.fields.len());
        [&len.to_be_bytes()[..], &[self.kind], &id.to_be_bytes(), &self.fields].concat()
    }
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("reads and listings are limited")
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the request is truncated")
}
