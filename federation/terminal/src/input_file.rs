//! Reads the text files that users pass to commands.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use specs::text::decode;

use crate::error::{Failure, Outcome};

/// The file's name in error messages. `-` is stdin.
pub fn name(path: &Path) -> Cow<'_, str> {
    if path == Path::new("-") { "<stdin>".into() } else { path.to_string_lossy() }
}

/// Reads a file, or stdin for `-`, in the encoding that its byte order mark indicates.
pub fn read_text(path: &Path, bytes_max: u64) -> Outcome<String> {
    let bytes =
        read_bytes(path, bytes_max + 1).map_err(|error| Failure::file("read", path, &error))?;
    if bytes.len() as u64 > bytes_max {
        return Err(unreadable(path, &format_args!("it has more than {bytes_max} bytes")));
    }
    decode(bytes).map_err(|fault| unreadable(path, &fault).with_hint(fault.hint()))
}

/// A password or a token, without the white space around it.
pub fn read_secret(path: &Path) -> Outcome<String> {
    const BYTES_MAX: u64 = 4_096;
    let secret = read_text(path, BYTES_MAX)?.trim().to_owned();
    if secret.is_empty() {
        return Err(Failure::usage(format!("{} is empty", path.display()))
            .with_hint("write the secret into it, or leave the flag out if there is none"));
    }
    Ok(secret)
}

fn read_bytes(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if path == Path::new("-") {
        io::stdin().lock().take(limit).read_to_end(&mut bytes)?;
    } else {
        File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn unreadable(path: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::usage(format!("cannot read {}: {reason}", name(path)))
}
