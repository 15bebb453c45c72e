//! Reads a number or a boolean that stands in the place of a text as it is written.

use serde_json::Value;
use specs::jobfile::{ManifestDocument, Path, Step};

use crate::field::{Field, value_at};

/// The lists and mappings that have only texts.
const TEXT_GROUPS: [&str; 5] = ["args", "command", "labels", "nodeSelector", "values"];
/// Most such values in a file, because each is looked up in its text. Further ones are errors.
pub(super) const UNQUOTED_MAX: usize = 256;

struct Unquoted {
    path: Path,
    value: Value,
    /// None behind an alias.
    spelling: Option<String>,
}

/// Converts up to `room` values, and deducts them. Returns their paths.
pub(super) fn quote(document: &mut ManifestDocument, text: &str, room: &mut usize) -> Vec<Path> {
    let root = Field::root(0, &document.value);
    let fields = root.leaves().into_iter().filter(|field| needs_quotes(field, root.kind()));
    let found = fields.take(*room).map(|field| Unquoted {
        spelling: spelling(document, &field.location.path, text),
        value: field.value.clone(),
        path: field.location.path,
    });
    let found: Vec<Unquoted> = found.collect();
    *room -= found.len();
    let mut paths = Vec::new();
    for Unquoted { path, value, spelling } in &found {
        if let Some(spelling) = spelling.as_deref().or_else(|| only_spelling(value, &found))
            && let Some(value) = value_at(&mut document.value, path.steps())
        {
            *value = spelling.into();
            paths.push(path.clone());
        }
    }
    paths
}

fn needs_quotes(field: &Field<'_>, kind: &str) -> bool {
    let is_text = match field.location.path.steps() {
        [Step::Key(group), _] => kind == "ConfigMap" && group == "data",
        [.., Step::Key(list), Step::Index(_), Step::Key(key)] => list == "env" && key == "value",
        [.., Step::Key(rule), _, _] if rule == "onExitCodes" => false,
        [.., Step::Key(group), _] => TEXT_GROUPS.contains(&group.as_str()),
        _ => false,
    };
    is_text && (field.value.is_number() || field.value.is_boolean())
}

fn spelling(document: &ManifestDocument, path: &Path, text: &str) -> Option<String> {
    let place = document.place(path, text, "");
    let rest = place.source_line.chars().skip(place.column - 1);
    let word: String =
        rest.take_while(|c| c.is_ascii_alphanumeric() || "+-._".contains(*c)).collect();
    (!word.is_empty()).then_some(word)
}

/// The spelling of an aliased value, if the document writes that value in only one way.
fn only_spelling<'a>(value: &Value, all: &'a [Unquoted]) -> Option<&'a str> {
    let mut spellings =
        all.iter().filter(|it| it.value == *value).filter_map(|it| it.spelling.as_deref());
    spellings.next().filter(|first| spellings.all(|other| other == *first))
}
