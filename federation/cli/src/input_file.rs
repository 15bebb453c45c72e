//! Files that people write, read alike by every command.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use specs::text::decode;

use crate::error::{Failure, Outcome};

/// What errors call a file; `-` is stdin.
pub(crate) fn name(path: &Path) -> Cow<'_, str> {
    if path == Path::new("-") { "<stdin>".into() } else { path.to_string_lossy() }
}

/// The text of a file, or of stdin for `-`, in whatever encoding it marks.
pub(crate) fn read_text(path: &Path, bytes_max: u64) -> Outcome<String> {
    let failed = |error| Failure::file("read", path, &error);
    let mut bytes = Vec::new();
    let limited = |from: &mut dyn Read, into: &mut Vec<u8>| -> io::Result<usize> {
        from.take(bytes_max + 1).read_to_end(into)
    };
    if path == Path::new("-") {
        limited(&mut io::stdin().lock(), &mut bytes).map_err(failed)?;
    } else {
        limited(&mut File::open(path).map_err(failed)?, &mut bytes).map_err(failed)?;
    }
    let named = |reason: &dyn std::fmt::Display| {
        Failure::usage(format!("cannot read {}: {reason}", name(path)))
    };
    if bytes.len() as u64 > bytes_max {
        return Err(named(&format_args!("it has more than {bytes_max} bytes")));
    }
    decode(bytes).map_err(|fault| named(&fault).with_hint(fault.hint()))
}
