//! An SFTP server: version 3 (draft-ietf-secsh-filexfer-02), with extensions of OpenSSH. It is a
//! process of the job, so the kernel checks all access.

mod attributes;
mod packet;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata, ReadDir};
use std::io::{self, BufRead, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, RenameFlags, StatVfs, fstatvfs, renameat_with, statvfs};
use rustix::io::Errno;

use attributes::{AttributeChanges, long_name, with_attributes};
use packet::{RequestFields, SftpPacket};

const PROTOCOL_VERSION: u32 = 3;
/// OpenSSH has the same limits.
const PACKET_BYTES_MAX: u32 = 256 << 10;
const DATA_BYTES_MAX: u32 = PACKET_BYTES_MAX - 1_024;
const ENTRIES_PER_REPLY: usize = 100;
/// Names and versions.
const EXTENSIONS: [[&str; 2]; 6] = [
    ["posix-rename@openssh.com", "1"],
    ["statvfs@openssh.com", "2"],
    ["fstatvfs@openssh.com", "2"],
    ["hardlink@openssh.com", "1"],
    ["fsync@openssh.com", "1"],
    ["limits@openssh.com", "1"],
];

const INIT: u8 = 1;
const VERSION: u8 = 2;
const OPEN: u8 = 3;
const CLOSE: u8 = 4;
const READ: u8 = 5;
const WRITE: u8 = 6;
const LSTAT: u8 = 7;
const FSTAT: u8 = 8;
const SETSTAT: u8 = 9;
const FSETSTAT: u8 = 10;
const OPENDIR: u8 = 11;
const READDIR: u8 = 12;
const REMOVE: u8 = 13;
const MKDIR: u8 = 14;
const RMDIR: u8 = 15;
const REALPATH: u8 = 16;
const STAT: u8 = 17;
const RENAME: u8 = 18;
const READLINK: u8 = 19;
const SYMLINK: u8 = 20;
const STATUS: u8 = 101;
const HANDLE: u8 = 102;
const DATA: u8 = 103;
const NAME: u8 = 104;
const ATTRS: u8 = 105;
const EXTENDED: u8 = 200;
const EXTENDED_REPLY: u8 = 201;

const OPEN_READ: u32 = 1;
const OPEN_WRITE: u32 = 2;
const OPEN_OPTIONS: [(u32, OFlags); 4] =
    [(4, OFlags::APPEND), (8, OFlags::CREATE), (16, OFlags::TRUNC), (32, OFlags::EXCL)];
/// The flags for a read-only mount and for `nosuid`.
const MOUNT_FLAGS: u64 = 3;

enum SftpStatus {
    Ok = 0,
    Eof = 1,
    NoSuchFile = 2,
    PermissionDenied = 3,
    Failure = 4,
    BadMessage = 5,
    Unsupported = 8,
}

/// The limit of open files bounds the handles.
#[derive(Default)]
struct SftpServer {
    files: BTreeMap<u64, File>,
    directories: BTreeMap<u64, ReadDir>,
    last_handle: u64,
    has_reported_full_disk: bool,
}

/// Serves SFTP on stdin and stdout, until stdin ends.
///
/// # Errors
/// A stream fails, or the input is not SFTP.
pub fn serve_sftp() -> io::Result<()> {
    // `Stdout` would split packets at line ends.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    SftpServer::default().run(io::stdin().lock(), output)
}

impl SftpServer {
    fn run(&mut self, mut input: impl BufRead, mut output: impl Write) -> io::Result<()> {
        while !input.fill_buf()?.is_empty() {
            let mut len = [0; 4];
            input.read_exact(&mut len)?;
            let len = u32::from_be_bytes(len);
            if len > PACKET_BYTES_MAX {
                let message = format!("a request is longer than {PACKET_BYTES_MAX} bytes");
                return Err(io::Error::other(message));
            }
            let mut bytes = vec![0; len as usize];
            input.read_exact(&mut bytes)?;
            let mut request = RequestFields(&bytes);
            let kind = request.u8()?;
            let id = if kind == INIT { PROTOCOL_VERSION } else { request.u32()? };
            output.write_all(&self.reply(kind, request).encode(id))?;
        }
        Ok(())
    }

    fn reply(&mut self, kind: u8, mut request: RequestFields<'_>) -> SftpPacket {
        let error = match self.answer(kind, &mut request) {
            Ok(reply) => return reply,
            Err(error) => error,
        };
        // The protocol has no code for a full disk, and OpenSSH prints only the code.
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        if is_full && !self.has_reported_full_disk {
            self.has_reported_full_disk = true;
            let _ = writeln!(io::stderr(), "spillway: cannot write in the job: {error}");
        }
        status_reply(status_of(&error), &error.to_string())
    }

    fn answer(&mut self, kind: u8, request: &mut RequestFields<'_>) -> io::Result<SftpPacket> {
        match kind {
            INIT => {
                let words = EXTENSIONS.iter().flatten().map(|word| word.as_bytes());
                Ok(words.fold(SftpPacket::new(VERSION), SftpPacket::bytes))
            }
            OPEN => self.open_file(request),
            OPENDIR => self.open_directory(request.path()?),
            READ => read_data(self.file(request)?, request),
            READDIR => {
                read_entries(self.directories.get_mut(&request.handle()?).ok_or(Errno::BADF)?)
            }
            STAT => Ok(attributes_reply(&request.path()?.metadata()?)),
            LSTAT => Ok(attributes_reply(&request.path()?.symlink_metadata()?)),
            FSTAT => Ok(attributes_reply(&self.file(request)?.metadata()?)),
            REALPATH => Ok(name_reply(&resolve(request.path()?)?)),
            READLINK => Ok(name_reply(&request.path()?.read_link()?)),
            EXTENDED => self.answer_extension(request),
            _ => self.change(kind, request).map(|()| success()),
        }
    }

    /// Carries out a request whose reply is only a status.
    fn change(&mut self, kind: u8, request: &mut RequestFields<'_>) -> io::Result<()> {
        match kind {
            CLOSE => self.close(request.handle()?),
            WRITE => {
                let file = self.file(request)?;
                let offset = request.u64()?;
                file.write_all_at(request.bytes()?, offset)
            }
            SETSTAT => {
                let path = request.path()?;
                AttributeChanges::read(request)?.apply_to_path(path)
            }
            FSETSTAT => {
                let file = self.file(request)?;
                AttributeChanges::read(request)?.apply_to_file(file)
            }
            MKDIR => {
                let path = request.path()?;
                let mode = AttributeChanges::read(request)?.mode.unwrap_or(0o777);
                DirBuilder::new().mode(mode).create(path)
            }
            REMOVE => fs::remove_file(request.path()?),
            RMDIR => fs::remove_dir(request.path()?),
            RENAME => rename_without_replacing(request.path()?, request.path()?),
            // Clients send the target first, as OpenSSH does, contrary to the draft.
            SYMLINK => symlink(request.path()?, request.path()?),
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }

    fn answer_extension(&self, request: &mut RequestFields<'_>) -> io::Result<SftpPacket> {
        match request.bytes()? {
            b"posix-rename@openssh.com" => fs::rename(request.path()?, request.path()?)?,
            b"hardlink@openssh.com" => fs::hard_link(request.path()?, request.path()?)?,
            b"fsync@openssh.com" => self.file(request)?.sync_all()?,
            b"statvfs@openssh.com" => return Ok(space_reply(&statvfs(request.path()?)?)),
            b"fstatvfs@openssh.com" => return Ok(space_reply(&fstatvfs(self.file(request)?)?)),
            b"limits@openssh.com" => {
                let limits = [PACKET_BYTES_MAX, DATA_BYTES_MAX, DATA_BYTES_MAX, 0];
                return Ok(numbers_reply(&limits.map(u64::from)));
            }
            _ => return Err(ErrorKind::Unsupported.into()),
        }
        Ok(success())
    }

    fn open_file(&mut self, request: &mut RequestFields<'_>) -> io::Result<SftpPacket> {
        let path = request.path()?;
        let flags = open_flags(request.u32()?);
        let mode = AttributeChanges::read(request)?.mode.unwrap_or(0o666);
        let file = rustix::fs::open(path, flags, Mode::from_raw_mode(mode))?;
        let reply = self.next_handle();
        self.files.insert(self.last_handle, file.into());
        Ok(reply)
    }

    fn open_directory(&mut self, path: &Path) -> io::Result<SftpPacket> {
        let reply = self.next_handle();
        self.directories.insert(self.last_handle, path.read_dir()?);
        Ok(reply)
    }

    fn next_handle(&mut self) -> SftpPacket {
        self.last_handle += 1;
        SftpPacket::new(HANDLE).bytes(&self.last_handle.to_be_bytes())
    }

    fn file(&self, request: &mut RequestFields<'_>) -> io::Result<&File> {
        Ok(self.files.get(&request.handle()?).ok_or(Errno::BADF)?)
    }

    /// A network file system may report a failed write only here.
    fn close(&mut self, handle: u64) -> io::Result<()> {
        if self.directories.remove(&handle).is_some() {
            return Ok(());
        }
        Ok(nix::unistd::close(self.files.remove(&handle).ok_or(Errno::BADF)?)?)
    }
}

fn open_flags(requested: u32) -> OFlags {
    let access = match requested & (OPEN_READ | OPEN_WRITE) {
        0 | OPEN_READ => OFlags::RDONLY,
        OPEN_WRITE => OFlags::WRONLY,
        _ => OFlags::RDWR,
    };
    let options = OPEN_OPTIONS.into_iter().filter(|(bit, _)| requested & bit != 0);
    options.fold(access | OFlags::NOCTTY, |flags, (_, option)| flags | option)
}

fn read_data(file: &File, request: &mut RequestFields<'_>) -> io::Result<SftpPacket> {
    let offset = request.u64()?;
    let mut data = vec![0; request.u32()?.min(DATA_BYTES_MAX) as usize];
    let len = file.read_at(&mut data, offset)?;
    if len == 0 && !data.is_empty() {
        return Ok(status_reply(SftpStatus::Eof, "End of file"));
    }
    Ok(SftpPacket::new(DATA).bytes(&data[..len]))
}

/// An entry that cannot be examined is listed without attributes, so that no copy omits it silently.
fn read_entries(directory: &mut ReadDir) -> io::Result<SftpPacket> {
    let entries = directory.take(ENTRIES_PER_REPLY).collect::<io::Result<Vec<_>>>()?;
    if entries.is_empty() {
        return Ok(status_reply(SftpStatus::Eof, "End of file"));
    }
    let mut reply = SftpPacket::new(NAME).count(entries.len());
    for entry in entries {
        let name = entry.file_name();
        let name = name.as_bytes();
        reply = match entry.metadata() {
            Ok(file) => with_attributes(reply.bytes(name).bytes(&long_name(name, &file)), &file),
            Err(_) => with_bare_name(reply, name),
        };
    }
    Ok(reply)
}

/// The last component need not exist, because `scp -r` resolves a folder before it creates it.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = Path::new(".").join(path);
    match (path.canonicalize(), path.parent(), path.file_name()) {
        (Err(error), Some(parent), Some(name)) if error.kind() == ErrorKind::NotFound => {
            Ok(parent.canonicalize()?.join(name))
        }
        (resolved, ..) => resolved,
    }
}

fn rename_without_replacing(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS does not have the flag.
        Err(Errno::INVAL) if to.symlink_metadata().is_err() => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

fn status_of(error: &io::Error) -> SftpStatus {
    match Errno::from_io_error(error) {
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => SftpStatus::NoSuchFile,
        Some(Errno::ACCESS | Errno::PERM | Errno::ROFS) => SftpStatus::PermissionDenied,
        _ if error.kind() == ErrorKind::Unsupported => SftpStatus::Unsupported,
        _ if error.kind() == ErrorKind::InvalidData => SftpStatus::BadMessage,
        _ => SftpStatus::Failure,
    }
}

fn success() -> SftpPacket {
    status_reply(SftpStatus::Ok, "Success")
}

fn status_reply(status: SftpStatus, message: &str) -> SftpPacket {
    SftpPacket::new(STATUS).u32(status as u32).bytes(message.as_bytes()).bytes(b"en")
}

fn attributes_reply(file: &Metadata) -> SftpPacket {
    with_attributes(SftpPacket::new(ATTRS), file)
}

fn name_reply(path: &Path) -> SftpPacket {
    with_bare_name(SftpPacket::new(NAME).count(1), path.as_os_str().as_bytes())
}

fn with_bare_name(packet: SftpPacket, name: &[u8]) -> SftpPacket {
    packet.bytes(name).bytes(name).u32(0)
}

fn space_reply(space: &StatVfs) -> SftpPacket {
    numbers_reply(&[
        space.f_bsize,
        space.f_frsize,
        space.f_blocks,
        space.f_bfree,
        space.f_bavail,
        space.f_files,
        space.f_ffree,
        space.f_favail,
        space.f_fsid,
        space.f_flag.bits() & MOUNT_FLAGS,
        space.f_namemax,
    ])
}

fn numbers_reply(numbers: &[u64]) -> SftpPacket {
    numbers.iter().copied().fold(SftpPacket::new(EXTENDED_REPLY), SftpPacket::u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(server: &mut SftpServer, request: SftpPacket) -> SftpPacket {
        server.reply(request.kind, RequestFields(&request.fields))
    }

    fn status(request: SftpPacket) -> u32 {
        let reply = call(&mut SftpServer::default(), request);
        assert_eq!(reply.kind, STATUS);
        RequestFields(&reply.fields).u32().unwrap()
    }

    fn with_path(packet: SftpPacket, path: &Path) -> SftpPacket {
        packet.bytes(path.as_os_str().as_bytes())
    }

    #[test]
    fn bad_requests_get_a_status() {
        for kind in OPEN..=SYMLINK {
            assert_eq!(status(SftpPacket::new(kind).u32(u32::MAX)), SftpStatus::BadMessage as u32);
        }
        assert_eq!(status(SftpPacket::new(99)), SftpStatus::Unsupported as u32);
        assert_eq!(status(SftpPacket::new(CLOSE).bytes(&[0; 8])), SftpStatus::Failure as u32);
    }

    #[test]
    fn oversized_request_ends_the_server() {
        let error = SftpServer::default().run(&b"hello"[..], io::sink()).unwrap_err();
        assert!(error.to_string().contains("longer than"));
    }

    #[test]
    fn offsets_have_64_bits_and_reads_are_limited() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let server = &mut SftpServer::default();
        let open = with_path(SftpPacket::new(OPEN), file.path());
        let handle = call(server, open.u32(OPEN_READ | OPEN_WRITE).u32(0)).fields;
        let write = SftpPacket { kind: WRITE, fields: handle.clone() };
        assert_eq!(call(server, write.u64(5 << 30).bytes(b"x")), success());
        assert_eq!(file.path().metadata().unwrap().len(), (5 << 30) + 1);
        let data = call(server, SftpPacket { kind: READ, fields: handle }.u64(0).u32(u32::MAX));
        assert_eq!(RequestFields(&data.fields).u32().unwrap(), DATA_BYTES_MAX);
    }

    #[test]
    fn only_the_posix_rename_replaces_a_file() {
        let from = tempfile::NamedTempFile::new().unwrap();
        let to = tempfile::NamedTempFile::new().unwrap();
        for (request, expected) in [
            (SftpPacket::new(RENAME), SftpStatus::Failure),
            (SftpPacket::new(EXTENDED).bytes(b"posix-rename@openssh.com"), SftpStatus::Ok),
        ] {
            let request = with_path(with_path(request, from.path()), to.path());
            assert_eq!(status(request), expected as u32);
        }
    }
}
