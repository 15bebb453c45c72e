//! Formats and prints output. Data is written to stdout, everything else to stderr.

use std::io::{self, IsTerminal, Write};

use federation_client::display::span;
use federation_client::documents::{Listed, document, insert_age, list_body};
use federation_client::jobs::logs::{LogWriter, Sink};
use federation_client::{Observer, Stale};
use serde_json::Value;
use specs::id::Revision;
use specs::unit::Timestamp;

use crate::error::{Failure, Outcome, note_change};
use crate::options::{Format, FormatArgs};
use crate::table::{self, TableStyle};

/// Properties of the terminal, detected once at start-up.
#[derive(Debug, Clone, Copy)]
pub struct Terminal {
    pub is_stdout: bool,
    pub is_stderr: bool,
    pub is_coloured: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct TerminalSize {
    pub columns: u16,
    pub rows: u16,
}

impl Terminal {
    /// The present size. None unless stdout is a terminal that reports one.
    pub fn size(self) -> Option<TerminalSize> {
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|_| self.is_stdout)?;
        (size.ws_col > 0 && size.ws_row > 0)
            .then_some(TerminalSize { columns: size.ws_col, rows: size.ws_row })
    }
}

/// Prints a client's messages on stderr.
pub struct Console;

impl Observer for Console {
    fn note(&self, text: &str) {
        note(text);
    }

    fn changed(&self) {
        note_change();
    }
}

impl LogWriter for Console {
    type Error = Failure;

    async fn write(&mut self, sink: Sink, data: Vec<u8>) -> Outcome<()> {
        match sink {
            Sink::Stdout => bytes(&data)?,
            Sink::Stderr => error_bytes(&data),
        }
        Ok(())
    }
}

/// Prints in the requested format.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
    has_headers: bool,
    is_wide: bool,
    terminal: Terminal,
    now: Timestamp,
    stale: Option<Stale>,
}

impl Output {
    pub(crate) fn new(format: FormatArgs, terminal: Terminal, now: Timestamp) -> Self {
        Self {
            format: format.format,
            has_headers: !format.no_headers,
            is_wide: format.is_wide,
            terminal,
            now,
            stale: None,
        }
    }

    pub fn format(&self) -> Format {
        self.format
    }

    pub fn terminal(&self) -> Terminal {
        self.terminal
    }

    pub fn at(&self, now: Timestamp) -> Self {
        Self { now, ..*self }
    }

    /// Marks the output as stale: no leader confirmed it.
    pub fn as_of(&self, stale: Option<Stale>) -> Self {
        Self { stale, ..*self }
    }

    /// Prints on stderr how old stale data may be.
    fn note_age(&self, revision: Option<Revision>) {
        if let (Some(stale), Some(_)) = (self.stale, revision) {
            let heard = stale.heard.map_or_else(
                || "which has had no contact with a leader since it started".to_owned(),
                |heard| format!("which last had contact with a leader {} ago", span(heard)),
            );
            note(&format!("as of revision {}: {}, {heard}", stale.revision, stale.controller));
        }
    }

    /// Prints a listing. `revision` is that of the state from which the items were read.
    pub fn list<T: Listed>(&self, items: &[T], revision: Option<Revision>) -> Result<(), Failure> {
        if self.format != Format::Json {
            self.note_age(revision);
        }
        match self.format {
            Format::Table => self.table(items),
            Format::Name => {
                line(&items.iter().map(|item| item.name() + "\n").collect::<String>(), "")
            }
            Format::Json => {
                let kind = format!("{}List", T::KIND);
                let mut body = list_body(items);
                insert_age(revision, self.stale, &mut body);
                self.document(&kind, body)
            }
        }
    }

    /// Prints a line that sums up a table, unless headers are off.
    pub fn headline(&self, text: &str) -> Result<(), Failure> {
        if self.has_headers { line(&fit(&clean_lines(text), self.width()), "") } else { Ok(()) }
    }

    /// Prints one object. The table format shows `details`, one on each line.
    pub fn one<T: Listed>(
        &self,
        item: &T,
        revision: Option<Revision>,
        details: impl FnOnce() -> Vec<(&'static str, String)>,
    ) -> Result<(), Failure> {
        if self.format != Format::Json {
            self.note_age(revision);
        }
        match self.format {
            Format::Table => pairs(&details()),
            Format::Name => line(&item.name(), "\n"),
            Format::Json => {
                let mut body = item.json();
                insert_age(revision, self.stale, &mut body);
                self.document(T::KIND, body)
            }
        }
    }

    /// Prints a JSON document with the revision and the age of its data.
    pub fn document_as_of(
        &self,
        kind: &str,
        mut body: Value,
        revision: Option<Revision>,
    ) -> Result<(), Failure> {
        insert_age(revision, self.stale, &mut body);
        self.document(kind, body)
    }

    /// Prints an indented JSON document.
    pub fn document(&self, kind: &str, body: Value) -> Result<(), Failure> {
        line(&format!("{:#}", document(kind, body)), "\n")
    }

    /// Prints a JSON document on one line.
    pub fn document_line(&self, kind: &str, body: Value) -> Result<(), Failure> {
        line(&document(kind, body).to_string(), "\n")
    }

    fn table<T: Listed>(&self, items: &[T]) -> Result<(), Failure> {
        line(&self.table_text(items), "")
    }

    /// Renders a table that fits the terminal. Every line ends with a newline.
    pub fn table_text<T: Listed>(&self, items: &[T]) -> String {
        let style = TableStyle {
            has_headers: self.has_headers,
            is_coloured: self.terminal.is_coloured,
            is_piped: !self.terminal.is_stdout && !self.is_wide,
            width: self.width(),
        };
        table::render(items, self.now, style)
    }

    /// True for a table that a person reads.
    pub fn is_interactive(&self) -> bool {
        self.terminal.is_stdout && self.format == Format::Table
    }

    fn width(&self) -> Option<u16> {
        self.terminal.size().filter(|_| !self.is_wide).map(|size| size.columns)
    }
}

/// Prints names and values, one pair on each line.
pub fn pairs(pairs: &[(&'static str, String)]) -> Result<(), Failure> {
    let pairs = pairs.iter().map(|(name, value)| {
        [format!("{name}:"), clean_lines(if value.is_empty() { "-" } else { value })]
    });
    line(&table::aligned(pairs), "")
}

/// Writes `text` and `end` to stdout unchanged.
pub fn line(text: &str, end: &str) -> Result<(), Failure> {
    bytes(format!("{text}{end}").as_bytes())
}

/// Writes `data` to stdout unchanged.
pub fn bytes(data: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(data)?;
    out.flush()?;
    Ok(())
}

/// Copies a job's stderr to stderr. Write errors are ignored.
pub fn error_bytes(data: &[u8]) {
    let mut out = io::stderr().lock();
    let _ = out.write_all(data);
    let _ = out.flush();
}

/// Prints a message on stderr. Write errors are ignored.
pub fn note(text: &str) {
    raw_note(&(clean_lines(text) + "\n"));
}

/// Like [`note`], for an explanation. A terminal gets it wrapped between words.
pub fn explain(text: &str, output: Output) {
    raw_note(&fit(&clean_lines(text), output.width().filter(|_| output.terminal.is_stderr)));
}

/// Wraps each line, and keeps its indentation. The result ends with a newline.
fn fit(text: &str, width: Option<u16>) -> String {
    let Some(width) = width else { return format!("{text}\n") };
    let mut fitted = String::new();
    for line in text.lines() {
        let words = line.trim_start();
        let indent = &line[..line.len() - words.len()];
        let room = width.saturating_sub(u16::try_from(indent.len()).unwrap_or(0));
        fitted.extend(table::wrapped(words, room).map(|part| format!("{indent}{part}")));
    }
    fitted
}

/// Writes `text` to stderr unchanged.
pub fn raw_note(text: &str) {
    let mut out = io::stderr().lock();
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}

/// Asks for the confirmation of a deletion. False without a terminal.
pub fn ask_user(terminal: Terminal) -> bool {
    if !io::stdin().is_terminal() || !terminal.is_stderr {
        return false;
    }
    error_bytes(b"Delete all of this? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok()
        && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

/// Prints a command's error on stderr.
pub fn failure(failure: &Failure, terminal: Terminal) {
    let mut text = clean_lines(&fabric_quic::token::hide_tokens(&failure.text()));
    // The last line is for scripts, and tells a person nothing unless it names a request.
    if terminal.is_stderr && text.ends_with(" request=-\n") {
        text.truncate(text.rfind("  code=").unwrap_or(text.len()));
    }
    let text = match text.split_once(':') {
        Some((head, rest)) if terminal.is_stderr && terminal.is_coloured => {
            format!("\u{1b}[1;31m{head}\u{1b}[0m:{rest}")
        }
        Some(_) | None => text,
    };
    raw_note(&text);
}

pub fn clean_lines(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).collect()
}
