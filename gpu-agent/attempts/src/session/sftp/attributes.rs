//! The attributes of files in SFTP.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Timespec, Timestamps, futimens, utimensat};

use super::packet::{RequestFields, SftpPacket};

const HAS_SIZE: u32 = 1;
const HAS_OWNER: u32 = 2;
const HAS_MODE: u32 = 4;
const HAS_TIMES: u32 = 8;

/// The attributes that a request sets.
#[derive(Default)]
pub(super) struct AttributeChanges {
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    pub(super) mode: Option<u32>,
    times: Option<Timestamps>,
}

impl AttributeChanges {
    pub(super) fn read(request: &mut RequestFields<'_>) -> io::Result<Self> {
        let flags = request.u32()?;
        let mut changes = Self::default();
        if flags & HAS_SIZE != 0 {
            changes.size = Some(request.u64()?);
        }
        if flags & HAS_OWNER != 0 {
            changes.uid = Some(request.u32()?);
            changes.gid = Some(request.u32()?);
        }
        if flags & HAS_MODE != 0 {
            changes.mode = Some(request.u32()? & 0o7777);
        }
        if flags & HAS_TIMES != 0 {
            let last_access = Timespec { tv_sec: request.u32()?.into(), tv_nsec: 0 };
            let last_modification = Timespec { tv_sec: request.u32()?.into(), tv_nsec: 0 };
            changes.times = Some(Timestamps { last_access, last_modification });
        }
        Ok(changes)
    }

    /// The owner comes last, because most users may not change it.
    pub(super) fn apply_to_path(&self, path: &Path) -> io::Result<()> {
        if let Some(size) = self.size {
            nix::unistd::truncate(path, size.cast_signed())?;
        }
        if let Some(mode) = self.mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        if let Some(times) = &self.times {
            utimensat(CWD, path, times, AtFlags::empty())?;
        }
        if self.uid.is_some() {
            chown(path, self.uid, self.gid)?;
        }
        Ok(())
    }

    pub(super) fn apply_to_file(&self, file: &File) -> io::Result<()> {
        // `scp` also truncates a device, such as `/dev/null`.
        if let Some(size) = self.size
            && file.metadata()?.is_file()
        {
            file.set_len(size)?;
        }
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        if let Some(times) = &self.times {
            futimens(file, times)?;
        }
        if self.uid.is_some() {
            fchown(file, self.uid, self.gid)?;
        }
        Ok(())
    }
}

pub(super) fn with_attributes(packet: SftpPacket, file: &Metadata) -> SftpPacket {
    let packet = packet.u32(HAS_SIZE | HAS_OWNER | HAS_MODE | HAS_TIMES).u64(file.size());
    let packet = packet.u32(file.uid()).u32(file.gid()).u32(file.mode());
    packet.u32(clamp_seconds(file.atime())).u32(clamp_seconds(file.mtime()))
}

/// A line of `ls -ln`, in UTC. The names of users would need the C library of the job's image.
pub(super) fn long_name(name: &[u8], file: &Metadata) -> Vec<u8> {
    let modified = jiff::Timestamp::from_second(file.mtime()).unwrap_or_default();
    let columns = format!(
        "{} {:>4} {:<8} {:<8} {:>8} {} ",
        mode_text(file.mode()),
        file.nlink(),
        file.uid(),
        file.gid(),
        file.size(),
        modified.strftime("%b %e  %Y"),
    );
    [columns.as_bytes(), name].concat()
}

fn mode_text(mode: u32) -> String {
    let mut text = String::from(match FileType::from_raw_mode(mode) {
        FileType::Directory => 'd',
        FileType::Symlink => 'l',
        FileType::Fifo => 'p',
        FileType::Socket => 's',
        FileType::CharacterDevice => 'c',
        FileType::BlockDevice => 'b',
        FileType::RegularFile | FileType::Unknown => '-',
    });
    for (position, letter) in "rwxrwxrwx".chars().enumerate() {
        text.push(if mode & (0o400 >> position) == 0 { '-' } else { letter });
    }
    text
}

fn clamp_seconds(seconds: i64) -> u32 {
    u32::try_from(seconds.max(0)).unwrap_or(u32::MAX)
}
