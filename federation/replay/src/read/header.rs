//! Finds the header and the delimiter of a table. Spreadsheets put a title above the header, and
//! use semicolons where the comma is the decimal mark. Slurm's `sacct` writes `|`.

/// The header is searched for in this many lines.
const LINES_MAX: usize = 20;
const DELIMITERS: [u8; 4] = *b",;\t|";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ColumnLayout {
    pub(super) delimiter: u8,
    /// Lines, and bytes, above the header.
    pub(super) lines: u64,
    pub(super) bytes: usize,
}

/// Normalizes the name of a column: people write `GPUs` or `# gpus`.
pub(super) fn normalize(name: &str) -> String {
    let name =
        name.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '#' | '\u{feff}'));
    name.to_ascii_lowercase().replace([' ', '-'], "_")
}

/// Detects the layout from the start of a file. The header is the line with the most known names,
/// or the first line if no name is known.
pub(super) fn layout(head: &[u8], known: &[&str]) -> ColumnLayout {
    let mut found = ColumnLayout { delimiter: b',', lines: 0, bytes: 0 };
    let mut most = 0;
    let mut bytes = 0;
    for (lines, line) in (0..).zip(head.split_inclusive(|&byte| byte == b'\n').take(LINES_MAX)) {
        let text = String::from_utf8_lossy(line);
        for delimiter in DELIMITERS {
            let names = text.split(char::from(delimiter)).map(normalize);
            let count = names.filter(|name| known.contains(&name.as_str())).count();
            if count > most {
                most = count;
                found = ColumnLayout { delimiter, lines, bytes };
            }
        }
        bytes += line.len();
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_is_found_below_a_title_and_with_its_delimiter() {
        let known = ["gpus", "submit_s"];
        let of = |head: &str| {
            let ColumnLayout { delimiter, lines, bytes } = layout(head.as_bytes(), &known);
            (char::from(delimiter), lines, bytes)
        };
        assert_eq!(of("submit_s,gpus\n1,2\n"), (',', 0, 0));
        assert_eq!(of("Submit s;GPUs;\n1;2;\n"), (';', 0, 0));
        assert_eq!(of("gpus of May\t\n\n\"gpus\"\tsubmit_s\n"), ('\t', 2, 14));
        assert_eq!(of("sep=;\n# gpus;submit_s\n"), (';', 1, 6));
        assert_eq!(of("a,b\n"), (',', 0, 0));
        assert_eq!(of(""), (',', 0, 0));
    }
}
