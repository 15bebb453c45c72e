//! Writes CSV whose text a spreadsheet leaves as it is.

/// In English and German.
const MONTHS: &str = "january february march april may june july august september october november \
                      december märz mrz mai juni juli oktober dezember";
const BOOLEANS: [&str; 4] = ["true", "false", "wahr", "falsch"];
/// The other letters in numbers, times and amounts.
const NUMBER_WORDS: [&str; 8] = ["e", "t", "z", "a", "p", "am", "pm", "eur"];

pub(super) fn write<Row: IntoIterator<Item: AsRef<[u8]>>>(
    rows: impl IntoIterator<Item = Row>,
) -> Vec<u8> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for row in rows {
        writer.write_record(row).expect("all rows have the same columns");
    }
    writer.into_inner().expect("writing to memory does not fail")
}

/// Adds an apostrophe to text that would become a formula, a number or a date. Text that begins
/// with one gets another, so a reader can always remove the first.
/// The same applies after each semicolon, where a German spreadsheet begins a new cell.
pub(super) fn text_cell(text: &str) -> String {
    text.split(';').map(escape).collect::<Vec<_>>().join(";")
}

fn escape(text: &str) -> String {
    let lower = text.trim().to_lowercase();
    let is_formula = text.starts_with(['\'', '\t', '\r', '\n'])
        || lower.starts_with(['=', '+', '-', '@', '#', '＝', '＋', '－', '＠']);
    if is_formula || BOOLEANS.contains(&lower.as_str()) || is_number_or_date(&lower) {
        return format!("'{text}");
    }
    text.to_owned()
}

fn is_number_or_date(text: &str) -> bool {
    let mut words = text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
    let starts_with_word = text.starts_with(char::is_alphabetic);
    text.contains(char::is_numeric)
        && (!starts_with_word || words.next().is_some_and(is_month))
        && words.all(|word| is_month(word) || NUMBER_WORDS.contains(&word))
}

fn is_month(word: &str) -> bool {
    word.len() >= 3 && MONTHS.split(' ').any(|month| month.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_a_spreadsheet_would_convert_gets_an_apostrophe() {
        let converted = "0012|1e5|=1+1| =A1|+x|-x|@x|\tx|'x|1,5|.5|50%|$5|(5)|1/2|3-4|12:30 PM|\
                         2026-12-30T10:00Z|SEPT2|mar-1|1. Dez|TRUE|#N/A";
        for text in converted.split('|') {
            assert_eq!(text_cell(text), format!("'{text}"));
        }
        assert_eq!(text_cell("a;=1+1;b"), "a;'=1+1;b");
        for text in ["", "acme/7", "a100", "e5", "7b-model", "may", "job_01e5"] {
            assert_eq!(text_cell(text), text);
        }
    }
}
