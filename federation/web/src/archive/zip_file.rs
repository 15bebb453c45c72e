//! Unpacks a zip file. Its list of entries is at its end, so it is written to the disk first.

use std::cell::Cell;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};

use fabric_files::directory::io_fault;
use fabric_files::path;
use zip::read::{ArchiveOffset, Config, ZipFileEntry};
use zip::unstable::read::ZipIterable;
use zip::{SUPPORTED_COMPRESSION_METHODS, System, ZipReadOptions};

use super::{
    FOLDER_MODE, HEADER_BYTES_MAX, Metered, Unpacker, not_created, refused, relative_path,
};
use crate::error::{ApiError, ApiResult};

/// The first bytes of a zip file with entries, of an empty one, and of a split one.
pub(super) const MAGICS: [[u8; 4]; 3] = [*b"PK\x03\x04", *b"PK\x05\x06", *b"PK\x07\x08"];
/// Windows records no modes, and any file may be a program.
const UNKNOWN_MODE: u32 = 0o755;
const LINK_BYTES_MAX: u64 = 4_096;
const HOW_TO_ZIP: &str = "compress the folder again with the file manager, without a password";

impl<R: Seek> Seek for Metered<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.inner.seek(position)
    }
}

pub(super) fn unpack(source: impl Read, unpacker: &mut Unpacker<'_>) -> ApiResult<()> {
    let (file, mut bytes_left) = spool(source, unpacker)?;
    let allowance = Cell::new(HEADER_BYTES_MAX);
    let reader = Metered { inner: BufReader::new(file), allowance: &allowance };
    let config = Config { archive_offset: ArchiveOffset::Known(0) };
    // `ZipArchive` would hold all entries in memory before any limit applies.
    let mut archive = ZipIterable::try_new(reader, config).map_err(|error| damaged(&error))?;
    allowance.set(u64::MAX);
    let entries = archive.files().map_err(|error| damaged(&error))?;
    while let Some(entry) = entries.next() {
        let entry = entry.map_err(|error| damaged(&error))?;
        let left = bytes_left.checked_sub(entry.compressed_size());
        bytes_left = left.ok_or_else(|| damaged(&"its entries overlap"))?;
        add(unpacker, entry, entries.reader_mut())?;
    }
    Ok(())
}

/// Returns a file without a name, and its size.
fn spool(mut source: impl Read, unpacker: &mut Unpacker<'_>) -> ApiResult<(File, u64)> {
    let mut file = tempfile::tempfile().map_err(|it| io_fault("store", b"the zip file", &it))?;
    let mut size = 0_u64;
    loop {
        let count = source.read(&mut unpacker.buffer).map_err(|error| damaged(&error))?;
        if count == 0 {
            return Ok((file, size));
        }
        size += count as u64;
        // Headers can make a zip file larger than its content.
        unpacker.space.check_size((size - size / 8).saturating_sub(HEADER_BYTES_MAX))?;
        unpacker.space.add_written(count as u64)?;
        let written = file.write_all(&unpacker.buffer[..count]);
        written.map_err(|error| io_fault("store", b"the zip file", &error))?;
    }
}

fn add<'a>(
    unpacker: &mut Unpacker<'_>,
    entry: ZipFileEntry<'a>,
    reader: &'a mut (impl Read + Seek),
) -> ApiResult<()> {
    let name = entry_path(unpacker, &entry)?;
    if name.is_empty() || is_from_file_manager(&name) {
        return Ok(());
    }
    path::check(&name).map_err(|why| refused(&name, why))?;
    let is_link = entry.is_symlink();
    unpacker.create_parents(&name)?;
    if entry.is_dir() {
        unpacker.space.add_entry(name.len())?;
        let created = unpacker.directory.create_directory(&name, FOLDER_MODE);
        return created.map_err(|error| not_created(&name, &error));
    }
    if entry.encrypted() {
        return Err(refused(&name, "has a password").with_hint(HOW_TO_ZIP));
    }
    if !SUPPORTED_COMPRESSION_METHODS.contains(&entry.compression()) {
        return Err(
            refused(&name, "is compressed with another method than Deflate").with_hint(HOW_TO_ZIP)
        );
    }
    let mode = entry.unix_mode().filter(|mode| entry.system() != System::Dos && mode & 0o777 != 0);
    let size = entry.size();
    let mut content =
        entry.with_reader(reader, ZipReadOptions::new()).map_err(|it| damaged(&it))?;
    let mut target = Vec::new();
    if is_link {
        content
            .by_ref()
            .take(LINK_BYTES_MAX)
            .read_to_end(&mut target)
            .map_err(|it| damaged(&it))?;
        target = unpacker.code_page.decode(&target).into_bytes();
    }
    unpacker.space.add_entry(name.len() + target.len())?;
    if is_link {
        unpacker.create_link(name, target)?;
    } else {
        unpacker.write_file(&name, mode.unwrap_or(UNKNOWN_MODE), size, &mut content)?;
    }
    // The library compares the checksum at the end of the content.
    if content.read(&mut [0]).map_err(|error| damaged(&error))? > 0 {
        return Err(damaged(&"an entry is longer than it declares"));
    }
    Ok(())
}

/// Windows PowerShell separates names with backslashes.
fn entry_path(unpacker: &mut Unpacker<'_>, entry: &ZipFileEntry<'_>) -> ApiResult<Vec<u8>> {
    let code_page = unpacker.code_page;
    let name = code_page.decode(entry.name_raw()).replace('\\', "/");
    if str::from_utf8(entry.name_raw()).is_err() {
        unpacker.facts.warning.get_or_insert_with(|| code_page.warning(&name));
    }
    if let [_, b':', b'/', ..] = name.as_bytes() {
        return Err(refused(name.as_bytes(), "is an absolute path"));
    }
    // Dropbox lists the top of the archive under this name.
    if name == "/" {
        return Ok(Vec::new());
    }
    relative_path(name.as_bytes())
}

fn is_from_file_manager(name: &[u8]) -> bool {
    path::components(name).any(|name| name == b"__MACOSX" || name == b".DS_Store")
}

pub(super) fn damaged(error: &dyn Display) -> ApiError {
    ApiError::invalid(format!("the upload is not a complete zip file: {error}"))
        .with_hint(HOW_TO_ZIP)
}
