//! Job files as text: YAML and TOML, with errors that point at a line and a column.

extern crate std;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use toml::de::{DeTable, DeValue};

use super::convert::KIND;
use super::document::{CURLY, Key, Kind, Position, Tree};
use super::error::{JobFileError, Path, Place};
use super::raw::RawJobFile;
use super::syntax_errors::{self, Complaint};
use super::{blank, foreign_formats, pitfalls};
use crate::job::JobSpec;
use crate::text::{is_markdown_fence, plain};

/// Longest text of a job file, in bytes.
pub const FILE_BYTES_MAX: usize = 512 << 10;
/// Deepest nesting of a job file.
const DEPTH_MAX: usize = 32;
/// Most values of a job file, aliases written out.
pub(super) const VALUES_MAX: usize = 50_000;
/// Longest text of a site's file, in bytes. It has room for the most users and accounts of a site.
pub const LARGE_FILE_BYTES_MAX: usize = 32 << 20;
const LARGE_VALUES_MAX: usize = 4_000_000;

/// How a job file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// JSON too, since it is YAML.
    Yaml,
    Toml,
}

impl Format {
    /// TOML for a name that ends so, YAML for all others.
    #[must_use]
    pub fn of(file_name: &str) -> Self {
        let extension = file_name.rsplit_once('.').map(|(_, extension)| extension);
        if extension.is_some_and(|end| end.eq_ignore_ascii_case("toml")) {
            Self::Toml
        } else {
            Self::Yaml
        }
    }
}

/// Reads a job. `file_name` only appears in errors.
///
/// # Errors
/// Text that is too long, breaks the format, or does not describe a job.
pub fn read(text: &str, format: Format, file_name: &str) -> Result<JobSpec, JobFileError> {
    read_job(text, format, file_name, JobSpec::try_from)
}

/// Reads a job file, and converts it with `meant`.
///
/// # Errors
/// As [`read_as`].
pub fn read_job(
    text: &str,
    format: Format,
    file_name: &str,
    meant: impl FnOnce(RawJobFile) -> Result<JobSpec, JobFileError>,
) -> Result<JobSpec, JobFileError> {
    read_as(text, format, file_name, KIND, meant)
}

/// Reads a file with the header of a job file and the given kind. It is deserialised as `R` and
/// then converted by `meant`, whose errors name fields. `file_name` only appears in errors.
///
/// # Errors
/// The text is too long, has a syntax error or the wrong structure, or `meant` fails.
pub fn read_as<R: DeserializeOwned, T>(
    text: &str,
    format: Format,
    file_name: &str,
    kind: &str,
    meant: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    let text = plain(text);
    if kind == KIND
        && let Some(error) = foreign_formats::program(&text, file_name)
    {
        return Err(error.with_place(place(&text, file_name, Position::START)));
    }
    read_tree(&text, format, file_name, |tree| check_kind(&text, tree, file_name, kind), meant)
}

/// As [`read_as`], for a file of up to [`LARGE_FILE_BYTES_MAX`].
///
/// # Errors
/// As [`read_as`], or the file is of another kind.
pub fn read_large_as<R: DeserializeOwned, T>(
    text: &str,
    format: Format,
    file_name: &str,
    kind: &str,
    meant: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    let text = plain(text);
    check_length_within(&text, LARGE_FILE_BYTES_MAX)?;
    let tree = parse_with(&text, format, large_yaml_options())
        .map_err(|error| syntax_error(&text, file_name, error))?;
    convert(&text, &tree, file_name, |tree| check_large(tree, kind), meant)
}

/// A key without a value is often a variable that a template has left empty.
fn check_large(tree: &Tree, kind: &str) -> Result<(), JobFileError> {
    foreign_formats::check_header(tree, kind)?;
    let Some(path) = tree.first_null() else { return Ok(()) };
    Err(JobFileError::new(path, "has no value")
        .with_hint("write a value, or `{}` for an empty mapping, or remove the key"))
}

fn check_kind(text: &str, tree: &Tree, file_name: &str, kind: &str) -> Result<(), JobFileError> {
    foreign_formats::check(tree, kind)?;
    if kind != KIND {
        return Ok(());
    }
    pitfalls::check(text, tree)?;
    blank::check_job(text, tree, file_name)
}

/// Reads a file of settings, which has neither a version nor a kind. `file_name` only appears in
/// errors.
///
/// # Errors
/// Text that is too long, breaks the format, or has no such form.
pub fn read_settings<R: DeserializeOwned>(
    text: &str,
    format: Format,
    file_name: &str,
) -> Result<R, JobFileError> {
    read_settings_as(text, format, file_name, Ok)
}

/// As [`read_settings`], followed by the conversion `meant`, whose errors name fields.
///
/// # Errors
/// As [`read_settings`], or `meant` fails.
pub fn read_settings_as<R: DeserializeOwned, T>(
    text: &str,
    format: Format,
    file_name: &str,
    meant: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    read_tree(&plain(text), format, file_name, |_| Ok(()), meant)
}

fn read_tree<R: DeserializeOwned, T>(
    text: &str,
    format: Format,
    file_name: &str,
    check: impl FnOnce(&Tree) -> Result<(), JobFileError>,
    meant: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    check_length(text)?;
    let tree = parse(text, format).map_err(|error| syntax_error(text, file_name, error))?;
    if let Some(at) = tree.curly_command() {
        let error =
            JobFileError::new(Path::default(), "the quotes around this command are part of it");
        return Err(placed(error, text, file_name, at));
    }
    convert(text, &tree, file_name, check, meant)
}

fn convert<R: DeserializeOwned, T>(
    text: &str,
    tree: &Tree,
    file_name: &str,
    check: impl FnOnce(&Tree) -> Result<(), JobFileError>,
    meant: impl FnOnce(R) -> Result<T, JobFileError>,
) -> Result<T, JobFileError> {
    check(tree).map_err(|error| {
        let at = tree.find(error.path());
        placed(error, text, file_name, at)
    })?;
    let raw = R::deserialize(tree.clone()).map_err(|error| {
        let details = error.into_details();
        let error = JobFileError::new(details.path, details.reason).with_hint(details.hint);
        placed(error, text, file_name, details.at.unwrap_or(Position::START))
    })?;
    meant(raw).map_err(|error| {
        let at = tree.find(error.path());
        placed(error, text, file_name, at)
    })
}

fn placed(error: JobFileError, text: &str, file_name: &str, at: Position) -> JobFileError {
    let place = place(text, file_name, at);
    match lookalike(&place.source_line) {
        Some(hint) => error.with_hint(hint).with_place(place),
        None => error.with_place(place),
    }
}

pub(super) fn check_length(text: &str) -> Result<(), JobFileError> {
    check_length_within(text, FILE_BYTES_MAX)
}

fn check_length_within(text: &str, bytes_max: usize) -> Result<(), JobFileError> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    let reason = format!("such a file is at most {bytes_max} bytes, this is {}", text.len());
    Err(JobFileError::new(Path::default(), reason))
}

pub(super) fn syntax_error(text: &str, file_name: &str, error: Unreadable) -> JobFileError {
    let ((reason, hint), at) = error;
    if let Some((error, at)) = pasting_mistake(text, at) {
        return placed(error, text, file_name, at);
    }
    if let Some(error) = foreign_formats::script(text) {
        return placed(error, text, file_name, Position::START);
    }
    let error = JobFileError::new(Path::default(), reason).with_hint(hint);
    placed(error, text, file_name, at.unwrap_or(Position::START))
}

/// The cause of a syntax error in a text that was copied from a web page or a chat. Parsers report it
/// in other words, and often at a later line.
fn pasting_mistake(text: &str, error_at: Option<Position>) -> Option<(JobFileError, Position)> {
    let error_line = error_at.map_or(usize::MAX, |at| at.line);
    for (line, content) in (1..).zip(text.lines()) {
        // An indented fence may be part of a command.
        if is_markdown_fence(content) {
            let error = JobFileError::new(Path::default(), "this line is a Markdown code fence");
            let hint = "keep only the text between the fences";
            return Some((error.with_hint(hint), Position { line, column: 1 }));
        }
        let Some((key, value)) = content.split_once(':').filter(|_| line <= error_line) else {
            continue;
        };
        let odd =
            key.chars().chain(value.chars().take(1)).find(|c| c.is_whitespace() && !c.is_ascii());
        if let Some(odd) = odd.filter(|_| !key.trim().contains([' ', '#'])) {
            let reason = format!("U+{:04X} stands in the place of a space", u32::from(odd));
            let column = content.chars().take_while(|c| *c != odd).count() + 1;
            return Some((JobFileError::new(Path::default(), reason), Position { line, column }));
        }
    }
    None
}

/// The hint for an invalid line with a character that only looks like a space or a quote.
fn lookalike(line: &str) -> Option<String> {
    if line.contains(CURLY) {
        return Some("write straight quotes: \"…\" or '…'".to_owned());
    }
    let odd = line.chars().find(|c| {
        !matches!(c, ' ' | '\t')
            && (c.is_whitespace() || c.is_control() || "\u{200b}\u{feff}".contains(*c))
    })?;
    let column = line.chars().position(|c| c == odd)? + 1;
    let code = u32::from(odd);
    Some(format!(
        "character {column} of the line is U+{code:04X}, which only looks like a blank: write a plain one"
    ))
}

/// Parses a text into a tree. Text that is not valid as YAML may still be a script, or TOML, since
/// standard input has no file name.
pub(super) fn parse(text: &str, format: Format) -> Result<Tree, Unreadable> {
    parse_with(text, format, yaml_options())
}

fn parse_with(
    text: &str,
    format: Format,
    options: serde_saphyr::Options,
) -> Result<Tree, Unreadable> {
    let tree = match format {
        Format::Toml => return toml(text),
        Format::Yaml => yaml(text, options),
    };
    if tree.as_ref().is_ok_and(|tree| tree.has("apiVersion")) {
        return tree;
    }
    match toml(text) {
        Ok(other) if other.has("apiVersion") => Ok(other),
        Ok(_) | Err(_) if foreign_formats::script(text).is_some() => {
            Err((syntax_errors::plain("", "YAML"), None))
        }
        Ok(_) | Err(_) => tree,
    }
}

pub(super) fn place(text: &str, file_name: &str, at: Position) -> Place {
    let source_line = text.lines().nth(at.line.saturating_sub(1)).unwrap_or_default().to_owned();
    Place { file_name: file_name.to_owned(), line: at.line, column: at.column, source_line }
}

pub(super) type Unreadable = (Complaint, Option<Position>);

pub(super) fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX, max_nodes: VALUES_MAX },
    }
}

/// Many entries of such a file may refer to one anchor.
fn large_yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_nodes: LARGE_VALUES_MAX,
            max_events: 2 * LARGE_VALUES_MAX,
            max_aliases: LARGE_VALUES_MAX,
            max_merge_keys: LARGE_VALUES_MAX,
            enforce_alias_anchor_ratio: false,
        },
    }
}

/// Empty documents are skipped, because many files end with `---`.
pub(super) fn yaml_documents(
    text: &str,
    options: serde_saphyr::Options,
) -> Result<Vec<Tree>, Unreadable> {
    let documents: Vec<Spanned<YamlNode>> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| (syntax_errors::yaml(&error), error.location().map(position)))?;
    Ok(documents.into_iter().map(Tree::from).collect())
}

fn yaml(text: &str, options: serde_saphyr::Options) -> Result<Tree, Unreadable> {
    let documents = yaml_documents(text, options)?;
    if let Some(complaint) = foreign_formats::several_documents(&documents) {
        return Err((complaint, Some(Position::START)));
    }
    let mut documents = documents.into_iter();
    let first = documents.next().unwrap_or(Tree { at: Position::START, kind: Kind::Null });
    match documents.next() {
        None => Ok(first),
        Some(second) => {
            let reason = "a second document begins here; a file describes one thing".to_owned();
            let hint =
                "put each job into its own file; one command can submit several files".to_owned();
            Err(((reason, hint), Some(second.at)))
        }
    }
}

fn position(location: serde_saphyr::Location) -> Position {
    Position {
        line: usize::try_from(location.line()).unwrap_or(usize::MAX).max(1),
        column: usize::try_from(location.column()).unwrap_or(usize::MAX).max(1),
    }
}

/// The value at one place of a YAML text.
struct YamlNode(Kind);

impl From<Spanned<YamlNode>> for Tree {
    fn from(node: Spanned<YamlNode>) -> Self {
        Self { at: position(node.referenced), kind: node.value.0 }
    }
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlVisitor).map(Self)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = Kind;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_none<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Kind, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Kind, E> {
        Ok(Kind::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Kind, E> {
        Ok(Kind::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Kind, E> {
        Ok(u64::try_from(value).map_or(Kind::Signed(value), Kind::Unsigned))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Kind, E> {
        Ok(Kind::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Kind, E> {
        Ok(Kind::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Kind, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element::<Spanned<YamlNode>>()? {
            items.push(item.into());
        }
        Ok(Kind::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Kind, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = map.next_entry::<Spanned<String>, Spanned<YamlNode>>()? {
            let key = Key { at: position(key.referenced), name: key.value };
            entries.push((key, value.into()));
        }
        Ok(Kind::Map(entries))
    }
}

pub(super) fn toml(text: &str) -> Result<Tree, Unreadable> {
    let lines = Lines::new(text);
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map(|span| lines.position(span.start));
        (syntax_errors::plain(error.message(), "TOML"), at)
    })?;
    Ok(Tree { at: Position::START, kind: toml_table(&lines, table.into_inner()) })
}

fn toml_table(lines: &Lines<'_>, table: DeTable<'_>) -> Kind {
    let entries = table.into_iter().map(|(key, value)| {
        let at = lines.position(key.span().start);
        (Key { at, name: key.into_inner().into_owned() }, toml_value(lines, value))
    });
    Kind::Map(entries.collect())
}

fn toml_value(lines: &Lines<'_>, value: toml::Spanned<DeValue<'_>>) -> Tree {
    let at = lines.position(value.span().start);
    let kind = match value.into_inner() {
        DeValue::String(value) => Kind::Text(value.into_owned()),
        DeValue::Integer(value) => {
            let digits = value.as_str();
            let radix = value.radix();
            u64::from_str_radix(digits, radix)
                .map(Kind::Unsigned)
                .or_else(|_| i64::from_str_radix(digits, radix).map(Kind::Signed))
                .unwrap_or(Kind::Float(f64::INFINITY))
        }
        DeValue::Float(value) => Kind::Float(value.as_str().parse().unwrap_or(f64::NAN)),
        DeValue::Boolean(value) => Kind::Bool(value),
        DeValue::Datetime(value) => Kind::Text(value.to_string()),
        DeValue::Array(values) => {
            Kind::List(values.into_iter().map(|value| toml_value(lines, value)).collect())
        }
        DeValue::Table(table) => toml_table(lines, table),
    };
    Tree { at, kind }
}

/// Where the lines of a text begin.
struct Lines<'a> {
    text: &'a str,
    starts: Vec<usize>,
}

impl<'a> Lines<'a> {
    fn new(text: &'a str) -> Self {
        let after = text.match_indices('\n').map(|(newline, _)| newline + 1);
        Self { text, starts: core::iter::once(0).chain(after).collect() }
    }

    fn position(&self, offset: usize) -> Position {
        let line = self.starts.partition_point(|&start| start <= offset);
        let start = self.starts[line - 1];
        let column = self.text.get(start..offset).map_or(0, |before| before.chars().count()) + 1;
        Position { line, column }
    }
}
