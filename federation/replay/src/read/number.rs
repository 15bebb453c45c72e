//! Parses numbers with any decimal mark and thousands separator.

/// The character before the fraction of a number. The other one may separate thousands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DecimalMark {
    Point,
    Comma,
}

/// What the spelling of a number reveals about the decimal mark of its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spelling {
    /// `12`, `1 234`, or no number at all.
    Neutral,
    /// `1.5`, `0.125` and `1,234,567` imply the point.
    Implies(DecimalMark),
    /// `2.500`: 2500 or 2.5.
    Ambiguous,
}

impl DecimalMark {
    fn of(mark: char) -> Self {
        if mark == '.' { Self::Point } else { Self::Comma }
    }

    fn other(self) -> Self {
        match self {
            Self::Point => Self::Comma,
            Self::Comma => Self::Point,
        }
    }

    fn character(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }
}

pub(super) fn spelling(text: &str) -> Spelling {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let Some(at) = digits.rfind(['.', ',']) else { return Spelling::Neutral };
    let whole = &digits[..at];
    let fraction = &digits[at + 1..];
    if !is_digits(fraction) || !whole.starts_with(|c: char| c.is_ascii_digit()) {
        return Spelling::Neutral;
    }
    let last = DecimalMark::of(char::from(digits.as_bytes()[at]));
    if whole.contains(last.character()) {
        return Spelling::Implies(last.other());
    }
    let may_be_group = is_digits(whole) && whole.len() <= 3 && !whole.starts_with('0');
    if may_be_group && fraction.len() == 3 { Spelling::Ambiguous } else { Spelling::Implies(last) }
}

/// Normalizes a number to digits with an optional decimal point. `known` is the decimal mark that
/// other values of the file imply. It is used only if the number itself is ambiguous.
///
/// # Errors
/// The text is ambiguous or not a number.
pub(super) fn normalize(text: &str, known: Option<DecimalMark>) -> Result<String, String> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    if is_digits(digits) {
        return Ok(text.to_owned());
    }
    let sign = if digits.len() < text.len() { "-" } else { "" };
    if digits.contains(['e', 'E']) {
        return scientific(text, digits).map(|value| format!("{sign}{value}"));
    }
    let mark = match spelling(text) {
        Spelling::Implies(mark) => mark,
        Spelling::Ambiguous => known.ok_or_else(|| ambiguous(text))?,
        Spelling::Neutral if digits.ends_with(',') => DecimalMark::Comma,
        Spelling::Neutral => DecimalMark::Point,
    };
    let Some((whole, fraction)) = digits.split_once(mark.character()) else {
        let whole = ungrouped(digits, mark).ok_or_else(|| no_number(text))?;
        return Ok(format!("{sign}{whole}"));
    };
    let whole = ungrouped(whole, mark).filter(|_| fraction.is_empty() || is_digits(fraction));
    let whole = whole.ok_or_else(|| no_number(text))?;
    Ok(format!("{sign}{whole}.{fraction}"))
}

fn scientific(text: &str, digits: &str) -> Result<f64, String> {
    let (number, power) = digits.split_once(['e', 'E']).unwrap_or_default();
    let figures = number.bytes().filter(u8::is_ascii_digit).count();
    let places = power.trim_start_matches('+').parse::<usize>();
    // A spreadsheet shows three digits of a long number, and saves only those.
    if digits.contains('E') && figures <= 3 && places.is_ok_and(|places| places >= figures) {
        return Err(format!("`{text}` is rounded; write all of its digits"));
    }
    digits.replace(',', ".").parse().map_err(|_| no_number(text))
}

/// The digits of a whole number that may have a separator between groups of three.
fn ungrouped(text: &str, decimal: DecimalMark) -> Option<String> {
    let separator = decimal.other().character();
    let groups: Vec<&str> = text
        .split(|c: char| c == separator || c.is_whitespace() || "'\u{2019}".contains(c))
        .collect();
    let (first, rest) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.len()) && rest.iter().all(|group| group.len() == 3);
    let digits = groups.concat();
    ((rest.is_empty() || is_grouped) && is_digits(&digits)).then_some(digits)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn no_number(text: &str) -> String {
    format!("`{text}` is not a number")
}

fn ambiguous(text: &str) -> String {
    let whole = text.replace(['.', ','], "");
    let decimal = text.replace(',', ".");
    format!(
        "`{text}` may be {whole} or {decimal}, and the other values do not settle it; write numbers \
         without thousands separators, or add a fourth decimal: `{text}0`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unambiguous_numbers_do_not_depend_on_the_mark_of_the_file() {
        let cases = [
            ("12", "12"),
            ("-5", "-5"),
            ("1.9", "1.9"),
            ("8.", "8."),
            ("4111,5", "4111.5"),
            ("4111,125", "4111.125"),
            ("0,125", "0.125"),
            ("1 234 567", "1234567"),
            ("1 234,5", "1234.5"),
            ("1\u{202f}234", "1234"),
            ("1'234", "1234"),
            ("1,234,567", "1234567"),
            ("1.234.567", "1234567"),
            ("1.234,5", "1234.5"),
            ("1,234.5", "1234.5"),
            ("2.4E+01", "24"),
            ("1e+05", "100000"),
        ];
        for (text, number) in cases {
            for known in [None, Some(DecimalMark::Point), Some(DecimalMark::Comma)] {
                assert_eq!(normalize(text, known).as_deref(), Ok(number), "{text}");
            }
        }
    }

    #[test]
    fn three_decimals_depend_on_the_mark_of_the_file() {
        assert_eq!(normalize("12.345", Some(DecimalMark::Point)).as_deref(), Ok("12.345"));
        assert_eq!(normalize("12.345", Some(DecimalMark::Comma)).as_deref(), Ok("12345"));
        assert_eq!(normalize("1,234", Some(DecimalMark::Point)).as_deref(), Ok("1234"));
        assert!(normalize("1,234", None).unwrap_err().starts_with("`1,234` may be 1234 or 1.234"));
    }

    #[test]
    fn rounded_and_malformed_numbers_are_refused() {
        let rounded = normalize("1.23E+05", None).unwrap_err();
        assert_eq!(rounded, "`1.23E+05` is rounded; write all of its digits");
        for text in ["", "x", "12 34", "1,2,3", "1.2.3", "--1", "NaN", "+5", ".5", "1,23.4,5"] {
            assert_eq!(normalize(text, None).unwrap_err(), format!("`{text}` is not a number"));
        }
    }
}
