//! The fields of a listing, the three notations that select them, and the two kinds of table.

use std::cmp::Reverse;

/// Widest column, in characters.
const WIDTH_MAX: usize = 4_096;
/// The width of a column of `--Format` that names none.
const LONG_WIDTH: usize = 20;
const ID_TITLES: [&str; 4] = ["ARRAY_JOB_ID", "JOBID", "JobID", "JobIDRaw"];
/// Only a list of indexes in brackets is longer than this.
const ID_WIDTH_MAX: usize = 40;
/// The letter of a field that only has a name.
pub(super) const NO_LETTER: char = '\0';

/// A field of `squeue` or `sinfo`.
pub(super) struct Field<T> {
    letter: char,
    name: &'static str,
    title: &'static str,
    value: fn(&T) -> String,
}

/// A field of `sacct`.
pub(super) struct AccountingField<T> {
    title: &'static str,
    /// A negative width aligns to the left.
    width: isize,
    value: fn(&T) -> String,
}

pub(super) struct Column<T> {
    pub title: &'static str,
    pub value: fn(&T) -> String,
    /// Zero fits each value.
    width: usize,
    aligns_right: bool,
    suffix: String,
}

pub(super) struct Table<T> {
    prefix: String,
    pub columns: Vec<Column<T>>,
}

/// How an accounting table separates its columns.
pub(super) enum Separation {
    Aligned,
    /// `--parsable`.
    After(String),
    /// `--parsable2`.
    Between(String),
}

pub(super) const fn field<T>(
    letter: char,
    name: &'static str,
    title: &'static str,
    value: fn(&T) -> String,
) -> Field<T> {
    Field { letter, name, title, value }
}

pub(super) const fn accounting_field<T>(
    title: &'static str,
    width: isize,
    value: fn(&T) -> String,
) -> AccountingField<T> {
    AccountingField { title, width, value }
}

impl<T> Table<T> {
    /// Reads the notation of `--format`: `%.18i %j`.
    pub(super) fn of_letters(format: &str, fields: &[Field<T>]) -> Result<Self, String> {
        if format == "%all" {
            let names: Vec<&str> = fields.iter().map(|field| field.name).collect();
            return Self::of_names(&format!("{}:", names.join(":|,")), fields);
        }
        let mut parts = format.split('%');
        let prefix = parts.next().unwrap_or_default().to_owned();
        let mut columns = Vec::new();
        for part in parts.filter(|part| !part.is_empty()) {
            let letter = after_width(part).chars().next();
            let Some(field) = fields.iter().find(|field| Some(field.letter) == letter) else {
                let letters = fields.iter().map(|it| it.letter).filter(|it| *it != NO_LETTER);
                let letters: String = letters.collect();
                return Err(format!(
                    "Invalid format specification: %{}; the supported letters are {letters}",
                    part.trim_end()
                ));
            };
            columns.push(field.column(part, &after_width(part)[1..]));
        }
        Ok(Self { prefix, columns })
    }

    /// Reads the notation of `--Format`: `jobid:.18,name`.
    pub(super) fn of_names(format: &str, fields: &[Field<T>]) -> Result<Self, String> {
        let mut columns = Vec::new();
        let default = LONG_WIDTH.to_string();
        for part in format.split(',').filter(|part| !part.is_empty()) {
            let (name, size) = part.split_once(':').unwrap_or((part, &default));
            let Some(field) = fields.iter().find(|it| it.name.eq_ignore_ascii_case(name)) else {
                let names: Vec<&str> = fields.iter().map(|field| field.name).collect();
                return Err(format!(
                    "Invalid format specification: {name}; the supported fields are {}",
                    names.join(", ")
                ));
            };
            columns.push(field.column(size, after_width(size)));
        }
        Ok(Self { prefix: String::new(), columns })
    }

    /// Reads the notation of `sacct --format`: `jobid%-20,state`. A name may be abbreviated.
    pub(super) fn of_accounting(
        format: &str,
        fields: &[AccountingField<T>],
    ) -> Result<Self, String> {
        let titles: Vec<&str> = fields.iter().map(|field| field.title).collect();
        if format.eq_ignore_ascii_case("all") {
            return Self::of_accounting(&titles.join(","), fields);
        }
        let mut columns = Vec::new();
        for part in format.split([',', ' ']).filter(|part| !part.is_empty()) {
            let (name, width) = part.split_once('%').unwrap_or((part, ""));
            let Some(field) = fields.iter().find(|field| abbreviates(name, field.title)) else {
                return Err(format!(
                    "Invalid field requested: \"{name}\"; the supported fields are {}",
                    titles.join(", ")
                ));
            };
            let width = width.parse().ok().filter(|width| *width != 0).unwrap_or(field.width);
            columns.push(Column {
                title: field.title,
                value: field.value,
                width: width.unsigned_abs().min(WIDTH_MAX),
                aligns_right: width > 0,
                suffix: " ".into(),
            });
        }
        Ok(Self { prefix: String::new(), columns })
    }

    /// Widens the columns of job ids. Formats are written for Slurm's shorter numbers, and a
    /// truncated id could name another job.
    pub(super) fn fit_ids(&mut self, rows: &[T]) {
        for column in &mut self.columns {
            if column.width > 0 && ID_TITLES.contains(&column.title) {
                let widths = rows.iter().map(|row| (column.value)(row).len().min(ID_WIDTH_MAX));
                column.width = widths.fold(column.width, usize::max);
            }
        }
    }

    /// The table of `squeue` and `sinfo`.
    pub(super) fn text(&self, rows: &[T], has_header: bool) -> String {
        let header = has_header.then(|| self.line(|column| column.title.into()));
        let lines = rows.iter().map(|row| self.line(|column| (column.value)(row)));
        header.into_iter().chain(lines).collect()
    }

    /// The table of `sacct`.
    pub(super) fn accounting_text(
        &self,
        rows: &[T],
        has_header: bool,
        separation: &Separation,
    ) -> String {
        let (delimiter, end) = match separation {
            Separation::Aligned => return self.aligned_text(rows, has_header),
            Separation::After(delimiter) => (delimiter, delimiter.as_str()),
            Separation::Between(delimiter) => (delimiter, ""),
        };
        let header: Option<Vec<String>> =
            has_header.then(|| self.columns.iter().map(|it| it.title.into()).collect());
        let lines = rows
            .iter()
            .map(|row| self.columns.iter().map(|it| printable(&(it.value)(row))).collect());
        header.into_iter().chain(lines).map(|cells| cells.join(delimiter) + end + "\n").collect()
    }

    fn aligned_text(&self, rows: &[T], has_header: bool) -> String {
        let mut text = self.text(&[], has_header);
        if has_header {
            text += &self.line(|column| "-".repeat(column.width));
        }
        text.extend(rows.iter().map(|row| self.line(|column| column.shortened(row))));
        text
    }

    fn line(&self, cell: impl Fn(&Column<T>) -> String) -> String {
        let mut line = self.prefix.clone();
        for column in &self.columns {
            let text = printable(&cell(column));
            line += &match column.width {
                0 => text,
                width if column.aligns_right => format!("{text:>width$.width$}"),
                width => format!("{text:width$.width$}"),
            };
            line += &column.suffix;
        }
        line + "\n"
    }
}

/// Sorts by the fields of `--sort`, such as `P,-i`. Numbers and durations compare by their value.
pub(super) fn sort<T>(rows: &mut [T], keys: &str, fields: &[Field<T>]) -> Result<(), String> {
    for key in keys.rsplit(',') {
        let name = key.trim_start_matches(['+', '-', '#']);
        let found = fields
            .iter()
            .find(|it| name.chars().eq([it.letter]) || name.eq_ignore_ascii_case(it.name));
        let field = found.ok_or_else(|| format!("Invalid sort specification: {key}"))?;
        if key.starts_with('-') {
            rows.sort_by_cached_key(|row| Reverse(field.sort_key(row)));
        } else {
            rows.sort_by_cached_key(|row| field.sort_key(row));
        }
    }
    Ok(())
}

impl<T> Field<T> {
    fn sort_key(&self, row: &T) -> String {
        let text = (self.value)(row);
        if !text.starts_with(|c: char| c.is_ascii_digit()) {
            return text;
        }
        text.split('_').map(|number| format!("{number:0>20}")).collect()
    }

    /// `size` begins with an optional dot and an optional width.
    fn column(&self, size: &str, suffix: &str) -> Column<T> {
        let width = size[..size.len() - after_width(size).len()].trim_start_matches('.');
        Column {
            title: self.title,
            value: self.value,
            width: width.parse().unwrap_or(0).min(WIDTH_MAX),
            aligns_right: size.starts_with('.'),
            suffix: suffix.into(),
        }
    }
}

impl<T> Column<T> {
    fn shortened(&self, row: &T) -> String {
        let value = (self.value)(row);
        if value.chars().count() <= self.width {
            return value;
        }
        value.chars().take(self.width - 1).chain(['+']).collect()
    }
}

/// True if `word` is the beginning of `keyword`, in any case.
pub(super) fn abbreviates(word: &str, keyword: &str) -> bool {
    !word.is_empty() && keyword.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word))
}

/// Replaces control characters: the name of another user's job must not add a row.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, "?")
}

/// Slurm's spelling of a text that may be absent.
pub(super) fn or_null(text: &str) -> String {
    or(text, "(null)")
}

pub(super) fn or(text: &str, default: &str) -> String {
    if text.is_empty() { default } else { text }.into()
}

fn after_width(text: &str) -> &str {
    text.strip_prefix('.').unwrap_or(text).trim_start_matches(|c: char| c.is_ascii_digit())
}
