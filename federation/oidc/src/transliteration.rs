//! Spells a person's name in ASCII. The tables change between releases, so the leader does this
//! before a sign-in enters the log.

const COMBINING_DIAERESIS: char = '\u{308}';

/// The name in lower-case ASCII. Umlauts are spelled as in passports: `Müller` becomes `mueller`.
#[must_use]
pub fn ascii_name(name: &str) -> String {
    let mut spelled = String::new();
    for letter in name.to_lowercase().chars() {
        match letter {
            'ä' => spelled.push_str("ae"),
            'ö' | 'ø' => spelled.push_str("oe"),
            'ü' => spelled.push_str("ue"),
            COMBINING_DIAERESIS if spelled.ends_with(['a', 'o', 'u']) => spelled.push('e'),
            _ => spelled.push(letter),
        }
    }
    deunicode::deunicode_with_tofu(&spelled, "-").trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_several_scripts_stay_readable() {
        for (name, expected) in [
            ("Müller", "mueller"),
            ("mo\u{308}ller", "moeller"),
            ("Özgür.Çelik", "oezguer.celik"),
            ("Groß@uni.example", "gross@uni.example"),
            ("Nguyễn", "nguyen"),
            ("Иван", "ivan"),
            ("李明", "li ming"),
        ] {
            assert_eq!(ascii_name(name), expected);
        }
    }
}
