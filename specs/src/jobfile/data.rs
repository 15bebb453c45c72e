//! Reads the data sets and the deadline of a job.

use alloc::format;
use alloc::vec::Vec;

use super::error::{JobFileError, Path};
use super::quantity::{parse_mib, size_hint, thousandths};
use super::raw::{RawData, RawTime};
use super::value::{named, shown, span};
use crate::job::{DATA_MAX, DataNeed, JobDeadline};
use crate::unit::{Millis, Timestamp};

/// Bytes of a MiB.
const MIB: u64 = 1 << 20;

pub(super) fn data(written: &[RawData]) -> Result<Vec<DataNeed>, JobFileError> {
    let path = Path::of("spec.data");
    if written.len() > DATA_MAX {
        let reason = format!("{} entries are more than {DATA_MAX}", written.len());
        return Err(JobFileError::new(path, reason));
    }
    let mut needs = Vec::new();
    for (index, data) in written.iter().enumerate() {
        let path = path.clone().index(index);
        let name = named(&path.clone().key("name"), &data.name)?;
        needs.push(DataNeed { name, bytes: size(path.key("size"), data.size.as_deref())? });
    }
    Ok(needs)
}

fn size(path: Path, written: Option<&str>) -> Result<u64, JobFileError> {
    let Some(written) = written else { return Ok(0) };
    match parse_mib(written).and_then(|mib| mib.checked_mul(MIB)) {
        Some(0) => Err(JobFileError::new(path, "must be greater than zero")
            .with_hint("omit `size` to use the registered size of the data set")),
        Some(bytes) => Ok(bytes),
        None => {
            let reason = format!("`{}` is not a size", shown(written));
            Err(JobFileError::new(path, reason).with_hint(size_hint(written)))
        }
    }
}

pub(super) fn deadline(written: &RawTime) -> Result<Option<JobDeadline>, JobFileError> {
    let within = "spec.time.finishWithin";
    let by = "spec.time.finishBy";
    match (written.finish_within.as_deref(), written.finish_by.as_deref()) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(JobFileError::new(Path::of(by), "`finishWithin` is given, too")
            .with_hint("leave one of them out")),
        (Some(text), None) => {
            let span = span(within, Some(text), Millis::ZERO)?;
            if span == Millis::ZERO {
                return Err(JobFileError::new(Path::of(within), "zero leaves no time to run"));
            }
            Ok(Some(JobDeadline { within: span, by: Timestamp(0) }))
        }
        (None, Some(text)) => Ok(Some(JobDeadline { within: Millis::ZERO, by: time(by, text)? })),
    }
}

pub(super) fn time(path: &'static str, text: &str) -> Result<Timestamp, JobFileError> {
    parse_time(text).ok_or_else(|| {
        let reason = format!("`{}` is not a time with its zone", shown(text));
        let hint = "write it as `2026-12-24T06:00:00+01:00` or with `Z`";
        JobFileError::new(Path::of(path), reason).with_hint(hint)
    })
}

/// A time as RFC 3339 writes it, from 1970 to 9999. PyYAML writes a space in place of the `T`.
fn parse_time(text: &str) -> Option<Timestamp> {
    let bytes = text.as_bytes();
    let year = parse_digits(text.get(0..4)?)?;
    let month = parse_digits(text.get(5..7)?)?;
    let day = parse_digits(text.get(8..10)?)?;
    let hour = parse_digits(text.get(11..13)?)?;
    let minute = parse_digits(text.get(14..16)?)?;
    let second = parse_digits(text.get(17..19)?)?;
    let marks = [(4, b'-'), (7, b'-'), (13, b':'), (16, b':')];
    let is_marked = marks.iter().all(|(at, mark)| bytes.get(*at) == Some(mark));
    if !is_marked || !matches!(bytes.get(10), Some(b'T' | b't' | b' ')) {
        return None;
    }
    let (fraction, zone) = fraction(text.get(19..)?)?;
    let offset = offset(zone)?;
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let seconds = days(year, month, day)? * 86_400 + hour * 3_600 + minute * 60 + second;
    let millis = (seconds * 1_000).checked_add(fraction)?;
    Some(Timestamp(millis.checked_add_signed(-offset)?)).filter(|at| at.0 > 0)
}

/// Parses a number without a sign.
fn parse_digits(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()))
}

/// Parses the fraction of a second. Returns the milliseconds and the remaining text.
fn fraction(text: &str) -> Option<(u64, &str)> {
    let Some(rest) = text.strip_prefix('.') else { return Some((0, text)) };
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    let (digits, zone) = rest.split_at(end);
    (!digits.is_empty()).then(|| (thousandths(digits), zone))
}

/// Milliseconds by which a zone is ahead.
fn offset(zone: &str) -> Option<i64> {
    if matches!(zone, "Z" | "z") {
        return Some(0);
    }
    let (sign, rest) = match zone.split_at_checked(1)? {
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, minutes) = rest.split_once(':').filter(|_| rest.len() == 5)?;
    let is_number = rest.bytes().all(|c| c.is_ascii_digit() || c == b':');
    let hours = hours.parse::<i64>().ok()?;
    let minutes = minutes.parse::<i64>().ok()?;
    (is_number && hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes) * 60_000)
}

/// Days from 1970 to a day of the Gregorian calendar.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    let is_leap = year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    let lengths = [31, if is_leap { 29 } else { 28 }, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let before = usize::try_from(month.checked_sub(1)?).ok()?;
    let length = *lengths.get(before)?;
    if year < 1970 || day == 0 || day > length {
        return None;
    }
    let whole = (year - 1970) * 365 + leap_years_until(year - 1) - leap_years_until(1969);
    Some(whole + lengths.iter().take(before).sum::<u64>() + day - 1)
}

fn leap_years_until(year: u64) -> u64 {
    year / 4 - year / 100 + year / 400
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_with_its_zone() {
        let times = [
            ("1970-01-01T00:00:00.001Z", Some(1)),
            ("2026-12-24T06:00:00+01:00", Some(1_798_088_400_000)),
            ("2026-12-24T05:00:00Z", Some(1_798_088_400_000)),
            ("2024-02-29T12:00:00.25-05:30", Some(1_709_227_800_250)),
            ("2026-02-29T12:00:00Z", None),
            ("2026-12-24T06:00:00", None),
            ("2026-12-24 06:00:00+01:00", Some(1_798_088_400_000)),
            ("2026-12-24", None),
            ("2026-13-01T00:00:00Z", None),
            ("2026-12-24T24:00:00Z", None),
            ("2026-12-24T06:00:00+1:00", None),
            ("2026-12-24T06:00:00.Z", None),
            ("1969-12-31T23:59:59Z", None),
            ("", None),
            ("tomorrow", None),
        ];
        for (text, millis) in times {
            assert_eq!(parse_time(text), millis.map(Timestamp), "{text:?}");
        }
    }
}
