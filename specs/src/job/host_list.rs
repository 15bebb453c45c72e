//! Addresses of a gang's nodes, in the order of their ranks, with runs of numbered names written as one:
//! `dgx[0001-1250]`, `10.0.3.[17-32]`. A launch carries the list to every node of the gang, so that the length of the list
//! counts once for each node.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::job::NODES_MAX;

/// An address with the number that may differ from that of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NumberedName<'a> {
    before: &'a str,
    number: u32,
    /// How many digits the number has.
    digits: usize,
    after: &'a str,
}

impl<'a> NumberedName<'a> {
    /// Splits an address at its last number before the first dot, or at the last number of an IP address.
    fn parse(address: &'a str) -> Option<Self> {
        let is_ip = address.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let label = if is_ip { address.len() } else { address.find('.').unwrap_or(address.len()) };
        let end = address.get(..label)?.rfind(|c: char| c.is_ascii_digit())? + 1;
        let before = address.get(..end)?.trim_end_matches(|c: char| c.is_ascii_digit());
        let number = address.get(before.len()..end)?;
        Some(Self {
            before,
            number: number.parse().ok()?,
            digits: number.len(),
            after: address.get(end..)?,
        })
    }

    fn is_followed_by(&self, next: &Self) -> bool {
        self.before == next.before
            && self.after == next.after
            && self.number.checked_add(1) == Some(next.number)
            && self.digits == next.digits
    }
}

/// Writes runs of numbered names as one.
#[must_use]
pub fn fold<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut folded = Vec::new();
    let mut run: Option<Run<'a>> = None;
    for address in addresses {
        let name = NumberedName::parse(address);
        if let (Some(run), Some(name)) = (&mut run, name)
            && run.last.is_followed_by(&name)
        {
            run.last = name;
            continue;
        }
        folded.extend(run.take().map(Run::into_text));
        match name {
            Some(name) => run = Some(Run { first: name, last: name }),
            None => folded.push(address.to_string()),
        }
    }
    folded.extend(run.map(Run::into_text));
    folded
}

struct Run<'a> {
    first: NumberedName<'a>,
    last: NumberedName<'a>,
}

impl Run<'_> {
    fn into_text(self) -> String {
        let NumberedName { before, number, digits, after } = self.first;
        if number == self.last.number {
            return format!("{before}{number:0digits$}{after}");
        }
        let last = self.last.number;
        format!("{before}[{number:0digits$}-{last:0digits$}]{after}")
    }
}

/// The addresses of a folded list. At most [`NODES_MAX`] of them.
#[must_use]
pub fn expand(folded: &[String]) -> Vec<String> {
    let most = usize::try_from(NODES_MAX).unwrap_or(usize::MAX);
    let mut addresses = Vec::new();
    for text in folded {
        match parse_range(text) {
            Some(range) => {
                let Range { before, first, last, digits, after } = range;
                let names =
                    (first..=last).map(|number| format!("{before}{number:0digits$}{after}"));
                addresses.extend(names.take(most - addresses.len()));
            }
            None => addresses.push(text.clone()),
        }
        if addresses.len() >= most {
            break;
        }
    }
    addresses
}

struct Range<'a> {
    before: &'a str,
    first: u32,
    last: u32,
    digits: usize,
    after: &'a str,
}

/// None for a text without a range, such as an IPv6 address in brackets.
fn parse_range(text: &str) -> Option<Range<'_>> {
    let (before, rest) = text.split_once('[')?;
    let (range, after) = rest.split_once(']')?;
    let (first, last) = range.split_once('-')?;
    Some(Range {
        before,
        first: first.parse().ok()?,
        last: last.parse().ok()?,
        digits: first.len(),
        after,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folded(text: &str) -> Vec<String> {
        let addresses: Vec<&str> = text.split(' ').collect();
        let folded = fold(addresses.iter().copied());
        assert_eq!(expand(&folded), addresses, "{folded:?}");
        folded
    }

    #[test]
    fn runs_of_numbered_names_fold_into_ranges() {
        assert_eq!(folded("dgx08 dgx09 dgx10"), ["dgx[08-10]"]);
        assert_eq!(folded("n1.a.de n2.a.de n4.a.de"), ["n[1-2].a.de", "n4.a.de"]);
        assert_eq!(folded("10.0.3.17 10.0.3.18 10.0.4.1"), ["10.0.3.[17-18]", "10.0.4.1"]);
        assert_eq!(folded("r1-n1 r1-n2 r2-n1"), ["r1-n[1-2]", "r2-n1"]);
    }

    #[test]
    fn names_that_do_not_follow_each_other_stay_as_they_are() {
        assert_eq!(folded("n9 n10"), ["n9", "n10"]);
        assert_eq!(folded("n2 n1 n1"), ["n2", "n1", "n1"]);
        assert_eq!(folded("anna bert"), ["anna", "bert"]);
        assert_eq!(folded("fe80::1 fe80::2 [fe80::3]"), ["fe80::[1-2]", "[fe80::3]"]);
        assert_eq!(folded("n99999999999 n99999999999"), ["n99999999999", "n99999999999"]);
        assert_eq!(folded("007 008"), ["[007-008]"]);
    }

    #[test]
    fn a_range_expands_to_no_more_names_than_a_gang_has_nodes() {
        let all = expand(&["n[0-4294967295]".into(), "m".into()]);
        assert_eq!(all.len() as u64, u64::from(NODES_MAX));
    }
}
