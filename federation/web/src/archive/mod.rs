//! Unpacks a caller's zip file or tar archive, with or without gzip, into an empty folder.

pub(crate) mod names;
pub(crate) mod space;
mod zip_file;

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Read, Write};

use fabric_files::directory::{Directory, io_fault};
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::path;
use flate2::read::MultiGzDecoder;
use specs::codec::Blob;
use tar::EntryType;

use crate::error::{ApiError, ApiResult};
use names::CodePage;
use space::UploadSpace;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Other formats by their first two bytes.
const OTHER_FORMATS: [([u8; 2], &str); 5] = [
    (*b"7z", "7z"),
    (*b"Ra", "rar"),
    ([0xfd, b'7'], "xz"),
    (*b"BZ", "bzip2"),
    ([0x28, 0xb5], "zstd"),
];
/// The most that is read between two files. The library holds extended headers in memory.
const HEADER_BYTES_MAX: u64 = 4 << 20;
const COPY_BYTES: usize = 256 << 10;
const FOLDER_MODE: u32 = 0o755;
/// The server has to read each file again, whatever its mode in the archive.
const OWNER_READS: u32 = 0o400;

#[derive(Debug)]
pub(crate) struct ArchiveFacts {
    pub(crate) is_zip: bool,
    pub(crate) warning: Option<String>,
}

/// Fails when more than the allowance is read.
struct Metered<'a, R> {
    inner: R,
    allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("a header is too long"))?);
        Ok(count)
    }
}

/// Writes nothing outside `directory`, and creates no link that leads outside.
pub(crate) fn unpack(
    mut source: impl Read,
    directory: &Directory,
    space: &mut UploadSpace,
    code_page: CodePage,
) -> ApiResult<ArchiveFacts> {
    let mut magic = [0; 4];
    source.read_exact(&mut magic).map_err(|error| damaged(&error))?;
    let source = magic.as_slice().chain(source);
    let is_zip = zip_file::MAGICS.contains(&magic);
    let mut unpacker = Unpacker {
        directory,
        space,
        code_page,
        facts: ArchiveFacts { is_zip, warning: None },
        last_parent: Vec::new(),
        buffer: vec![0; COPY_BYTES],
    };
    if is_zip {
        zip_file::unpack(source, &mut unpacker)?;
    } else {
        unpack_tar(source, [magic[0], magic[1]], &mut unpacker)?;
    }
    Ok(unpacker.facts)
}

fn unpack_tar(source: impl Read, magic: [u8; 2], unpacker: &mut Unpacker<'_>) -> ApiResult<()> {
    let inner: Box<dyn Read> =
        if magic == GZIP_MAGIC { Box::new(MultiGzDecoder::new(source)) } else { Box::new(source) };
    let allowance = Cell::new(HEADER_BYTES_MAX);
    let mut archive = tar::Archive::new(Metered { inner, allowance: &allowance });
    for entry in archive.entries().map_err(|error| damaged(&error))? {
        let mut entry =
            entry.map_err(|error| match OTHER_FORMATS.iter().find(|it| it.0 == magic) {
                Some((_, format)) if unpacker.space.entries == 0 => {
                    damaged(&format_args!("it is {format}"))
                }
                Some(_) | None => damaged(&error),
            })?;
        // What is not a file has no content to count, and must not have much.
        let is_file = is_file(entry.header().entry_type());
        allowance.set(if is_file { u64::MAX } else { HEADER_BYTES_MAX });
        unpacker.add(&mut entry)?;
        allowance.set(HEADER_BYTES_MAX);
    }
    // The checksum of gzip follows the end of the archive.
    let rest =
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(|error| damaged(&error))?;
    // Two empty blocks end an archive, and the library has read the first.
    if rest == 0 {
        return Err(damaged(&"its end is missing"));
    }
    Ok(())
}

fn is_file(kind: EntryType) -> bool {
    kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse()
}

struct Unpacker<'a> {
    directory: &'a Directory,
    space: &'a mut UploadSpace,
    code_page: CodePage,
    facts: ArchiveFacts,
    /// A folder that exists. Consecutive entries mostly share it.
    last_parent: Vec<u8>,
    buffer: Vec<u8>,
}

impl Unpacker<'_> {
    fn add(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> ApiResult<()> {
        let target = entry.link_name_bytes().unwrap_or_default().into_owned();
        self.space.add_entry(entry.path_bytes().len() + target.len())?;
        let kind = entry.header().entry_type();
        // `git archive` records its commit in such a header.
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        if kind.is_dir() && path::components(&entry.path_bytes()).next().is_none() {
            return Ok(());
        }
        let name = relative_path(&entry.path_bytes())?;
        if !(is_file(kind) || kind.is_dir() || kind.is_hard_link() || kind.is_symlink()) {
            return Err(refused(&name, "is not a file, a folder or a link"));
        }
        path::check(&name).map_err(|why| refused(&name, why))?;
        // The library would deliver the map of such a file in place of its content.
        let mut extensions = entry.pax_extensions().ok().flatten().into_iter().flatten().flatten();
        if extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse.")) {
            return Err(refused(&name, "is a sparse file in the pax format")
                .with_hint("pack it without `--sparse`; on macOS, with `--no-read-sparse`"));
        }
        self.create_parents(&name)?;
        let mode = entry.header().mode().map_err(|error| damaged(&error))?;
        if is_file(kind) {
            let size = entry.size();
            self.write_file(&name, mode, size, entry)
        } else if kind.is_dir() {
            self.directory.create_directory(&name, mode).map_err(|it| not_created(&name, &it))
        } else if kind.is_hard_link() {
            self.copy_file(&name, mode, &relative_path(&target)?)
        } else {
            self.create_link(name, target)
        }
    }

    /// An archive need not list the folders of its files.
    fn create_parents(&mut self, name: &[u8]) -> ApiResult<()> {
        if path::parent(name) == self.last_parent {
            return Ok(());
        }
        for folder in path::ancestors(name) {
            if self.directory.open_directory(folder).is_err() {
                self.space.add_entry(folder.len())?;
                let created = self.directory.create_directory(folder, FOLDER_MODE);
                created.map_err(|error| not_created(name, &error))?;
            }
        }
        self.last_parent = path::parent(name).to_vec();
        Ok(())
    }

    fn write_file(
        &mut self,
        name: &[u8],
        mode: u32,
        size: u64,
        content: &mut impl Read,
    ) -> ApiResult<()> {
        self.space.add_content(size)?;
        let unreadable = if self.facts.is_zip { zip_file::damaged } else { damaged };
        let file = self.directory.create_file(name, mode | OWNER_READS);
        let mut file = file.map_err(|error| not_created(name, &error))?;
        let mut left = size;
        while left > 0 {
            let piece =
                &mut self.buffer[..usize::try_from(left).unwrap_or(usize::MAX).min(COPY_BYTES)];
            content.read_exact(piece).map_err(|error| unreadable(&error))?;
            if left == size && self.facts.warning.is_none() {
                self.facts.warning = line_end_warning(name, piece);
            }
            self.space.add_written(piece.len() as u64)?;
            file.write_all(piece).map_err(|error| io_fault("unpack", name, &error))?;
            left -= piece.len() as u64;
        }
        Ok(())
    }

    /// A hard link becomes a copy, as in any upload.
    fn copy_file(&mut self, name: &[u8], mode: u32, original: &[u8]) -> ApiResult<()> {
        if let Ok(parent) = self.directory.open_directory(path::parent(original))
            && let Ok(target) = rustix::fs::readlinkat(parent, path::name(original), Vec::new())
        {
            self.space.add_listed(target.as_bytes().len() as u64)?;
            return self.create_link(name.to_vec(), target.into_bytes());
        }
        let opened =
            self.directory.open_file(original).and_then(|it| Ok((it.metadata()?.len(), it)));
        let (size, mut file) =
            opened.map_err(|_| refused(name, "is a hard link to a file that the archive lacks"))?;
        self.write_file(name, mode, size, &mut file)
    }

    fn create_link(&self, name: Vec<u8>, target: Vec<u8>) -> ApiResult<()> {
        if !path::is_safe_link(&name, &target) {
            return Err(refused(&name, "is a symbolic link that may lead outside")
                .with_hint("leave it out, or replace it with a copy of its target"));
        }
        let link = Entry {
            path: Blob(name),
            kind: EntryKind::Link,
            mode: 0,
            bytes: 0,
            digest: None,
            target: Blob(target),
            modified: 0,
        };
        self.directory.create_link(&link).map_err(|error| not_created(&link.path.0, &error))
    }
}

/// An uploaded file is never changed, and a shell's own message does not name this cause.
fn line_end_warning(name: &[u8], beginning: &[u8]) -> Option<String> {
    let mut lines = beginning.split(|byte| *byte == b'\n');
    (name.ends_with(b".sh") && lines.next()?.ends_with(b"\r")).then(|| {
        let name = path::display(name);
        format!("`{name}` has Windows line ends, which a shell cannot run; save it with LF")
    })
}

/// The path without `./` and repeated slashes.
fn relative_path(name: &[u8]) -> ApiResult<Vec<u8>> {
    if name.starts_with(b"/") {
        return Err(refused(name, "is an absolute path"));
    }
    let names: Vec<&[u8]> = path::components(name).collect();
    if names.contains(&b"..".as_slice()) {
        return Err(refused(name, "contains `..`"));
    }
    Ok(names.join(&b'/'))
}

const HOW_TO_PACK: &str =
    "send a zip file of a folder, or pack its content: `tar -czf code.tar.gz -C FOLDER .`";

fn refused(name: &[u8], why: &str) -> ApiError {
    let name = path::display(&name[..name.len().min(500)]);
    ApiError::invalid(format!("`{name}` in the archive {why}")).with_hint(HOW_TO_PACK)
}

fn damaged(error: &dyn Display) -> ApiError {
    let why: String = error.to_string().chars().take_while(|c| !c.is_control()).take(100).collect();
    ApiError::invalid(format!("the upload is not a complete tar or tar.gz archive: {why}"))
        .with_hint(HOW_TO_PACK)
}

/// Except on a full disk, an earlier entry of the archive is in the way.
fn not_created(name: &[u8], error: &io::Error) -> ApiError {
    if [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind()) {
        return io_fault("unpack", name, error).into();
    }
    refused(name, &format!("collides with another entry, or lies behind a link: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::limits::{ServerLimits, Tenant};

    fn space(bytes_max: u64) -> UploadSpace {
        UploadSpace::new(&ServerLimits::new(false), &Tenant::Unknown, bytes_max, None).unwrap()
    }

    /// An entry's type, its name, and its content or target.
    type TestEntry<'a> = (EntryType, &'a str, &'a str);

    /// No name is checked.
    fn archive(entries: &[TestEntry<'_>]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, name, text) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o4755);
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            let is_link = kind.is_symlink() || kind.is_hard_link();
            let content = if is_link { "" } else { text };
            if is_link {
                header.set_link_name_literal(text).unwrap();
            }
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, content.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    /// The status and the message of the refusal. Checks that nothing was written outside.
    fn refusal(bytes: &[u8]) -> String {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir(&root).unwrap();
        let error = unpack(
            bytes,
            &Directory::open(&root).unwrap(),
            &mut space(10),
            CodePage::of_languages(""),
        )
        .unwrap_err();
        assert_eq!(fs::read_dir(outer.path()).unwrap().count(), 1);
        error.summary()
    }

    #[test]
    fn files_links_and_modes_are_unpacked_with_or_without_gzip() {
        let plain = archive(&[
            (EntryType::XGlobalHeader, "pax_global_header", "13 comment=x\n"),
            (EntryType::Directory, "./", ""),
            (EntryType::Regular, "./src/lib/run.sh", "old"),
            (EntryType::Regular, "src/lib/run.sh", "new"),
            (EntryType::Link, "copy", "./src/lib/run.sh"),
            (EntryType::Symlink, "src/first", "../copy"),
            (EntryType::Link, "src/link", "src/first"),
            (EntryType::Directory, "/", ""),
        ]);
        for bytes in [gzip(&plain), plain] {
            let root = tempfile::tempdir().unwrap();
            unpack(
                bytes.as_slice(),
                &Directory::open(root.path()).unwrap(),
                &mut space(9),
                CodePage::of_languages(""),
            )
            .unwrap();
            assert_eq!(fs::read_to_string(root.path().join("src/link")).unwrap(), "new");
            let mode = fs::metadata(root.path().join("copy")).unwrap().permissions().mode();
            assert_eq!(mode & 0o7777, 0o755);
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2);
        }
    }

    #[test]
    fn entries_that_lead_outside_are_refused() {
        use EntryType::{Fifo, Link, Regular, Symlink, XHeader};
        let cases: [(&[TestEntry<'_>], &str); 13] = [
            (&[(Symlink, "a/b", ".."), (Link, "c", "a/b")], "may lead outside"),
            (&[(XHeader, "x", "22 GNU.sparse.major=1\n"), (Regular, "a", "")], "sparse file"),
            (&[(Regular, "../x", "x")], "contains `..`"),
            (&[(Regular, "a/../../x", "x")], "contains `..`"),
            (&[(Regular, "/x", "x")], "is an absolute path"),
            (&[(Symlink, "a", "/etc")], "may lead outside"),
            (&[(Symlink, "a/b", "../..")], "may lead outside"),
            (&[(Symlink, "a/b", ".."), (Symlink, "c", "a/b/..")], "may lead outside"),
            (&[(Symlink, "a", "."), (Symlink, "a/b", "..")], "behind a link"),
            (&[(Link, "a", "../x")], "contains `..`"),
            (&[(Link, "a", "b")], "that the archive lacks"),
            (&[(Regular, "a", ""), (Regular, "a/b", "")], "collides"),
            (&[(Fifo, "a", "")], "is not a file"),
        ];
        for (entries, reason) in cases {
            let text = refusal(&archive(entries));
            assert!(text.starts_with("400 ") && text.contains(reason), "{entries:?}: {text}");
        }
    }

    #[test]
    fn the_limit_counts_unpacked_bytes_and_copies() {
        let large = archive(&[(EntryType::Regular, "a", "12345678901")]);
        let copied = archive(&[(EntryType::Regular, "a", "123456"), (EntryType::Link, "b", "a")]);
        for bytes in [gzip(&large), copied] {
            assert!(refusal(&bytes).starts_with("413 "));
        }
    }

    #[test]
    fn a_damaged_archive_or_an_endless_header_is_refused() {
        let whole = archive(&[(EntryType::Regular, "a", "12345")]);
        let zipped = gzip(&whole);
        let endless = gzip(&archive(&[(EntryType::GNULongName, "x", &"a".repeat(5 << 20))]));
        let zip = b"PK\x03\x04".repeat(200);
        for bytes in
            [&[][..], &whole[..514], &whole[..1_024], &zipped[..zipped.len() - 3], &endless, &zip]
        {
            let text = refusal(bytes);
            assert!(text.starts_with("400 the upload is not a complete"), "{text}");
        }
    }
}
