//! Parses the documents of a Kubernetes file as `kubectl` does. The crate `federation-kubernetes`
//! interprets them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, MergeKeyPolicy, NonFiniteFloatPolicy};

use super::document::{Key, Kind, Position, Tree};
use super::error::{JobFileError, Path, Place};
use super::parse;

const MERGE_KEY: &str = "<<";
/// Most bytes of the keys that lead to one value. Each field that is read has a copy of them.
const PATH_BYTES_MAX: usize = 1_024;
/// Most bytes of all keys and values, aliases written out.
const EXPANDED_BYTES_MAX: usize = 4 * parse::FILE_BYTES_MAX;

/// One document that is not empty, with its aliases and merge keys resolved.
#[derive(Debug, Clone)]
pub struct ManifestDocument {
    pub value: Value,
    /// The keys whose value was replaced by a repetition, or by a later merge key.
    pub replaced: Vec<Path>,
    tree: Tree,
}

impl ManifestDocument {
    /// Parses a text that has passed through [`plain`](crate::text::plain). The items of a `List`
    /// become documents. `file_name` only appears in errors.
    ///
    /// # Errors
    /// The text is too long, or has a syntax error.
    pub fn parse_all(text: &str, file_name: &str) -> Result<Vec<Self>, JobFileError> {
        parse::check_length(text)?;
        let trees = trees(text).map_err(|error| parse::syntax_error(text, file_name, error))?;
        if let Some(at) = trees.iter().find_map(|tree| long_key(tree, PATH_BYTES_MAX)) {
            let reason = format!("this key and those around it exceed {PATH_BYTES_MAX} bytes");
            return Err(JobFileError::new(Path::default(), reason)
                .with_place(parse::place(text, file_name, at)));
        }
        Ok(trees.into_iter().flat_map(objects).map(Self::new).collect())
    }

    /// The place of a field, or of the nearest field around it that exists.
    #[must_use]
    pub fn place(&self, path: &Path, text: &str, file_name: &str) -> Place {
        parse::place(text, file_name, self.position(path))
    }

    /// The line of [`Self::place`].
    #[must_use]
    pub fn line(&self, path: &Path) -> usize {
        self.position(path).line
    }

    fn position(&self, path: &Path) -> Position {
        let at = self.tree.find(path);
        if at == Position::START { self.tree.at } else { at }
    }

    fn new(mut tree: Tree) -> Self {
        let mut replaced = Vec::new();
        resolve(&mut tree, &Path::default(), &mut replaced);
        Self { value: to_json(&tree), replaced, tree }
    }
}

fn trees(text: &str) -> Result<Vec<Tree>, parse::Unreadable> {
    if let Some(tree) = parse::toml(text).ok().filter(|tree| tree.has("apiVersion")) {
        return Ok(vec![tree]);
    }
    let mut options = parse::yaml_options();
    options.budget.get_or_insert_default().max_total_scalar_bytes = EXPANDED_BYTES_MAX;
    // Kubernetes reads a number with a leading zero, such as a file mode, as octal.
    options.legacy_octal_numbers = true;
    options.duplicate_keys = DuplicateKeyPolicy::PassThrough;
    options.merge_keys = MergeKeyPolicy::AsOrdinary;
    // The parser's own error would repeat the value, which may be a secret.
    options.non_finite_float_policy = NonFiniteFloatPolicy::PassThrough;
    parse::yaml_documents(text, options)
}

fn long_key(tree: &Tree, room: usize) -> Option<Position> {
    if let Kind::List(items) = &tree.kind {
        return items.iter().find_map(|item| long_key(item, room));
    }
    let Kind::Map(entries) = &tree.kind else { return None };
    entries.iter().find_map(|(key, value)| match room.checked_sub(key.name.len()) {
        Some(room) => long_key(value, room),
        None => Some(key.at),
    })
}

/// The items of a `List`, or else the document itself.
fn objects(tree: Tree) -> Vec<Tree> {
    let is_list = super::foreign_formats::text_of(&tree, "kind") == Some("List");
    match tree.get("items").map(|items| &items.kind) {
        Some(Kind::List(items)) if is_list && !items.is_empty() => items.clone(),
        _ => vec![tree],
    }
}

/// Leaves one value for each key: the last one. Unlike the YAML standard, `kubectl` also lets a
/// merge key replace the keys before it.
fn resolve(tree: &mut Tree, path: &Path, replaced: &mut Vec<Path>) {
    if let Kind::List(items) = &mut tree.kind {
        for (nth, item) in items.iter_mut().enumerate() {
            resolve(item, &path.clone().index(nth), replaced);
        }
    }
    let Kind::Map(entries) = &mut tree.kind else { return };
    let mut last: BTreeMap<String, Entry> = BTreeMap::new();
    for entry in expand_merges(core::mem::take(entries), false) {
        let earlier = last.insert(entry.key.name.clone(), entry);
        replaced
            .extend(earlier.filter(|it| !it.is_merged).map(|it| path.clone().key(&it.key.name)));
    }
    for Entry { key, mut value, .. } in last.into_values() {
        resolve(&mut value, &path.clone().key(&key.name), replaced);
        entries.push((key, value));
    }
}

struct Entry {
    key: Key,
    value: Tree,
    is_merged: bool,
}

/// A merge key with a value other than mappings stays, and is reported as an unknown field.
fn expand_merges(entries: Vec<(Key, Tree)>, is_merged: bool) -> Vec<Entry> {
    let mut expanded = Vec::new();
    for (key, value) in entries {
        if key.name != MERGE_KEY {
            expanded.push(Entry { key, value, is_merged });
            continue;
        }
        let sources = if let Kind::List(items) = value.kind { items } else { vec![value] };
        // The first mapping of a list has precedence.
        for value in sources.into_iter().rev() {
            if let Kind::Map(entries) = value.kind {
                expanded.extend(expand_merges(entries, true));
            } else {
                expanded.push(Entry { key: key.clone(), value, is_merged });
            }
        }
    }
    expanded
}

fn to_json(tree: &Tree) -> Value {
    match &tree.kind {
        Kind::Null => Value::Null,
        Kind::Bool(value) => Value::from(*value),
        Kind::Unsigned(value) => Value::from(*value),
        Kind::Signed(value) => Value::from(*value),
        // JSON has no such number, and null would read as an absent field.
        Kind::Float(value) if !value.is_finite() => Value::from(f64::MAX),
        Kind::Float(value) => tree.whole().map_or(Value::from(*value), Value::from),
        Kind::Text(text) => Value::from(text.as_str()),
        Kind::List(items) => items.iter().map(to_json).collect(),
        Kind::Map(entries) => {
            entries.iter().map(|(key, it)| (key.name.clone(), to_json(it))).collect()
        }
    }
}
