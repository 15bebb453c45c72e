//! Slurm's notations for dates and durations.

use jiff::ZonedDateTime;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use specs::unit::{Millis, Timestamp};

use super::columns::abbreviates;

const STANDARD_FORMAT: &str = "%Y-%m-%dT%H:%M:%S";
const DAY_SECONDS: u64 = 86_400;
const UNITS: [(&str, u64); 5] = [
    ("seconds", 1),
    ("minutes", 60),
    ("hours", 3_600),
    ("days", DAY_SECONDS),
    ("weeks", 7 * DAY_SECONDS),
];

/// The time of a command's start, and how its user reads dates.
#[derive(Debug, Clone)]
pub(super) struct Calendar {
    pub now: Timestamp,
    pub zone: TimeZone,
    /// The value of `SLURM_TIME_FORMAT`, if it is a format of `strftime`.
    pub format: Option<String>,
}

impl Calendar {
    pub(super) fn date(&self, time: Timestamp) -> String {
        let time = self.zoned(time);
        let custom = self.format.as_ref().and_then(|format| strtime::format(format, &time).ok());
        custom.unwrap_or_else(|| time.strftime(STANDARD_FORMAT).to_string())
    }

    pub(super) fn date_or(&self, time: Option<Timestamp>, absent: &str) -> String {
        time.map_or_else(|| absent.into(), |time| self.date(time))
    }

    /// The line above a listing with `--long`.
    pub(super) fn heading(&self) -> String {
        self.zoned(self.now).strftime("%a %b %d %H:%M:%S %Y\n").to_string()
    }

    /// Reads a value of `--starttime` or `--endtime`.
    pub(super) fn parse(&self, text: &str) -> Result<Timestamp, String> {
        let lower = text.to_ascii_lowercase();
        let time = match lower.strip_prefix("now") {
            Some(offset) => self.relative(offset),
            None => self.absolute(&lower),
        };
        time.ok_or_else(|| {
            format!(
                "Invalid time specification: {text}; use a form such as 2030-01-31, \
                 2030-01-31T08:00, 08:00 or now-2days"
            )
        })
    }

    fn relative(&self, offset: &str) -> Option<Timestamp> {
        if offset.is_empty() {
            return Some(self.now);
        }
        let count = offset.trim_end_matches(char::is_alphabetic);
        let unit = &offset[count.len()..];
        let (_, seconds) =
            UNITS.iter().find(|(name, _)| unit.is_empty() || abbreviates(unit, name))?;
        let millis =
            count.parse::<i64>().ok()?.checked_mul(i64::try_from(seconds * 1_000).ok()?)?;
        Some(Timestamp(self.now.0.saturating_add_signed(millis)))
    }

    fn absolute(&self, text: &str) -> Option<Timestamp> {
        let today = self.zoned(self.now).date();
        let civil: DateTime = match text {
            "today" | "midnight" => today.into(),
            "tomorrow" => today.tomorrow().ok()?.into(),
            "noon" => today.at(12, 0, 0, 0),
            _ if text.contains('-') => text.parse().ok()?,
            _ if text.contains(':') => today.to_datetime(text.parse::<Time>().ok()?),
            _ => {
                let digits = text.replace(['/', '.'], "");
                let this_year = Date::strptime("%Y%m%d", format!("{}{digits}", today.year()));
                this_year.or_else(|_| Date::strptime("%m%d%y", &digits)).ok()?.into()
            }
        };
        let millis = self.zone.to_timestamp(civil).ok()?.as_millisecond();
        Some(Timestamp(millis.try_into().unwrap_or(0)))
    }

    pub(super) fn zoned(&self, time: Timestamp) -> ZonedDateTime {
        let time = jiff::Timestamp::from_millisecond(time.0.try_into().unwrap_or(i64::MAX));
        time.unwrap_or(jiff::Timestamp::MAX).to_zoned_datetime(self.zone.clone())
    }
}

/// A duration as `sacct` and `scontrol` print it: `00:01:30`, `2-00:00:00`.
pub(super) fn long_duration(span: Millis) -> String {
    let seconds = span.0 / 1_000;
    let time = format!("{:02}:{:02}:{:02}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    match seconds / DAY_SECONDS {
        0 => time,
        days => format!("{days}-{time}"),
    }
}

/// A duration as `squeue` and `sinfo` print it: `1:30`, `1:00:00`.
pub(super) fn short_duration(span: Millis) -> String {
    let text = long_duration(span);
    let text = text.strip_prefix("00:").unwrap_or(&text);
    text.strip_prefix('0').unwrap_or(text).into()
}

pub(super) fn or_unlimited(span: Option<Millis>, text: fn(Millis) -> String) -> String {
    span.map_or_else(|| "UNLIMITED".into(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_omit_leading_zeros_as_in_squeue() {
        let texts = [0, 13, 600, 5_400, 172_800].map(|it| short_duration(Millis(it * 1_000)));
        assert_eq!(texts, ["0:00", "0:13", "10:00", "1:30:00", "2-00:00:00"]);
    }

    #[test]
    fn dates_are_read_in_the_local_zone() {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        let calendar = Calendar { now: Timestamp(1_000_000_000_000), zone, format: None };
        for (text, date) in [
            ("now-2days", "2001-09-07T03:46:40"),
            ("now+20", "2001-09-09T03:47:00"),
            ("today", "2001-09-09T00:00:00"),
            ("2001-02-03T04:00", "2001-02-03T04:00:00"),
            ("08:15", "2001-09-09T08:15:00"),
            ("0203", "2001-02-03T00:00:00"),
            ("02/03/00", "2000-02-03T00:00:00"),
        ] {
            assert_eq!(calendar.date(calendar.parse(text).unwrap()), date);
        }
        assert!(
            ["", "soon", "now-1year", "2001-13-01"].iter().all(|it| calendar.parse(it).is_err())
        );
    }
}
