//! Parses durations and sizes, and suggests corrections for common mistakes.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use serde::de::{Error, Visitor};

use crate::job::MEMORY_MIB_MAX;
use crate::unit::Millis;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;
/// Units of time, the largest first.
const SPANS: &[(&str, u64)] = &[("d", DAY), ("h", HOUR), ("m", MINUTE), ("s", SECOND), ("ms", 1)];
/// Units of size in MiB, the largest first.
const SIZES: &[(&str, u64)] = &[("Ti", 1 << 20), ("Gi", 1 << 10), ("Mi", 1)];
/// Most GiB for which a plain number may be meant.
const PLAIN_GIB_MAX: u64 = 4_096;

/// Parses a sequence of numbers with units, such as `1h30m`.
#[must_use]
pub fn parse_span(text: &str) -> Option<Millis> {
    let mut rest = text;
    let mut total = 0u64;
    while !rest.is_empty() || text.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let (number, tail) = rest.split_at(digits);
        let unit_len = tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);
        let (_, millis) = SPANS.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(*millis)?)?;
        rest = tail;
    }
    Some(Millis(total))
}

/// As [`parse_span`], and zero needs no unit.
///
/// # Errors
/// A hint with a valid spelling.
pub fn span_or_hint(text: &str) -> Result<Millis, String> {
    let plain = text.trim();
    if plain == "0" {
        return Ok(Millis::ZERO);
    }
    parse_span(text).ok_or_else(|| match meant_span(plain) {
        _ if !plain.is_empty() && plain.bytes().all(|digit| digit.is_ascii_digit()) => {
            format!("write it as `{plain}s` or `{plain}m`")
        }
        Some(span) => format!("write it as `{}`", written(span, SPANS)),
        None => "write it as `30s`, `5m` or `1h30m`".to_string(),
    })
}

/// A span as people type it into a form, such as `90 min` or `1,5h`, in the spelling of job files.
/// Any other text is unchanged. That includes `1:30`, whose units are unclear.
#[must_use]
pub fn typed_span(text: &str) -> String {
    let has_decimal_comma = text.split_once(',').is_some_and(|(whole, rest)| {
        let decimals = rest.bytes().take_while(u8::is_ascii_digit).count();
        whole.bytes().all(|it| it.is_ascii_digit()) && (1..=2).contains(&decimals)
    });
    let plain = if has_decimal_comma { text.replacen(',', ".", 1) } else { text.to_string() };
    let is_unclear = parse_span(text).is_some() || text.contains(':');
    meant_span(&plain).filter(|_| !is_unclear).map_or_else(|| text.into(), |it| written(it, SPANS))
}

/// A text that [`parse_span`] reads as this span; empty for zero.
#[must_use]
pub fn written_span(span: Millis) -> String {
    written(span.0, SPANS)
}

/// A number of MiB with a binary unit. None if it is anything else.
#[must_use]
pub fn parse_mib(text: &str) -> Option<u64> {
    let (digits, mib) =
        SIZES.iter().find_map(|(unit, mib)| Some((text.strip_suffix(unit)?, *mib)))?;
    let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
    digits.parse::<u64>().ok().filter(|_| is_number)?.checked_mul(mib)
}

/// A suggestion in place of a text that is no size.
pub(super) fn size_hint(text: &str) -> String {
    let plain = text.trim();
    let forms = match plain.parse::<u64>() {
        // A number above the memory of any node is taken as bytes.
        Ok(bytes) if bytes > u64::from(MEMORY_MIB_MAX) => quoted_size(bytes.div_ceil(1 << 20)),
        Ok(number) if (1..=PLAIN_GIB_MAX).contains(&number) => {
            format!("`{number}Gi` or `{number}Mi`")
        }
        Ok(number) if number > 0 => quoted_size(number),
        Ok(_) | Err(_) => match meant_size(plain) {
            Some(size) if size > 0 => quoted_size(size),
            Some(_) | None => "`512Mi`, `64Gi` or `2Ti`".to_string(),
        },
    };
    format!("write it as {forms}")
}

fn quoted_size(mib: u64) -> String {
    format!("`{}`", written(mib, SIZES))
}

/// The shortest sum of numbers with these units.
fn written(mut amount: u64, units: &[(&str, u64)]) -> String {
    let mut text = String::new();
    // A size is one number.
    let is_sum = units.len() == SPANS.len();
    for (unit, one) in units {
        if amount >= *one && (is_sum || amount.is_multiple_of(*one)) {
            text.push_str(&format!("{}{unit}", amount / one));
            amount %= one;
        }
    }
    text
}

/// Parses an unambiguous duration in another notation: `1 hour 30 minutes`, `1.5h`, `PT2H`,
/// `2-00:00:00`.
fn meant_span(text: &str) -> Option<u64> {
    if let Some(span) = clock(text) {
        return Some(span).filter(|span| *span > 0);
    }
    let lower = text.to_ascii_lowercase();
    let rest = lower.strip_prefix('p').unwrap_or(&lower);
    let mut total = 0u64;
    let mut rest = rest.trim_start_matches([' ', 't', ',', '_']);
    while !rest.is_empty() {
        let (number, tail) = decimal(rest)?;
        let end = tail.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        // In `P1DT2H` a letter stands before the time.
        let unit = if lower.starts_with('p') { unit.trim_end_matches('t') } else { unit };
        let millis = match unit {
            "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
            "m" | "min" | "mins" | "minute" | "minutes" => MINUTE,
            "h" | "hr" | "hrs" | "hour" | "hours" => HOUR,
            "d" | "day" | "days" => DAY,
            "w" | "week" | "weeks" => 7 * DAY,
            _ => return None,
        };
        total = total.checked_add(number.checked_mul(millis)? / 1_000)?;
        rest = tail.trim_start_matches([' ', ',', '_']);
        rest = rest.strip_prefix("and ").unwrap_or(rest).trim_start();
    }
    Some(total).filter(|span| *span > 0)
}

/// `[D-]HH:MM:SS`, as Slurm writes a limit, or `D-HH[:MM]`.
fn clock(text: &str) -> Option<u64> {
    let (days, time) = match text.split_once('-') {
        Some((days, time)) => (Some(days.parse::<u64>().ok()?), time),
        None => (None, text),
    };
    let mut parts = time.split(':').map(|part| part.parse::<u64>().ok());
    let hours = parts.next()??;
    let minutes = parts.next();
    let seconds = parts.next();
    if parts.next().is_some() || (days.is_none() && seconds.is_none()) {
        return None;
    }
    let [minutes, seconds] = [minutes, seconds].map(|part| part.unwrap_or(Some(0)));
    let total = days.unwrap_or(0).checked_mul(DAY)?.checked_add(hours.checked_mul(HOUR)?)?;
    total.checked_add(minutes?.checked_mul(MINUTE)?)?.checked_add(seconds?.checked_mul(SECOND)?)
}

/// Parses an unambiguous size in another notation into MiB: `64 GB`, `64g`, `1.5Ti`.
fn meant_size(text: &str) -> Option<u64> {
    let (number, unit) = decimal(text)?;
    let mib = match unit.trim().to_ascii_lowercase().as_str() {
        "m" | "mb" | "mi" | "mib" => 1,
        "g" | "gb" | "gi" | "gib" => 1 << 10,
        "t" | "tb" | "ti" | "tib" => 1 << 20,
        _ => return None,
    };
    number.checked_mul(mib)?.checked_div(1_000)
}

/// Parses the leading number into thousandths. Also returns the remaining text, trimmed.
fn decimal(text: &str) -> Option<(u64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (whole, tail) = text.split_at(end);
    let (part, tail) = match tail.strip_prefix('.') {
        Some(tail) => tail.split_at(tail.find(|c: char| !c.is_ascii_digit()).unwrap_or(tail.len())),
        None => ("", tail),
    };
    let number = whole.parse::<u64>().ok()?.checked_mul(1_000)?.checked_add(thousandths(part))?;
    Some((number, tail.trim_start()))
}

/// Converts the digits after a decimal point to thousandths, rounding down.
pub(super) fn thousandths(digits: &str) -> u64 {
    let padded = digits.bytes().chain([b'0'; 3]).take(3);
    padded.fold(0, |value, digit| value * 10 + u64::from(digit - b'0'))
}

/// Reads a quantity that may lack its unit, so that the error is about the unit. For serde's
/// `deserialize_with`.
///
/// # Errors
/// Neither a number nor a text.
pub fn number_or_text<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    struct Quantity;

    impl<'de> Visitor<'de> for Quantity {
        type Value = Option<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a number with its unit")
        }

        fn visit_none<E: Error>(self) -> Result<Option<String>, E> {
            Ok(None)
        }

        fn visit_unit<E: Error>(self) -> Result<Option<String>, E> {
            Ok(None)
        }

        fn visit_some<D: serde::Deserializer<'de>>(
            self,
            deserializer: D,
        ) -> Result<Option<String>, D::Error> {
            deserializer.deserialize_any(self)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Option<String>, E> {
            Ok(Some(text.to_string()))
        }

        fn visit_u64<E: Error>(self, number: u64) -> Result<Option<String>, E> {
            Ok(Some(number.to_string()))
        }

        fn visit_i64<E: Error>(self, number: i64) -> Result<Option<String>, E> {
            Ok(Some(number.to_string()))
        }

        fn visit_f64<E: Error>(self, number: f64) -> Result<Option<String>, E> {
            Ok(Some(number.to_string()))
        }
    }

    deserializer.deserialize_option(Quantity)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_a_sum_of_numbers_with_units() {
        let spans = [
            ("30s", Some(30_000)),
            ("500ms", Some(500)),
            ("1h30m", Some(5_400_000)),
            ("2d", Some(2 * DAY)),
            ("0s", Some(0)),
            ("", None),
            ("30", None),
            ("s", None),
            ("-1s", None),
            ("1.5h", None),
            ("1 h", None),
            ("1h 30m", None),
            ("99999999999999999999s", None),
            ("9999999999999999d", None),
        ];
        for (text, millis) in spans {
            assert_eq!(parse_span(text), millis.map(Millis), "{text:?}");
        }
    }

    #[test]
    fn mistyped_duration_gets_a_correction() {
        let hints = [
            ("90", "`90s` or `90m`"),
            ("1 hour", "`1h`"),
            ("1 hour and 30 minutes", "`1h30m`"),
            ("1.5h", "`1h30m`"),
            ("90 min", "`1h30m`"),
            ("2-00:00:00", "`2d`"),
            ("1-12", "`1d12h`"),
            ("36:00:00", "`1d12h`"),
            ("PT2H", "`2h`"),
            ("P1DT2H", "`1d2h`"),
            ("2 weeks", "`14d`"),
            ("01:30", "`30s`, `5m` or `1h30m`"),
            ("soon", "`30s`, `5m` or `1h30m`"),
            ("", "`30s`, `5m` or `1h30m`"),
            ("99999999999999999999 days", "`30s`, `5m` or `1h30m`"),
        ];
        for (text, hint) in hints {
            let parsed = span_or_hint(text);
            assert_eq!(parsed, Err(format!("write it as {hint}")), "{text:?}");
        }
        assert_eq!(span_or_hint("0"), Ok(Millis::ZERO));
    }

    #[test]
    fn a_size_is_a_number_with_a_binary_unit() {
        let amounts = [
            ("512Mi", Some(512)),
            ("64Gi", Some(65_536)),
            ("2Ti", Some(2 << 20)),
            ("0Mi", Some(0)),
            ("64", None),
            ("Gi", None),
            ("64G", None),
            ("1.5Gi", None),
            ("+1Gi", None),
            ("99999999999999999999Ti", None),
            ("99999999999999999Ti", None),
        ];
        for (text, mib) in amounts {
            assert_eq!(parse_mib(text), mib, "{text:?}");
        }
    }

    #[test]
    fn mistyped_size_gets_a_correction() {
        let hints = [
            ("85899345920", "`80Gi`"),
            ("81920", "`80Gi`"),
            ("64", "`64Gi` or `64Mi`"),
            ("64 GB", "`64Gi`"),
            ("64g", "`64Gi`"),
            ("1.5Ti", "`1536Gi`"),
            ("100000M", "`100000Mi`"),
            ("much", "`512Mi`, `64Gi` or `2Ti`"),
        ];
        for (text, hint) in hints {
            assert_eq!(size_hint(text), format!("write it as {hint}"), "{text:?}");
        }
    }
}
