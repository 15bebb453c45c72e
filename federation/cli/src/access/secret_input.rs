//! Reads a password or the value of a secret from standard input.

use std::io::{self, BufRead, IsTerminal, Read};

use federation_terminal::output::note;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// A terminal drops the rest of a longer line.
const TERMINAL_LINE_BYTES: usize = 4_096;

/// Reads one line from a terminal, without its end, and at most `bytes_max` from a pipe or a file.
pub(super) fn read(prompt: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
    let stdin = io::stdin();
    let mut bytes = Vec::new();
    if !stdin.is_terminal() {
        stdin.lock().take(bytes_max as u64).read_to_end(&mut bytes)?;
        return Ok(bytes);
    }
    let original = tcgetattr(&stdin)?;
    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Now, &silent)?;
    note(prompt);
    let line = stdin.lock().read_until(b'\n', &mut bytes);
    // Only this mode counts a pasted line that has no end.
    silent.local_modes.remove(LocalModes::ICANON);
    let unread = tcsetattr(&stdin, OptionalActions::Now, &silent)
        .and_then(|()| rustix::io::ioctl_fionread(&stdin));
    // The shell would run further pasted lines, and keep them in its history.
    tcsetattr(&stdin, OptionalActions::Flush, &original)?;
    if line? >= TERMINAL_LINE_BYTES || unread? > 0 {
        return Err(io::Error::other("a terminal takes one short line; use `< FILE` or a pipe"));
    }
    bytes.pop_if(|last| *last == b'\n');
    Ok(bytes)
}
