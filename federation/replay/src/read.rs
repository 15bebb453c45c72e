//! Reads tables as programs and spreadsheets save them: CSV, plain or gzip, with named columns in
//! any order.

mod decimal_marks;
mod decoder;
mod header;
mod number;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use csv::{ErrorKind, StringRecord};
use flate2::bufread::MultiGzDecoder;
use specs::jobfile::closest;
use specs::text::{GZIP, is_markdown_fence, packed};

use crate::read::decimal_marks::DecimalMarks;
use crate::read::decoder::Decoder;
use crate::read::header::{ColumnLayout, layout};

/// The largest span or count in a trace. With larger values a sum could overflow.
const NUMBER_MAX: u64 = 1 << 40;
/// The header is searched for in this many bytes at the start of a file.
const HEAD_BYTES: u64 = 1 << 16;
const FENCE: &str = "this line is a Markdown code fence; keep only the text between the fences";

/// Why a file cannot be used. Each names the file, and the line where there is one.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: the file is empty; a header row with the columns' names was expected", path.display())]
    Empty { path: PathBuf },
    #[error("{}:{line}: there are no rows below the header", path.display())]
    NoRows { path: PathBuf, line: u64 },
    #[error("{}:{line}: column `{column}` is missing; there are: {has}", path.display())]
    MissingColumn { path: PathBuf, line: u64, column: &'static str, has: String },
    #[error("{}:{line}: column `{column}` is there twice", path.display())]
    RepeatedColumn { path: PathBuf, line: u64, column: String },
    #[error("{}:{line}: column `{column}`: {reason}", path.display())]
    Value { path: PathBuf, line: u64, column: &'static str, reason: String },
    #[error("{}:{line}: {reason}", path.display())]
    Row { path: PathBuf, line: u64, reason: String },
    #[error("{}:{line}: the gzip data is cut off or damaged; copy the file again", path.display())]
    Gzip { path: PathBuf, line: u64 },
    #[error("{}: this is {form}; unpack it, or save it as CSV, plain or with gzip", path.display())]
    Packed { path: PathBuf, form: &'static str },
}

impl ReadError {
    /// True if the file does not exist.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

/// Receives the progress of reading and replaying, and warnings.
pub trait Progress {
    fn read(&mut self, bytes: u64, of: u64);
    fn step(&mut self, what: &str, done: u64, of: u64);
    /// A file is usable, but a part of it may not count as its author expects.
    fn warn(&mut self, _message: &str) {}
}

/// Discards all progress and warnings.
#[derive(Debug, Default)]
pub struct NoProgress;

impl Progress for NoProgress {
    fn read(&mut self, _: u64, _: u64) {}
    fn step(&mut self, _: &str, _: u64, _: u64) {}
}

/// The columns that a kind of table may have.
pub(crate) struct KnownColumns {
    pub(crate) numbers: &'static [&'static str],
    pub(crate) texts: &'static [&'static str],
}

/// A table that is read row by row.
pub(crate) struct Table<'a> {
    path: PathBuf,
    is_gzip: bool,
    bytes: u64,
    layout: ColumnLayout,
    headers: Vec<String>,
    reader: csv::Reader<Box<dyn Read>>,
    record: StringRecord,
    /// The remaining rows, once an ambiguous number has made it necessary to see them all.
    ahead: Option<VecDeque<StringRecord>>,
    marks: DecimalMarks,
    line: u64,
    progress: &'a mut dyn Progress,
}

impl<'a> Table<'a> {
    /// Opens a file whose header has some of the `known` columns.
    pub(crate) fn open(
        path: &Path,
        known: &KnownColumns,
        progress: &'a mut dyn Progress,
    ) -> Result<Self, ReadError> {
        let (file, bytes) =
            open_file(path).map_err(|source| ReadError::Io { path: path.to_owned(), source })?;
        let is_gzip = packed(file.buffer()) == Some(GZIP);
        let fault = |source| match is_gzip {
            true => ReadError::Gzip { path: path.to_owned(), line: 1 },
            false => ReadError::Io { path: path.to_owned(), source },
        };
        let data: Box<dyn Read> =
            if is_gzip { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) };
        let mut data = BufReader::new(data);
        if let Some(form) = packed(data.fill_buf().map_err(fault)?) {
            return Err(ReadError::Packed { path: path.to_owned(), form });
        }
        let mut text = Decoder::new(data).map_err(fault)?;
        let mut head = Vec::new();
        text.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(fault)?;
        let names = [known.numbers, known.texts].concat();
        let layout = layout(&head, &names);
        let mut head = Cursor::new(head);
        head.set_position(layout.bytes as u64);
        let reader = csv::ReaderBuilder::new()
            .trim(csv::Trim::All)
            .flexible(true)
            .delimiter(layout.delimiter)
            .from_reader(Box::new(head.chain(text)) as Box<dyn Read>);
        let mut table = Self {
            path: path.to_owned(),
            is_gzip,
            bytes,
            layout,
            headers: Vec::new(),
            reader,
            record: StringRecord::new(),
            ahead: None,
            marks: DecimalMarks::new(std::iter::empty()),
            line: layout.lines + 1,
            progress,
        };
        table.read_headers()?;
        let numeric = known.numbers.iter().filter_map(|name| table.column(name));
        table.marks = DecimalMarks::new(numeric.map(|column| column.at));
        table.warn_of_misspelt_columns(&names);
        Ok(table)
    }

    /// Unknown columns are ignored, so a typing error would silently drop an optional one.
    fn warn_of_misspelt_columns(&mut self, known: &[&'static str]) {
        let absent: Vec<&str> =
            known.iter().copied().filter(|name| self.column(name).is_none()).collect();
        for header in self.headers.clone() {
            let close = closest(&header, absent.iter().copied());
            if let Some(close) = close.filter(|_| !known.contains(&header.as_str())) {
                let message = format!("column `{header}` is ignored; did you mean `{close}`?");
                self.warn(self.line, &message);
            }
        }
    }

    pub(crate) fn warn(&mut self, line: u64, message: &str) {
        self.progress.warn(&format!("{}:{line}: {message}", self.path.display()));
    }

    fn read_headers(&mut self) -> Result<(), ReadError> {
        let headers = self.reader.headers().cloned().map_err(|error| self.csv_fault(&error))?;
        if headers.get(0).is_some_and(is_markdown_fence) {
            return Err(self.row_fault(FENCE));
        }
        self.headers = headers.iter().map(header::normalize).collect();
        while self.headers.last().is_some_and(String::is_empty) {
            self.headers.pop();
        }
        if self.headers.is_empty() {
            return Err(ReadError::Empty { path: self.path.clone() });
        }
        for (nth, column) in self.headers.iter().enumerate() {
            if !column.is_empty() && self.headers[..nth].contains(column) {
                let path = self.path.clone();
                return Err(ReadError::RepeatedColumn {
                    path,
                    line: self.line,
                    column: column.clone(),
                });
            }
        }
        Ok(())
    }

    pub(crate) fn column(&self, name: &'static str) -> Option<Column> {
        self.headers.iter().position(|header| header == name).map(|at| Column { name, at })
    }

    pub(crate) fn required(&self, name: &'static str) -> Result<Column, ReadError> {
        self.column(name).ok_or_else(|| ReadError::MissingColumn {
            path: self.path.clone(),
            line: self.layout.lines + 1,
            column: name,
            has: self.headers.join(", "),
        })
    }

    /// Advances to the next row that is not empty. Returns false after the last.
    pub(crate) fn advance(&mut self) -> Result<bool, ReadError> {
        loop {
            let is_row = self.next_record()?;
            let line = self.record.position().map(csv::Position::line);
            self.line = line.map_or(self.line, |line| line + self.layout.lines);
            if !is_row || self.record.iter().any(|value| !value.is_empty()) {
                self.check_row(is_row)?;
                return Ok(is_row);
            }
        }
    }

    fn next_record(&mut self) -> Result<bool, ReadError> {
        if let Some(ahead) = &mut self.ahead {
            let Some(record) = ahead.pop_front() else { return Ok(false) };
            self.record = record;
            return Ok(true);
        }
        let read = self.reader.read_record(&mut self.record);
        let is_row = read.map_err(|error| self.csv_fault(&error))?;
        if is_row && self.marks.observe(&self.record) {
            self.read_ahead()?;
        }
        Ok(is_row)
    }

    /// Reads the rest of the file into memory to infer its decimal mark. A pipe cannot be reread.
    fn read_ahead(&mut self) -> Result<(), ReadError> {
        let rest: Result<VecDeque<StringRecord>, csv::Error> = self.reader.records().collect();
        let rest = rest.map_err(|error| self.csv_fault(&error))?;
        for record in &rest {
            self.marks.observe(record);
        }
        self.ahead = Some(rest);
        Ok(())
    }

    fn check_row(&mut self, is_row: bool) -> Result<(), ReadError> {
        // No value spans lines. An unclosed quote would otherwise swallow all rows below it.
        if is_row && self.record.as_slice().contains('\n') {
            return Err(self.row_fault(
                "a quoted value has a line break; remove the line break, or add the closing quote if \
                 it is missing",
            ));
        }
        if is_row && is_markdown_fence(self.first_cell()) {
            return Err(self.row_fault(FENCE));
        }
        let len = self.record.len();
        let columns = self.headers.len();
        let has_more = self.record.iter().skip(columns).any(|value| !value.is_empty());
        if is_row && (len < columns || has_more) {
            let reason = format!("{len} values, but the header names {columns} columns");
            return Err(self.row_fault(reason));
        }
        if is_row && self.line.is_multiple_of(8_192) {
            let at = self.reader.position().byte();
            // The position in a gzip file is unknown. Such tables compress about eightfold.
            let at = if self.is_gzip { at / 8 } else { at };
            self.progress.read(at.min(self.bytes), self.bytes);
        }
        Ok(())
    }

    pub(crate) fn line(&self) -> u64 {
        self.line
    }

    pub(crate) fn first_cell(&self) -> &str {
        self.record.get(0).unwrap_or_default()
    }

    pub(crate) fn no_rows(&self) -> ReadError {
        ReadError::NoRows { path: self.path.clone(), line: self.layout.lines + 1 }
    }

    /// The text in that column, empty if the column is not there.
    pub(crate) fn text(&self, column: Option<Column>) -> &str {
        column.and_then(|column| self.record.get(column.at)).unwrap_or_default()
    }

    fn value_fault(&self, column: Column, reason: impl Into<String>) -> ReadError {
        ReadError::Value {
            path: self.path.clone(),
            line: self.line,
            column: column.name,
            reason: reason.into(),
        }
    }

    /// The number in that column, without its fraction.
    pub(crate) fn number(&self, column: Column) -> Result<u64, ReadError> {
        self.parts(column).map(|(whole, _)| whole)
    }

    /// The whole part of the number in that column, and whether there is a fraction.
    fn parts(&self, column: Column) -> Result<(u64, bool), ReadError> {
        let text = self.text(Some(column));
        if text.is_empty() {
            return Err(self.value_fault(column, "the value is empty; a number was expected"));
        }
        let plain = number::normalize(text, self.marks.of_column(column.at))
            .map_err(|reason| self.value_fault(column, reason))?;
        if plain.starts_with('-') {
            return Err(self.value_fault(column, format!("`{text}` is negative")));
        }
        let (whole, fraction) = plain.split_once('.').unwrap_or((&plain, ""));
        let Ok(number) = whole.parse() else {
            return Err(self.value_fault(column, format!("`{text}` is far too large")));
        };
        if number > NUMBER_MAX {
            return Err(self.value_fault(column, format!("{number} is more than {NUMBER_MAX}")));
        }
        Ok((number, fraction.bytes().any(|digit| digit != b'0')))
    }

    /// The number in that column, with decimals and of either sign.
    pub(crate) fn decimal(&self, column: Column) -> Result<f64, ReadError> {
        let text = self.text(Some(column));
        // In such a number a comma can only be the decimal mark.
        let number = text.replacen(',', ".", 1).parse().ok();
        let number = number.filter(|number: &f64| number.is_finite());
        number.ok_or_else(|| self.value_fault(column, format!("`{text}` is not a number")))
    }

    /// Like [`Table::number`], for a column that may be absent or empty.
    pub(crate) fn maybe_number(&self, column: Option<Column>) -> Result<Option<u64>, ReadError> {
        match column {
            Some(column) if !self.text(Some(column)).is_empty() => self.number(column).map(Some),
            Some(_) | None => Ok(None),
        }
    }

    /// The count in that column, which must be between two bounds.
    pub(crate) fn bounded(&self, column: Column, min: u32, max: u32) -> Result<u32, ReadError> {
        let (number, has_fraction) = self.parts(column)?;
        if has_fraction {
            let text = self.text(Some(column));
            let reason = format!("`{text}` is not a whole number{}", column.fraction_hint());
            return Err(self.value_fault(column, reason));
        }
        match u32::try_from(number) {
            Ok(count) if (min..=max).contains(&count) => Ok(count),
            Ok(_) | Err(_) => {
                Err(self.value_fault(column, format!("{number} is not between {min} and {max}")))
            }
        }
    }

    pub(crate) fn row_fault(&self, reason: impl Into<String>) -> ReadError {
        ReadError::Row { path: self.path.clone(), line: self.line, reason: reason.into() }
    }

    fn csv_fault(&self, error: &csv::Error) -> ReadError {
        let path = self.path.clone();
        let line = error.position().map(|position| position.line() + self.layout.lines);
        let line = line.unwrap_or(self.line);
        #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is the crate's, and open")]
        match error.kind() {
            ErrorKind::Io(_) if self.is_gzip => ReadError::Gzip { path, line: self.line },
            ErrorKind::Io(source) => {
                ReadError::Io { path, source: io::Error::new(source.kind(), source.to_string()) }
            }
            ErrorKind::Utf8 { .. } => {
                let reason = "this is not UTF-8; save the file as UTF-8".to_owned();
                ReadError::Row { path, line, reason }
            }
            _ => ReadError::Row { path, line, reason: "this is not a row of a table".to_owned() },
        }
    }
}

/// Opens a file and fills its buffer. Also returns its size.
fn open_file(path: &Path) -> io::Result<(BufReader<File>, u64)> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let mut file = BufReader::new(file);
    file.fill_buf()?;
    Ok((file, bytes))
}

/// The name and the index of a column.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Column {
    name: &'static str,
    at: usize,
}

impl Column {
    /// Explains how to express a fraction, if the column has a way.
    fn fraction_hint(self) -> &'static str {
        match self.name {
            "gpus" => "; for a part of a GPU write 1, and its thousandths in column `gpu_milli`",
            _ => "",
        }
    }
}
