//! Numbers, spans and addresses as the pages write them.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::display;
use federation_client::documents::usage::BudgetDocument;
use federation_oidc::http::encode_form;
use specs::unit::{Millis, Timestamp};
use specs::usage::Budget;

/// `12,500`.
pub(crate) fn number(value: impl Into<u64>) -> String {
    with_separators(value.into().to_string())
}

/// `12,500.25`. An amount that would round to zero is `<0.01`, so that it does not read as nothing.
pub(crate) fn amount(value: f64) -> String {
    if value > 0.0 && value < 0.005 {
        return "<0.01".into();
    }
    let text = format!("{:.2}", value.abs());
    let (whole, cents) = text.split_once('.').unwrap_or_default();
    format!("{}{}.{cents}", if value <= -0.005 { "-" } else { "" }, with_separators(whole.into()))
}

/// Such as `500.00 GPU-hours and 900.00 EUR a month`.
pub(crate) fn budget_limits(budget: &Budget) -> String {
    let it = BudgetDocument::from(budget);
    let time = it.hours.map(|limit| amount(limit + it.credit_hours) + " GPU-hours");
    let money = it.eur.map(|limit| euros(Some(limit + it.credit_eur)));
    let period = if budget.since.is_none() { " a month" } else { "" };
    let credit = if it.credit_hours + it.credit_eur > 0.0 { ", including a credit" } else { "" };
    Vec::from_iter(time.into_iter().chain(money)).join(" and ") + period + credit
}

/// `None` stands for usage without a price.
pub(crate) fn euros(value: Option<f64>) -> String {
    value.map_or_else(|| "No price".into(), |value| format!("{}\u{a0}EUR", amount(value)))
}

fn with_separators(mut text: String) -> String {
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}

/// `1 job`, `2 jobs`.
pub(crate) fn counted(value: u32, noun: &str) -> String {
    format!("{} {noun}{}", number(value), if value == 1 { "" } else { "s" })
}

/// The form of a verb whose subject has that number.
pub(crate) fn agree<'a>(value: u32, singular: &'a str, plural: &'a str) -> &'a str {
    if value == 1 { singular } else { plural }
}

/// A share that reads 0 or 100 only if it is exactly that.
pub(crate) fn percent(part: u32, whole: u32) -> u64 {
    let rounded = (u64::from(part) * 100 + u64::from(whole) / 2).checked_div(whole.into());
    rounded.unwrap_or(0).clamp(u64::from(part > 0), if part < whole { 99 } else { 100 })
}

/// A span in its largest units. It changes rarely, which keeps a live page calm.
pub(crate) fn duration(span: Millis) -> String {
    let seconds = span.0 / 1_000;
    let minutes = seconds / 60;
    match minutes {
        0 => format!("{seconds}\u{a0}s"),
        1..60 => format!("{minutes}\u{a0}min"),
        60..2_880 if !minutes.is_multiple_of(60) => {
            format!("{}\u{a0}h {}\u{a0}min", minutes / 60, minutes % 60)
        }
        60..2_880 => format!("{}\u{a0}h", minutes / 60),
        _ => format!("{}\u{a0}days", minutes / 1_440),
    }
}

/// A text of the site as a sentence. Only a known word gets a capital: others may be names.
pub(crate) fn sentence(text: &str) -> String {
    const FIRST_WORDS: [&str; 21] = [
        "a", "an", "the", "this", "there", "no", "you", "your", "its", "it", "see", "sign", "open",
        "ask", "cannot", "invalid", "repeat", "run", "use", "try", "check",
    ];
    let mut text = text.trim().to_owned();
    if FIRST_WORDS.contains(&text.split(' ').next().unwrap_or_default()) {
        text[..1].make_ascii_uppercase();
    }
    if !text.is_empty() && !text.ends_with(['.', '?']) {
        text.push('.');
    }
    text
}

/// An address on this server. Parameters without a value are left out.
pub(crate) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let given: Vec<_> = parameters.iter().copied().filter(|(_, value)| !value.is_empty()).collect();
    if given.is_empty() { path.to_owned() } else { format!("{path}?{}", encode_form(&given)) }
}

/// A time that the browser shows in its own zone.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% if !iso.is_empty() %}<time datetime="{{ iso }}">{{ iso[..19].replace('T', " ") }} UTC</time>{% endif %}"#
)]
pub(crate) struct Moment {
    iso: String,
}

impl HtmlSafe for Moment {}

/// Empty for an unset time.
pub(crate) fn moment(at: Timestamp) -> Moment {
    Moment { iso: display::moment(at) }
}

/// The output of a program without its escape sequences, and with the last state of each line that
/// a progress bar has redrawn.
pub(crate) fn plain_output(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut plain = String::new();
    for line in text.lines() {
        let mut chars = line.rsplit('\r').find(|it| !it.is_empty()).unwrap_or_default().chars();
        while let Some(c) = chars.next() {
            match c {
                '\x1b' if chars.next() == Some('[') => {
                    chars.find(|c| ('@'..='~').contains(c));
                }
                c if c.is_control() && c != '\t' => {}
                c => plain.push(c),
            }
        }
        plain.push('\n');
    }
    plain.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_separators() {
        let numbers = [0_u32, 999, 1_000, 100_000, 1_234_567].map(number);
        assert_eq!(numbers, ["0", "999", "1,000", "100,000", "1,234,567"]);
    }

    #[test]
    fn amounts_have_cents_unless_that_hides_them() {
        let amounts = [0.0, 0.000_42, 0.5, 999.999, -123_456.781].map(amount);
        assert_eq!(amounts, ["0.00", "<0.01", "0.50", "1,000.00", "-123,456.78"]);
    }

    #[test]
    fn a_share_is_neither_rounded_to_nothing_nor_to_all() {
        let cases = [(0, 0), (0, 9), (1, 100_000), (1, 2), (99_999, 100_000), (9, 9)];
        assert_eq!(cases.map(|(part, whole)| percent(part, whole)), [0, 0, 1, 50, 99, 100]);
    }

    #[test]
    fn output_loses_its_colours_and_its_redrawn_lines() {
        let output = b"10%\r20%\r\n\x1b[1;31mError\x1b[0m: no memory\n";
        assert_eq!(plain_output(output), "20%\nError: no memory");
    }
}
