//! The site's answers as JSON documents and as rows of tables. The keys of documents are stable.

/// Defines a document and its conversion from a view. Each key stands once, with its type and its
/// value. Doc comments become the descriptions in the schema.
macro_rules! document {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident($view:ident: &$source:ty) {
            $($(#[$key_attribute:meta])* $key:ident: $type:ty = $value:expr,)*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, serde::Serialize, schemars::JsonSchema)]
        pub struct $name {
            $($(#[$key_attribute])* pub $key: $type,)*
        }

        impl From<&$source> for $name {
            fn from($view: &$source) -> Self {
                Self { $($key: $value,)* }
            }
        }
    };
}

pub mod api_token;
pub mod audit;
pub mod bucket;
pub mod burn_in;
pub mod capacity;
pub mod controller;
pub mod costs;
pub mod data_set;
pub mod endpoint_key;
pub mod exposed;
pub mod gpu;
pub mod health_limits;
pub mod history;
pub mod job;
pub mod job_file;
pub mod job_files;
pub mod lending;
pub mod link;
pub mod network_check;
pub mod node;
pub mod notebook;
pub mod overview;
pub mod price;
pub mod probe;
pub mod pushed_set;
pub mod quota;
pub mod recovered;
pub mod registry;
pub mod reservation;
pub mod secret;
pub mod site;
pub mod sso;
pub mod store;
pub mod token;
pub mod usage;
pub mod user;
pub mod weights;
pub mod why;

use serde::Serialize;
use serde_json::{Map, Value};
use specs::id::Revision;
use specs::unit::Timestamp;

use crate::Stale;

/// The version of every JSON document.
const API_VERSION: &str = "spillway/v1";

/// Selects the colour of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellStyle {
    Plain,
    Good,
    Busy,
    Bad,
}

/// A cell of a table.
#[derive(Debug, Clone)]
pub struct Item {
    pub text: String,
    pub cell_style: CellStyle,
}

impl Item {
    pub fn of(text: impl ToString) -> Self {
        Self { text: clean(&text.to_string()), cell_style: CellStyle::Plain }
    }

    pub fn with(cell_style: CellStyle, text: impl ToString) -> Self {
        Self { cell_style, ..Self::of(text) }
    }

    /// A dash for `None`.
    pub(crate) fn maybe(text: Option<impl ToString>) -> Self {
        text.map_or_else(|| Self::of("-"), Self::of)
    }
}

/// An object that a listing shows as one row.
pub trait Listed {
    /// The `kind` of one object in JSON. A listing appends `List`.
    const KIND: &'static str;
    const HEADERS: &'static [&'static str];
    /// The columns that a narrow terminal leaves out, the least useful first.
    const WIDE_HEADERS: &'static [&'static str] = &[];
    /// The columns whose texts a narrow terminal shortens. Another column identifies the row.
    const SHORTENED_HEADERS: &'static [&'static str] = &[];
    /// The columns that a pipe gets only with `-o wide`, because scripts count the others.
    const TERMINAL_HEADERS: &'static [&'static str] = &[];
    /// As many items as there are headers.
    fn row(&self, now: Timestamp) -> Vec<Item>;
    fn name(&self) -> String;
    /// An object.
    fn json(&self) -> Value;
}

pub fn document(kind: &str, body: Value) -> Value {
    let mut whole = Map::new();
    whole.insert("apiVersion".into(), API_VERSION.into());
    whole.insert("kind".into(), kind.into());
    if let Value::Object(body) = body {
        whole.extend(body);
    }
    Value::Object(whole)
}

/// A typed document as JSON, with sorted keys.
pub fn to_json(document: impl Serialize) -> Value {
    serde_json::to_value(document).expect("the keys of documents are strings")
}

/// The body of a listing.
pub fn list_body<T: Listed>(items: &[T]) -> Value {
    Value::from_iter([("items", items.iter().map(Listed::json).collect::<Value>())])
}

/// The document of each view.
pub(crate) fn each<'a, View, Document: From<&'a View>>(views: &'a [View]) -> Vec<Document> {
    views.iter().map(Document::from).collect()
}

/// Replaces control characters: untrusted text may contain terminal escape sequences.
fn clean(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Adds the revision and the age of the data to a JSON body.
pub fn insert_age(revision: Option<Revision>, stale: Option<Stale>, body: &mut Value) {
    let (Some(revision), Some(body)) = (revision, body.as_object_mut()) else { return };
    body.insert("revision".into(), revision.0.into());
    body.insert("stale".into(), stale.is_some().into());
    if let Some(stale) = stale {
        body.insert("controller".into(), stale.controller.to_string().into());
        body.insert("age_ms".into(), stale.heard.map(|heard| heard.0).into());
    }
}
