//! Rewrites the errors of the YAML and TOML parsers for the author of a file.

extern crate std;

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;

use serde_saphyr::Error;

use super::parse::VALUES_MAX;
use super::value::shown;

/// A description of the mistake, and a hint that may be empty.
pub(super) type Complaint = (String, String);

const TWICE_HINT: &str = "leave one of them out";

/// Fragments of parser messages with their replacements. The first match applies.
const MEANINGS: &[(&str, &str, &str)] = &[
    ("duplicate", "a key appears twice", TWICE_HINT),
    ("recurs", "values are nested too deeply", ""),
    ("tabs", "a tab is not allowed here", "indent with spaces"),
    ("a tab", "a tab is not allowed here", "indent with spaces"),
    ("tab cannot", "a tab is not allowed here", "indent with spaces"),
    ("must be quoted", "a string is not quoted", "put it in quotes"),
    ("missing opening quote", "a string is not quoted", "put it in quotes"),
    ("escape", "unknown escape sequence after `\\`", "write `\\\\` for the character"),
    ("hexadecimal", "unknown escape sequence after `\\`", "write `\\\\` for the character"),
    ("quote", "a quote is not closed, or unexpected text follows it", ""),
    ("basic string", "a quote is not closed, or unexpected text follows it", ""),
    ("literal string", "a quote is not closed, or unexpected text follows it", ""),
    ("bracket", "a bracket is not closed, or a comma is missing", ""),
    ("flow", "a bracket is not closed, or a comma is missing", ""),
    ("array", "a bracket is not closed, or a comma is missing", ""),
    ("table", "a bracket is not closed, or a comma is missing", ""),
    (
        "mapping values",
        "a `:` is not allowed here",
        "quote a string that contains `:`, and indent the keys of one mapping equally",
    ),
    ("placement of ':'", "a `:` is not allowed here", "a bracket or a quote before it is open"),
    ("binary", "a tag such as `!!binary` is not supported", "leave it out"),
    ("anchor", "`*` refers to an anchor that no `&` defines", "put the text in quotes"),
    ("indent", "the line's indentation does not match the lines around it", ""),
    ("block", "the line's indentation does not match the lines around it", ""),
    ("simple key", "`:` and a value are missing", ""),
    ("key", "a key, its separator or its value is missing", ""),
    ("unexpected character", "a text that begins so stands without quotes", "put it in quotes"),
    ("end of", "the file ends in the middle of a value", ""),
    ("eof", "the file ends in the middle of a value", ""),
];

/// Rewrites a parser message.
pub(super) fn plain(message: &str, form: &str) -> Complaint {
    let message = message.to_ascii_lowercase();
    let meaning = MEANINGS.iter().find(|(piece, ..)| message.contains(piece));
    match meaning {
        Some((_, reason, hint)) => ((*reason).to_owned(), (*hint).to_owned()),
        None => (format!("this is not valid {form}"), String::new()),
    }
}

/// Rewrites an error of the YAML parser.
#[expect(clippy::wildcard_enum_match_arm, reason = "the enum is the reader's, and open")]
pub(super) fn yaml(error: &Error) -> Complaint {
    match error {
        Error::AliasError { error, .. } | Error::WithSnippet { error, .. } => yaml(error),
        Error::DuplicateMappingKey { key: Some(key), .. } => {
            (format!("`{}` appears twice", shown(key)), TWICE_HINT.to_owned())
        }
        Error::Budget { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasExpansionLimitExceeded { .. }
        | Error::AliasReplayStackDepthExceeded { .. } => {
            let reason =
                format!("there are more than {VALUES_MAX} values, or they nest too deeply");
            (reason, "a long list is better read from a file by the job itself".to_owned())
        }
        Error::MergeValueNotMapOrSeqOfMaps { .. } => {
            ("`<<` takes a mapping, or a list of them".to_owned(), String::new())
        }
        Error::NonFiniteFloat { value, .. } => {
            (format!("`{}` is not a number that can be used", shown(value)), String::new())
        }
        other => {
            let message = serde_saphyr::MessageFormatter::format_message(
                &serde_saphyr::DefaultMessageFormatter,
                other,
            );
            plain(&message, "YAML")
        }
    }
}
