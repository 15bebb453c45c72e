//! The values of a file with their positions, and a serde deserialiser for them. An error has a
//! path and a position in every format.

use alloc::borrow::{Cow, ToOwned};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeSeed, Deserializer, Expected, IntoDeserializer, MapAccess, SeqAccess,
    Unexpected, Visitor,
};

use super::error::{Path, Step};
use super::hints;
use super::value::{closest, shown};

/// A line and a column, both from 1; the column counts characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) line: usize,
    pub(super) column: usize,
}

/// Quotes as word processors write them.
pub(super) const CURLY: [char; 5] = ['“', '”', '„', '‘', '’'];
/// Whole numbers up to here are exact as floating point.
const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;

impl Position {
    pub(super) const START: Self = Self { line: 1, column: 1 };
}

#[derive(Debug, Clone)]
pub(super) struct Tree {
    pub(super) at: Position,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    List(Vec<Tree>),
    Map(Vec<(Key, Tree)>),
}

#[derive(Debug, Clone)]
pub(super) struct Key {
    pub(super) at: Position,
    pub(super) name: String,
}

impl Tree {
    /// The value behind a name, if this is a mapping that has it.
    pub(super) fn get(&self, name: &str) -> Option<&Self> {
        let Kind::Map(entries) = &self.kind else { return None };
        entries.iter().find(|(key, _)| key.name == name).map(|(_, value)| value)
    }

    /// The whole number that a number with a point stands for.
    pub(super) fn whole(&self) -> Option<u64> {
        let Kind::Float(value) = self.kind else { return None };
        let text = format!("{value}");
        text.parse().ok().filter(|_| (0.0..=WHOLE_MAX).contains(&value))
    }

    /// A single value, as it would be written.
    fn scalar(&self) -> Option<String> {
        match &self.kind {
            Kind::Null | Kind::List(_) | Kind::Map(_) => None,
            Kind::Bool(value) => Some(value.to_string()),
            Kind::Unsigned(value) => Some(value.to_string()),
            Kind::Signed(value) => Some(value.to_string()),
            Kind::Float(value) => Some(value.to_string()),
            Kind::Text(text) => Some(shown(text)),
        }
    }

    /// Finds a command in typographic quotes, which no shell accepts. Other fields may contain
    /// them.
    pub(super) fn curly_command(&self) -> Option<Position> {
        let command = self.get("spec")?.get("run")?.get("command")?;
        let Kind::Text(text) = &command.kind else { return None };
        (text.starts_with(CURLY) && text.ends_with(CURLY)).then_some(command.at)
    }

    /// PyYAML reads the key `on` as a boolean, and writes it back as `true`.
    fn restore_on(&mut self) {
        if self.has("on") {
            return;
        }
        let Kind::Map(entries) = &mut self.kind else { return };
        if let Some((key, _)) = entries.iter_mut().find(|(key, _)| key.name == "true") {
            key.name = "on".into();
        }
    }

    /// The path of the first key or item without a value.
    pub(super) fn first_null(&self) -> Option<Path> {
        let (step, mut path) = match &self.kind {
            Kind::Null => return Some(Path::default()),
            Kind::List(items) => {
                let mut items = items.iter().enumerate();
                items.find_map(|(index, it)| Some((Step::Index(index), it.first_null()?)))?
            }
            Kind::Map(entries) => entries.iter().find_map(|(key, it)| {
                let path = it.first_null()?;
                Some((Step::Key(key.name.clone()), path))
            })?,
            Kind::Bool(_)
            | Kind::Unsigned(_)
            | Kind::Signed(_)
            | Kind::Float(_)
            | Kind::Text(_) => return None,
        };
        path.prepend(step);
        Some(path)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// The position of what a path names, or of the nearest thing around it that exists.
    pub(super) fn find(&self, path: &Path) -> Position {
        let mut here = self;
        let mut at = Position::START;
        for step in path.steps() {
            let next = match (step, &here.kind) {
                (Step::Key(name), Kind::Map(entries)) => entries
                    .iter()
                    .find(|(key, _)| key.name == *name)
                    .map(|(key, value)| (value.shown_at(key), value)),
                (Step::Index(index), Kind::List(list)) => list.get(*index).map(|v| (v.at, v)),
                _ => None,
            };
            let Some((next_at, next)) = next else { break };
            (at, here) = (next_at, next);
        }
        at
    }

    /// A mapping or a list is shown at its name, since its first entry may be far below.
    fn shown_at(&self, key: &Key) -> Position {
        match self.kind {
            Kind::List(_) | Kind::Map(_) | Kind::Null => key.at,
            Kind::Bool(_)
            | Kind::Unsigned(_)
            | Kind::Signed(_)
            | Kind::Float(_)
            | Kind::Text(_) => self.at,
        }
    }
}

/// A mismatch between the values and the expected type.
#[derive(Debug)]
pub(super) struct TreeError(Box<Details>);

#[derive(Debug)]
pub(super) struct Details {
    pub(super) path: Path,
    pub(super) at: Option<Position>,
    pub(super) reason: String,
    pub(super) hint: String,
}

impl TreeError {
    fn new(reason: String, hint: String) -> Self {
        Self(Box::new(Details { path: Path::default(), at: None, reason, hint }))
    }

    pub(super) fn into_details(self) -> Details {
        *self.0
    }

    fn under(mut self, step: Step, at: Position) -> Self {
        self.0.path.prepend(step);
        self.0.at.get_or_insert(at);
        self
    }
}

impl fmt::Display for TreeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.reason)
    }
}

impl core::error::Error for TreeError {}

impl de::Error for TreeError {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Self::new(reason.to_string(), String::new())
    }

    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let wanted = wanted(expected);
        let is_scalar = matches!(
            found,
            Unexpected::Unsigned(_)
                | Unexpected::Signed(_)
                | Unexpected::Float(_)
                | Unexpected::Bool(_)
        );
        let quoted = if let Unexpected::Str(text) = found { text } else { "" };
        let hint = if is_scalar && wanted.contains("text") {
            "put it in quotes"
        } else if wanted.contains("whole number") && quoted.parse::<u64>().is_ok() {
            "remove the quotes"
        } else {
            ""
        };
        Self::new(format!("expected {wanted}, found {}", seen(found)), hint.to_owned())
    }

    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(found, expected)
    }

    fn missing_field(field: &'static str) -> Self {
        let mut error = Self::new("is missing".to_owned(), String::new());
        error.0.path = Path::default().key(field);
        error
    }

    fn unknown_field(field: &str, known: &'static [&'static str]) -> Self {
        let hint =
            match (hints::for_unknown_field(field, known), closest(field, known.iter().copied())) {
                (Some(place), _) => format!("{place}. Known here: {}", known.join(", ")),
                (_, Some(close)) => {
                    format!("did you mean `{close}`? Known here: {}", known.join(", "))
                }
                _ => format!("known here: {}", known.join(", ")),
            };
        Self::new("is not a known field".to_owned(), hint)
    }
}

/// The type that serde expects, in the words of the file's author.
fn wanted(expected: &dyn Expected) -> Cow<'static, str> {
    let text = expected.to_string();
    match text.as_str() {
        "u64" | "u32" => "a whole number, zero or more".into(),
        "f64" | "f32" => "a number".into(),
        "a string" => "a text".into(),
        "a boolean" => "true or false".into(),
        "a sequence" => "a list".into(),
        "a map" => "a mapping".into(),
        _ if text.starts_with("struct ") => "a mapping".into(),
        _ => text.into(),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the enum is serde's")]
fn seen(found: Unexpected<'_>) -> String {
    match found {
        Unexpected::Unit => "nothing".to_owned(),
        Unexpected::Seq => "a list".to_owned(),
        Unexpected::Map => "a mapping".to_owned(),
        Unexpected::Str(text) => {
            let short: String = text.chars().take(40).flat_map(char::escape_debug).collect();
            format!("the text `{short}`")
        }
        Unexpected::Bool(value) => format!("`{value}`"),
        Unexpected::Unsigned(number) => format!("the number `{number}`"),
        Unexpected::Signed(number) => format!("the number `{number}`"),
        Unexpected::Float(number) => format!("the number `{number}`"),
        _ => "something else".to_owned(),
    }
}

impl<'de> Deserializer<'de> for Tree {
    type Error = TreeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TreeError> {
        match self.kind {
            Kind::Null => visitor.visit_unit(),
            Kind::Bool(value) => visitor.visit_bool(value),
            Kind::Unsigned(value) => visitor.visit_u64(value),
            Kind::Signed(value) => visitor.visit_i64(value),
            Kind::Float(value) => visitor.visit_f64(value),
            Kind::Text(text) => visitor.visit_string(text),
            Kind::List(list) => visitor.visit_seq(Items(list.into_iter().enumerate())),
            Kind::Map(entries) => {
                visitor.visit_map(Entries { rest: entries.into_iter(), value: None })
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TreeError> {
        if matches!(self.kind, Kind::Null) {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    /// A name with nothing behind it is an empty mapping.
    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, TreeError> {
        if matches!(self.kind, Kind::Null) {
            self.kind = Kind::Map(vec![]);
        }
        if matches!(self.kind, Kind::List(_)) {
            return Err(de::Error::invalid_type(Unexpected::Seq, &visitor));
        }
        if let Some(value) = self.scalar().filter(|_| !fields.is_empty()) {
            let hint = hints::for_single_value(fields, &value);
            return Err(TreeError::new(format!("expected a mapping, found `{value}`"), hint));
        }
        if fields.contains(&"on") {
            self.restore_on();
        }
        self.deserialize_any(visitor)
    }

    /// `2.0` is a whole number, as programs write it.
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TreeError> {
        match self.whole() {
            Some(whole) => visitor.visit_u64(whole),
            None if self.scalar().is_some_and(|value| value == "auto") => Err(TreeError::new(
                "expected a whole number, found `auto`".to_owned(),
                "for `--nodes auto`, write `resources: {gpus: {total: 8}}` without `replicas.nodes`".to_owned(),
            )),
            None => self.deserialize_any(visitor),
        }
    }

    /// As a struct.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, TreeError> {
        self.deserialize_struct("", &[], visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct newtype_struct seq tuple tuple_struct enum identifier ignored_any
    }
}

struct Items(core::iter::Enumerate<vec::IntoIter<Tree>>);

impl<'de> SeqAccess<'de> for Items {
    type Error = TreeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, TreeError> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        let at = item.at;
        seed.deserialize(item).map(Some).map_err(|error| error.under(Step::Index(index), at))
    }
}

struct Entries {
    rest: vec::IntoIter<(Key, Tree)>,
    value: Option<(Key, Tree)>,
}

impl<'de> MapAccess<'de> for Entries {
    type Error = TreeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, TreeError> {
        let Some((key, value)) = self.rest.next() else { return Ok(None) };
        let name: StrDeserializer<'_, TreeError> = key.name.as_str().into_deserializer();
        let found = seed.deserialize(name);
        let found = found.map_err(|error| error.under(Step::Key(key.name.clone()), key.at))?;
        self.value = Some((key, value));
        Ok(Some(found))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, TreeError> {
        let (key, value) = self.value.take().expect("serde asks for a value after its key");
        let at = value.shown_at(&key);
        seed.deserialize(value).map_err(|error| error.under(Step::Key(key.name), at))
    }
}
