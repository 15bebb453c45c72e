//! Numbers as people type them into the page's forms.

use specs::jobfile::{parse_mib, span_or_hint, typed_span};
use specs::unit::{Millis, parse_decimal};

/// Replaces a decimal comma. `1,000` keeps its comma, because that may separate thousands.
pub(super) fn with_point(text: &str) -> String {
    let is_decimal = text.split_once(',').is_some_and(|(_, decimals)| decimals.len() <= 2);
    if is_decimal { text.replacen(',', ".", 1) } else { text.to_owned() }
}

pub(super) fn millionths(text: &str) -> Result<u64, String> {
    parse_decimal(&with_point(text), 6).ok_or_else(|| {
        "write a number such as `1200` or `2.50`, without thousands separators".into()
    })
}

pub(super) fn count(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| "write a whole number".into())
}

pub(super) fn bytes(text: &str) -> Result<u64, String> {
    let mib = parse_mib(text.replace(' ', "").trim_end_matches('B'));
    let bytes = mib.and_then(|mib| mib.checked_mul(1 << 20)).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| "write a size such as `500Gi` or `20Ti`".into())
}

pub(super) fn span(text: &str) -> Result<Millis, String> {
    span_or_hint(&typed_span(text))
}

/// The word `none` removes a setting.
pub(super) fn or_none<T>(
    parse: fn(&str) -> Result<T, String>,
) -> impl FnOnce(&str) -> Result<Option<T>, String> {
    move |text| if text == "none" { Ok(None) } else { parse(text).map(Some) }
}
