//! Arguments of `federation reservation`.

use clap::{Args, Subcommand};
use federation_terminal::options::{FormatArgs, parse_gpus, parse_span};
use jiff::Span;
use jiff::tz::TimeZone;
use specs::id::{AccountId, GpuClass, NodeId, ReservationName};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::Period;

#[derive(Debug, Subcommand)]
pub(crate) enum ReservationCommand {
    /// List the reservations with their accounts, GPUs, times and use
    Ls(FormatArgs),
    /// Show a reservation, its nodes, and the jobs of other accounts that still run on them
    Show {
        name: ReservationName,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Reserve a number of GPUs, or named nodes, for an account and its subaccounts
    #[command(name = "add")]
    Create(Box<CreateArgs>),
    /// Delete a current or future reservation; running jobs continue
    #[command(name = "rm")]
    Delete { name: ReservationName },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// The reservation's name
    pub(crate) name: ReservationName,
    /// The account whose jobs may use the reservation, such as `acme` or `acme/vision/ada`
    #[arg(long)]
    pub(crate) account: AccountId,
    /// Reserve whole nodes that together have at least this many GPUs
    #[arg(long, value_parser = parse_gpus, value_name = "GPUS", required_unless_present = "node")]
    pub(crate) gpus: Option<GpuCount>,
    /// The GPU class to reserve [default: any]
    #[arg(long = "model", alias = "class", value_name = "MODEL")]
    pub(crate) class: Option<GpuClass>,
    /// Reserve this node; may be repeated
    #[arg(long, value_name = "NODE", conflicts_with = "gpus")]
    pub(crate) node: Vec<NodeId>,
    /// The start: `now`, a duration from now such as `2h`, or a time such as `2026-12-01T08:00:00Z`
    #[arg(long, default_value = "now", value_parser = parse_moment, value_name = "WHEN")]
    pub(crate) start: Moment,
    /// The end, written as for `--start`
    #[arg(long, value_parser = parse_moment, value_name = "WHEN", conflicts_with = "duration")]
    pub(crate) end: Option<Moment>,
    /// How long the reservation lasts
    #[arg(long, value_parser = parse_span, value_name = "SPAN", required_unless_present = "end")]
    pub(crate) duration: Option<Millis>,
    /// Reserve the nodes even if running jobs may still be there at the start; they are not stopped
    #[arg(long = "ignore-jobs", alias = "beside-jobs")]
    pub(crate) beside_jobs: bool,
    /// Stop and requeue the jobs of other accounts when the reservation begins, without using a
    /// retry. They may start on its nodes until an hour before
    #[arg(long, conflicts_with = "beside_jobs")]
    pub(crate) stop_jobs: bool,
    /// Do not count the unused GPUs in the account's quota, fair share, budget and usage
    #[arg(long)]
    pub(crate) maintenance: bool,
    /// Reserve the same nodes again every `day`, `week`, `month`, `2w` or `10d`, at the same local
    /// time of this machine
    #[arg(long, value_parser = parse_repeat, value_name = "EVERY")]
    pub(crate) repeat: Option<Span>,
    /// When to stop repeating, written as for `--start` [default: after a year]
    #[arg(long, value_parser = parse_moment, value_name = "WHEN", requires = "repeat")]
    pub(crate) until: Option<Moment>,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

/// Parses a number of calendar days, weeks or months.
fn parse_repeat(text: &str) -> Result<Span, String> {
    const HINT: &str = "write it as `day`, `week`, `month`, `10d` or `2w`";
    let (count, unit) = match text.find(|c: char| !c.is_ascii_digit()) {
        Some(0) => (1, text),
        Some(end) => (text[..end].parse::<i64>().map_err(|_| HINT)?, &text[end..]),
        None => return Err(HINT.into()),
    };
    let span = match unit.to_ascii_lowercase().as_str() {
        "d" | "day" | "days" | "daily" => Span::new().try_days(count),
        "w" | "week" | "weeks" | "weekly" => Span::new().try_weeks(count),
        "month" | "months" | "monthly" => Span::new().try_months(count),
        _ => return Err(HINT.into()),
    };
    span.ok().filter(|span| !span.is_zero()).ok_or_else(|| HINT.into())
}

/// The periods after `first` that end by `until`. Each starts at the same local time of day.
pub(crate) fn repeated(
    first: &Period,
    every: Span,
    until: Timestamp,
    zone: &TimeZone,
) -> Vec<Period> {
    let lasts = first.end.0.saturating_sub(first.start.0);
    let start = i64::try_from(first.start.0).ok().map(jiff::Timestamp::from_millisecond);
    let Some(Ok(start)) = start else { return Vec::new() };
    let start = start.to_zoned_datetime(zone.clone());
    (1..=TIMES_MAX)
        .map_while(|nth| {
            let moment = start.checked_add(every.checked_mul(nth).ok()?).ok()?;
            let start = u64::try_from(moment.timestamp().as_millisecond()).ok()?;
            Some(Period { start: Timestamp(start), end: Timestamp(start.saturating_add(lasts)) })
        })
        .take_while(|period| period.end <= until)
        .collect()
}

/// More repetitions than a site accepts for one reservation.
const TIMES_MAX: i64 = 1_000;

/// A relative or an absolute time from the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    In(Millis),
    At(Timestamp),
}

impl Moment {
    pub(crate) fn from(self, now: Timestamp) -> Timestamp {
        match self {
            Self::In(span) => Timestamp(now.0.saturating_add(span.0)),
            Self::At(at) => at,
        }
    }
}

pub(crate) fn parse_moment(text: &str) -> Result<Moment, String> {
    const HINT: &str = "write it as `now`, `2h`, `2026-12-01T08:00` in local time, or with a UTC \
        offset: `2026-12-01T08:00:00+01:00`";
    if text == "now" {
        return Ok(Moment::In(Millis::ZERO));
    }
    if let Ok(span) = parse_span(text.strip_prefix('+').unwrap_or(text)) {
        return Ok(Moment::In(span));
    }
    let moment: jiff::Timestamp = text.parse().or_else(|_| parse_local(text).ok_or(HINT))?;
    let millis = u64::try_from(moment.as_millisecond()).map_err(|_| HINT)?;
    Ok(Moment::At(Timestamp(millis)))
}

/// Parses a date and a time in the local time zone.
fn parse_local(text: &str) -> Option<jiff::Timestamp> {
    // A date without a time is ambiguous: it may mean the start or the end of the day.
    let local: jiff::civil::DateTime = text.parse().ok().filter(|_| text.contains([':']))?;
    local.to_zoned_datetime(TimeZone::system()).ok().map(|zoned| zoned.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_keep_their_local_time_across_daylight_saving() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let at = |text: &str| {
            let at: jiff::Timestamp = text.parse().unwrap();
            Timestamp(u64::try_from(at.as_millisecond()).unwrap())
        };
        let first = Period { start: at("2027-03-23T05:00:00Z"), end: at("2027-03-23T07:00:00Z") };
        let until = at("2027-04-06T06:00:00Z");
        let week = parse_repeat("week").unwrap();
        let later = repeated(&first, week, until, &zone);
        let next = Period { start: at("2027-03-30T04:00:00Z"), end: at("2027-03-30T06:00:00Z") };
        let last = Period { start: at("2027-04-06T04:00:00Z"), end: at("2027-04-06T06:00:00Z") };
        assert_eq!(later, [next, last]);
        let months =
            repeated(&first, parse_repeat("month").unwrap(), at("2028-03-01T00:00:00Z"), &zone);
        assert_eq!(months.len(), 11);
    }

    #[test]
    fn a_repeat_interval_is_days_weeks_or_months() {
        for (text, days) in [("day", 1), ("10d", 10), ("2w", 14), ("weekly", 7)] {
            let span = parse_repeat(text).unwrap();
            assert_eq!(span.get_days() + 7 * span.get_weeks(), days, "{text}");
        }
        for wrong in ["", "0d", "6h", "7", "w2", "year", "99999999999999999999d"] {
            assert!(parse_repeat(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn relative_and_absolute_times_are_parsed() {
        assert_eq!(parse_moment("now"), Ok(Moment::In(Millis(0))));
        assert_eq!(parse_moment("+2h"), Ok(Moment::In(Millis(7_200_000))));
        assert_eq!(parse_moment("90m"), Ok(Moment::In(Millis(5_400_000))));
        let at = Timestamp(1_796_112_000_000);
        assert_eq!(parse_moment("2026-12-01T08:00:00Z"), Ok(Moment::At(at)));
        assert_eq!(parse_moment("2026-12-01T09:00:00+01:00"), Ok(Moment::At(at)));
        for wrong in ["", "tomorrow", "2026-12-01", "1950-01-01T00:00:00Z"] {
            assert!(parse_moment(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(Moment::In(Millis(5)).from(Timestamp(7)), Timestamp(12));
    }
}
