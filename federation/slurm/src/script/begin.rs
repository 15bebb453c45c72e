//! Reads the value of `--begin`.

use jiff::civil::{Date, Time};
use jiff::{Timestamp, ZonedDateTime};

const UNITS: [(&str, u64); 5] =
    [("seconds", 1), ("minutes", 60), ("hours", 3_600), ("days", 86_400), ("weeks", 604_800)];
const NAMED_HOURS: [(&str, i8); 5] =
    [("midnight", 0), ("elevenses", 11), ("noon", 12), ("fika", 15), ("teatime", 16)];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Begin {
    /// The site counts from the admission, so a repeated submission describes the same job.
    After {
        seconds: u64,
    },
    At(Timestamp),
}

pub(super) fn read(text: &str, now: &ZonedDateTime) -> Result<Begin, String> {
    let lower = text.to_ascii_lowercase();
    let begin = match lower.strip_prefix("now") {
        Some(offset) => delay(&offset.replace(' ', "")).map(|seconds| Begin::After { seconds }),
        None => moment(&lower, now).map(Begin::At),
    };
    begin.ok_or_else(|| {
        format!("`{text}` is not a time, such as `now+2hours`, `16:00` or `2030-01-31T08:00`")
    })
}

fn delay(offset: &str) -> Option<u64> {
    if offset.is_empty() {
        return Some(0);
    }
    let count = offset.trim_end_matches(char::is_alphabetic);
    let (_, seconds) = UNITS.iter().find(|(name, _)| name.starts_with(&offset[count.len()..]))?;
    Some(u64::try_from(count.parse::<i32>().ok()?).unwrap_or(0) * seconds)
}

fn moment(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let today = now.date();
    let civil = match (time_of_day(text), date(text, today)) {
        (Some(time), _) if time > now.time() => today.to_datetime(time),
        (Some(time), _) => today.tomorrow().ok()?.to_datetime(time),
        (None, Some(day)) => day.into(),
        (None, None) => text.match_indices(['t', '-', ' ']).take(4).find_map(|(at, _)| {
            Some(date(&text[..at], today)?.to_datetime(time_of_day(&text[at + 1..])?))
        })?,
    };
    now.time_zone().to_timestamp(civil).ok()
}

fn time_of_day(text: &str) -> Option<Time> {
    if let Some((_, hour)) = NAMED_HOURS.iter().find(|(name, _)| *name == text) {
        return Time::new(*hour, 0, 0, 0).ok();
    }
    let text = text.replace(' ', "");
    let formats = ["%H:%M", "%H:%M:%S", "%I:%M%P", "%I:%M:%S%P"];
    formats.iter().find_map(|format| Time::strptime(format, &text).ok())
}

fn date(text: &str, today: Date) -> Option<Date> {
    match text {
        "today" => return Some(today),
        "tomorrow" => return today.tomorrow().ok(),
        _ if text.contains('-') => return Date::strptime("%Y-%m-%d", text).ok(),
        _ => {}
    }
    let digits = text.replace(['/', '.'], "");
    // A date without a year is the next such day.
    let years = [today.year(), today.year() + 1];
    let days = years.map(|year| Date::strptime("%Y%m%d", format!("{year}{digits}")));
    let next = days.into_iter().flatten().find(|day| *day >= today);
    next.or_else(|| Date::strptime("%m%d%y", &digits).ok())
}
