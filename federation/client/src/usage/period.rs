//! Parses UTC months and days.

use specs::unit::Timestamp;
use specs::usage::{DAY, TimeSpan};

use crate::display::moment;

pub fn parse_month(text: &str) -> Result<TimeSpan, &'static str> {
    start_of(&format!("{text}-01"))
        .map(TimeSpan::month_of)
        .ok_or("write a month as YYYY-MM, such as `2026-12`")
}

/// `2026-12`.
pub fn month_text(month: TimeSpan) -> String {
    // The first millisecond of 1970 stands for an unset time.
    format!("{:.7}", moment(month.start.after(DAY)))
}

pub fn parse_day(text: &str) -> Result<TimeSpan, &'static str> {
    start_of(text)
        .map(TimeSpan::day_of)
        .ok_or("write an existing date as YYYY-MM-DD, such as `2026-12-31`")
}

fn start_of(date: &str) -> Option<Timestamp> {
    if date.len() != "YYYY-MM-DD".len() {
        return None;
    }
    let start: jiff::Timestamp = format!("{date}T00:00:00Z").parse().ok()?;
    start.as_millisecond().try_into().ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_follow_the_calendar_without_gaps() {
        let mut end = Timestamp(0);
        for number in 1970 * 12..2500 * 12 {
            let text = format!("{}-{:02}", number / 12, number % 12 + 1);
            let month = parse_month(&text).unwrap();
            assert_eq!([Some(month.start), start_of(&format!("{text}-01"))], [Some(end); 2]);
            assert_eq!(TimeSpan::month_of(Timestamp(month.end.0 - 1)), month);
            assert_eq!(month_text(month), text);
            end = month.end;
        }
    }

    #[test]
    fn other_forms_are_refused() {
        for text in
            ["2026-02-29", "31.12.2026", "12/31/2026", "20261231", "2026-1-5", "2026-13", ""]
        {
            assert!(parse_day(text).is_err() && parse_month(text).is_err(), "{text}");
        }
    }
}
