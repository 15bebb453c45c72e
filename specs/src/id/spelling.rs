//! Finds a valid spelling for a name that was refused.

use alloc::string::String;

use super::ACCOUNT_LEN_MAX;

/// Letters of European names, and their spelling in ASCII.
const TRANSLITERATIONS: [[&str; 2]; 16] = [
    ["äæ", "ae"],
    ["öøœ", "oe"],
    ["ü", "ue"],
    ["ß", "ss"],
    ["àáâãåą", "a"],
    ["çćč", "c"],
    ["èéêëęě", "e"],
    ["ìíîïı", "i"],
    ["ł", "l"],
    ["ñńň", "n"],
    ["òóôõő", "o"],
    ["ř", "r"],
    ["śšş", "s"],
    ["ùúûůű", "u"],
    ["ý", "y"],
    ["źżž", "z"],
];

/// Keeps the characters that `is_valid` allows, and replaces each run of others with a hyphen.
pub(super) fn valid(text: &str, is_valid: fn(&str) -> bool) -> Option<String> {
    let allows_capitals = is_valid("A");
    let mut name = String::new();
    let mut separator = None;
    for letter in text.chars().take(ACCOUNT_LEN_MAX) {
        let Some(ascii) = in_ascii(letter, allows_capitals) else {
            separator = separator.filter(|_| letter != '/').or(Some(letter));
            continue;
        };
        if let Some(separator) = separator.take().filter(|_| !name.is_empty()) {
            let is_allowed = is_valid(&alloc::format!("{name}{separator}a"));
            name.push(if is_allowed { separator } else { '-' });
        }
        name.push_str(&ascii);
    }
    while !is_valid(&name) {
        name.pop()?;
    }
    Some(name)
}

/// None for a character that is neither a Latin letter nor a digit.
fn in_ascii(letter: char, allows_capitals: bool) -> Option<String> {
    let small = letter.to_lowercase().next()?;
    if letter.is_ascii_alphanumeric() {
        return Some(if allows_capitals { letter } else { small }.into());
    }
    let [_, ascii] = TRANSLITERATIONS.iter().find(|[letters, _]| letters.contains(small))?;
    Some((*ascii).into())
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use crate::id::{AccountId, DataName, JobName, NodeId, SiteId, UnixName, UserId};

    #[test]
    fn an_error_lists_the_characters_and_a_valid_spelling() {
        let long = "n".repeat(63);
        for (error, valid) in [
            (UserId::new("Jürgen Groß").unwrap_err(), "juergen-gross"),
            (UserId::new("jdoe@corp.example").unwrap_err(), "jdoe-corp.example"),
            (UnixName::new("John Doe_2").unwrap_err(), "John-Doe_2"),
            (AccountId::new("/Acme GmbH / R&D/").unwrap_err(), "acme-gmbh/r-d"),
            (DataName::new("a/b/c/d/e").unwrap_err(), "a/b/c/d-e"),
            (JobName::new("Train (v2)").unwrap_err(), "Train-v2"),
            (NodeId::new("-DGX_01..lan.").unwrap_err(), "dgx-01.lan"),
            (NodeId::new(&long.repeat(3)).unwrap_err(), &long),
            (SiteId::new("東京").unwrap_err(), "name-1"),
        ] {
            let message = error.to_string();
            assert!(message.contains("a-z, 0-9"), "{message}");
            assert!(message.ends_with(&alloc::format!("; try `{valid}`")), "{message}");
        }
    }
}
