//! Turns the value of one key into flags, or says what is wrong with it in terms of the file.

use std::any::TypeId;
use std::error::Error as _;
use std::ffi::OsString;
use std::net::AddrParseError;
use std::num::{IntErrorKind, ParseIntError};
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command};
use specs::address;
use specs::jobfile::shell_syntax::{refuse_in_path, refuse_variable};
use specs::jobfile::{JobFileError, Path};
use toml::Value;

/// The flags that stand for `value` at `key`.
pub(super) fn as_flags(
    arg: &Arg,
    key: &Path,
    value: &Value,
) -> Result<Vec<OsString>, JobFileError> {
    let long = arg.get_long().unwrap_or_default();
    let is_switch = !arg.get_action().takes_values();
    let text = match value {
        Value::Boolean(true) if is_switch => return Ok(vec![format!("--{long}").into()]),
        Value::Boolean(false) if is_switch || is_off_when_absent(arg) => return Ok(Vec::new()),
        Value::Array(values) => return list_as_flags(arg, key, values),
        Value::String(text) if !is_switch => text.clone(),
        Value::Integer(number) if !is_switch => number.to_string(),
        Value::String(_)
        | Value::Integer(_)
        | Value::Boolean(_)
        | Value::Float(_)
        | Value::Datetime(_)
        | Value::Table(_) => {
            let reason = format!("expected {}, found {}", expected(arg), found(value));
            return Err(JobFileError::new(key.clone(), reason));
        }
    };
    refuse_shell_syntax(arg, key, &text)?;
    if arg.get_value_names().is_some_and(|names| names.iter().any(|name| name == "HOST:PORT")) {
        address::check_list(&text).map_err(|error| {
            JobFileError::new(key.clone(), error.to_string()).with_hint(address::HINT)
        })?;
    }
    let flag = OsString::from(format!("--{long}={text}"));
    let alone = Command::new("file").no_binary_name(true).arg(arg.clone().required(false));
    match alone.try_get_matches_from([&flag]) {
        Ok(_) => Ok(vec![flag]),
        Err(error) => Err(JobFileError::new(key.clone(), explain(arg, &text, &error))),
    }
}

pub(super) fn is_path(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<PathBuf>()
}

fn is_list(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

fn is_number(arg: &Arg) -> bool {
    let parsed = arg.get_value_parser().type_id();
    parsed == TypeId::of::<u32>() || parsed == TypeId::of::<u64>()
}

/// True if `false` has the effect that it suggests, as in `log_file = false`.
fn is_off_when_absent(arg: &Arg) -> bool {
    let is_optional = !arg.is_required_set() && arg.get_default_values().is_empty();
    is_optional && (is_path(arg) || is_list(arg))
}

fn list_as_flags(arg: &Arg, key: &Path, values: &[Value]) -> Result<Vec<OsString>, JobFileError> {
    if values.len() > 1 && !is_list(arg) {
        let reason = format!("expected {}, found a list", expected(arg));
        let hint = "write one value; for several, write one string with commas between them";
        return Err(JobFileError::new(key.clone(), reason).with_hint(hint));
    }
    let mut flags = Vec::new();
    for (index, value) in values.iter().enumerate() {
        flags.extend(as_flags(arg, &key.clone().index(index), value)?);
    }
    Ok(flags)
}

fn refuse_shell_syntax(arg: &Arg, key: &Path, text: &str) -> Result<(), JobFileError> {
    if !is_path(arg) {
        return refuse_variable(key, text);
    }
    // An existing file may have `$` in its name.
    let path = std::path::Path::new(text);
    if path.is_absolute() && path.exists() {
        return Ok(());
    }
    refuse_in_path(key, text)
}

fn expected(arg: &Arg) -> &'static str {
    if !arg.get_action().takes_values() {
        "true or false"
    } else if is_number(arg) {
        "a whole number, zero or more"
    } else if is_list(arg) {
        "a list of texts"
    } else {
        "a text"
    }
}

fn found(value: &Value) -> String {
    match value {
        Value::String(text) => format!("the text `{}`", text.escape_debug()),
        Value::Integer(number) => format!("the number `{number}`"),
        Value::Float(number) => format!("the number `{number:?}`"),
        Value::Boolean(value) => format!("`{value}`"),
        Value::Datetime(_) => "a date".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Table(_) => "a table".to_owned(),
    }
}

/// The reason why the flag's parser refuses `text`. Messages of our own parsers are passed on.
fn explain(arg: &Arg, text: &str, error: &clap::Error) -> String {
    if text.is_empty() {
        return "is empty".to_owned();
    }
    let Some(cause) = error.source() else {
        let choices = arg.get_possible_values();
        let choices: Vec<&str> = choices.iter().map(|choice| choice.get_name()).collect();
        return format!("`{text}` is not one of {}", choices.join(", "));
    };
    if cause.is::<AddrParseError>() {
        return format!("`{text}` is not an IP address with a port, such as `0.0.0.0:7101`");
    }
    if let Some(number) = cause.downcast_ref::<ParseIntError>() {
        if *number.kind() == IntErrorKind::PosOverflow {
            return format!("{text} is too large");
        }
        return format!("expected a whole number, zero or more, found `{text}`");
    }
    let message = cause.to_string();
    let range = message.split_once(" is not in ").and_then(|(_, range)| range.split_once("..="));
    match range {
        Some((least, most)) => format!("{text} is not between {least} and {most}"),
        None => message,
    }
}
