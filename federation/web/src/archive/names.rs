//! The names in a zip file, as its author saw them.
//!
//! macOS stores an umlaut as a letter and a combining mark, while scripts have the composed form.
//! Windows stores names in the OEM code page of its language, and does not say which.

use oem_cp::code_table::DECODING_TABLE_CP_MAP;
use unicode_normalization::UnicodeNormalization;

const WESTERN_EUROPE: u16 = 850;
/// The other code pages of European Windows, with their languages.
const CODE_PAGES: [(u16, &[&str]); 5] = [
    (852, &["bs", "cs", "hr", "hu", "pl", "ro", "sk", "sl", "sq"]),
    (775, &["et", "lt", "lv"]),
    (737, &["el"]),
    (857, &["tr"]),
    (866, &["be", "bg", "mk", "ru", "uk"]),
];

#[derive(Debug, Clone, Copy)]
pub(crate) struct CodePage(u16);

impl CodePage {
    /// The code page of the first language in `Accept-Language` other than English.
    pub(crate) fn of_languages(header: &str) -> Self {
        let mut languages = header.split(',').filter_map(|tag| tag.trim().split(['-', ';']).next());
        let language = languages.find(|language| *language != "en").unwrap_or_default();
        let found = CODE_PAGES.iter().find(|(_, languages)| languages.contains(&language));
        Self(found.map_or(WESTERN_EUROPE, |(number, _)| *number))
    }

    /// Only a name that is not UTF-8 depends on the code page.
    pub(super) fn decode(self, name: &[u8]) -> String {
        if let Ok(text) = str::from_utf8(name) {
            return text.nfc().collect();
        }
        let table = DECODING_TABLE_CP_MAP.get(&self.0);
        table.map(|table| table.decode_string_lossy(name)).unwrap_or_default()
    }

    pub(super) fn warning(self, name: &str) -> String {
        format!(
            "the zip file does not state the encoding of its names; they are read in code page {}, \
             as in `{name}`. If that is wrong, choose the folder instead of the zip file",
            self.0
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_composed_and_follow_the_language_of_the_browser() {
        let cases: [(&str, &[u8], &str); 4] = [
            ("", "Gro\u{308}ße".as_bytes(), "Größe"),
            ("da,en;q=0.8", b"s\x9b \xc6", "sø ã"),
            ("en-US,pl;q=0.8", b"\x9d\xa2d\xab", "Łódź"),
            ("el-GR", b"\x98", "α"),
        ];
        for (languages, name, expected) in cases {
            assert_eq!(CodePage::of_languages(languages).decode(name), expected);
        }
    }
}
