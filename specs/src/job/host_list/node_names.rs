//! Names of many nodes, written as one: `dgx[0001-1250]`, `hall2-*`, `gpu[1-4,7]-[01-16]`.
//!
//! `*` stands for any letters, digits, `-` and `.`, or none; a bracket for one of its numbers. As in
//! Slurm's host lists, numbers that are written with leading zeros have them in each name.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::NumberRange;
use crate::id::NAME_LEN_MAX;

/// Longest pattern, in bytes.
pub const PATTERN_LEN_MAX: usize = 127;

/// Why a text is no pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid node name or pattern: {why}")]
pub struct PatternError {
    text: String,
    why: &'static str,
}

/// A pattern that names of nodes match, or do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeNames {
    text: String,
    pieces: Vec<Piece>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    Any,
    Numbers(Vec<NumberRange>),
}

impl NodeNames {
    /// The number of matching names; none if it is unbounded.
    #[must_use]
    pub fn count(&self) -> Option<u32> {
        self.pieces.iter().try_fold(1_u32, |product, piece| match piece {
            Piece::Text(_) => Some(product),
            Piece::Any => None,
            Piece::Numbers(all) => {
                let sum = all.iter().fold(0_u32, |sum, it| sum.saturating_add(it.count()));
                Some(product.saturating_mul(sum))
            }
        })
    }

    /// All matching names; none if there are more than `max`.
    #[must_use]
    pub fn expand(&self, max: u32) -> Option<Vec<String>> {
        self.count().filter(|count| *count <= max)?;
        let mut names = alloc::vec![String::new()];
        for piece in &self.pieces {
            let endings: Vec<String> = match piece {
                Piece::Text(text) => alloc::vec![text.clone()],
                Piece::Any => return None,
                Piece::Numbers(all) => all.iter().flat_map(|numbers| numbers.texts()).collect(),
            };
            let mut longer = Vec::new();
            for name in &names {
                longer.extend(endings.iter().map(|ending| alloc::format!("{name}{ending}")));
            }
            names = longer;
        }
        Some(names)
    }

    /// True if the name matches. The cost is at most the product of both lengths.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if name.len() > NAME_LEN_MAX {
            return false;
        }
        // The offsets in the name at which the preceding pieces can end.
        let mut reached = alloc::vec![false; name.len() + 1];
        reached[0] = true;
        for piece in &self.pieces {
            let mut next = alloc::vec![false; name.len() + 1];
            for from in (0..=name.len()).filter(|from| reached[*from]) {
                let Some(rest) = name.get(from..) else { continue };
                match piece {
                    Piece::Text(text) if rest.starts_with(text) => next[from + text.len()] = true,
                    Piece::Text(_) => {}
                    Piece::Any => next[from..].fill(true),
                    Piece::Numbers(all) => {
                        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
                        for to in 1..=digits {
                            next[from + to] |= all.iter().any(|numbers| numbers.has(&rest[..to]));
                        }
                    }
                }
            }
            reached = next;
        }
        reached[name.len()]
    }
}

impl FromStr for NodeNames {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        match Self::parse_pieces(text) {
            Ok(pieces) => Ok(Self { text: text.to_string(), pieces }),
            Err(why) => Err(PatternError { text: text.chars().take(80).collect(), why }),
        }
    }
}

impl NodeNames {
    fn parse_pieces(text: &str) -> Result<Vec<Piece>, &'static str> {
        if text.is_empty() || text.len() > PATTERN_LEN_MAX {
            return Err("it must have 1 to 127 characters");
        }
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            rest = match first {
                '*' => {
                    pieces.push(Piece::Any);
                    &rest[1..]
                }
                '[' => {
                    let inner = rest[1..].split_once(']');
                    let (inner, after) = inner.ok_or("a bracket is not closed")?;
                    let numbers: Result<_, &'static str> =
                        inner.split(',').map(NumberRange::parse_strictly).collect();
                    pieces.push(Piece::Numbers(numbers?));
                    after
                }
                _ => {
                    let end = rest.find(|c| !is_name_char(c)).unwrap_or(rest.len());
                    if end == 0 {
                        return Err(
                            "names consist of lower-case letters, digits, '-' and '.'; '*' \
                             matches any of them, and [1-16] a range of numbers",
                        );
                    }
                    pieces.push(Piece::Text(rest[..end].to_string()));
                    &rest[end..]
                }
            };
        }
        Ok(pieces)
    }
}

impl fmt::Display for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> NodeNames {
        text.parse().unwrap()
    }

    #[test]
    fn bounded_pattern_expands_to_its_names() {
        let expanded = names("g[9-10]-[01,3]").expand(4).unwrap();
        assert_eq!(expanded, ["g9-01", "g9-3", "g10-01", "g10-3"]);
        assert_eq!(names("g[1-5]").expand(4), None);
        assert_eq!(names("g*").expand(4), None);
    }

    #[test]
    fn pattern_matches_exactly_its_names() {
        for (pattern, yes, no) in [
            ("n1", &["n1"][..], &["n", "n11", "an1"][..]),
            (
                "dgx[0001-1250]",
                &["dgx0001", "dgx1250"],
                &["dgx1", "dgx0000", "dgx1251", "dgx00001"],
            ),
            ("n[9-11]", &["n9", "n10", "n11"], &["n8", "n09", "n12", "n"]),
            ("n[08-11]", &["n08", "n11"], &["n8", "n12", "n011"]),
            ("r[1-4,7]-[01-16]", &["r7-16", "r1-01"], &["r5-01", "r7-17", "r7-1"]),
            ("hall2-*", &["hall2-", "hall2-a.b-9"], &["hall2", "hall3-a"]),
            ("*-gpu*", &["a-gpu", "b-gpu-gpu1"], &["gpu1"]),
            ("[1-2][1-2]", &["11", "22"], &["1", "13", "111"]),
            ("n[0-5]5", &["n05", "n55"], &["n5", "n65"]),
        ] {
            let names = names(pattern);
            assert!(yes.iter().all(|name| names.matches(name)), "{pattern}: {yes:?}");
            assert!(!no.iter().any(|name| names.matches(name)), "{pattern}: {no:?}");
        }
    }

    #[test]
    fn only_bounded_patterns_have_a_count() {
        assert_eq!(names("n1").count(), Some(1));
        assert_eq!(names("r[1-4,7]-[01-16]").count(), Some(80));
        assert_eq!(names("dgx*").count(), None);
        assert_eq!(names("[0-4294967295][1-9]").count(), Some(u32::MAX));
    }

    #[test]
    fn invalid_pattern_is_refused_with_the_reason() {
        for (text, why) in [
            ("", "1 to 127"),
            ("n[1-4", "not closed"),
            ("n[]", "hold numbers"),
            ("n[a-b]", "hold numbers"),
            ("n[+1-4]", "hold numbers"),
            ("n[4-1]", "smaller"),
            ("n[01-128]", "same number of digits"),
            ("DGX*", "lower-case letters"),
            ("n1 n2", "lower-case letters"),
            ("nö", "lower-case letters"),
        ] {
            let error = text.parse::<NodeNames>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn a_pattern_with_many_stars_is_matched_at_once() {
        let stars = names(&"*a".repeat(60));
        assert!(stars.matches(&"a".repeat(NAME_LEN_MAX)));
        assert!(!stars.matches(&"b".repeat(NAME_LEN_MAX)));
    }
}
