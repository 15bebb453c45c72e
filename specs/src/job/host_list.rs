//! Addresses of a gang's nodes, in the order of their ranks, with runs of numbered names written as one:
//! `dgx[0001-1250]`, `10.0.3.[17-32]`. A launch carries the list to every node of the gang, so that the length of the list
//! counts once for each node.
//!
//! The patterns of [`node_names`] and the lists of [`slurm`] have the same ranges.

pub mod node_names;
pub mod slurm;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::id::NAME_LEN_MAX;
use crate::job::NODES_MAX;

/// Most pairs of brackets in one entry. Each costs a step for every name.
const BRACKETS_MAX: usize = 8;

/// An inclusive range of numbers between the brackets of a list, such as `01-16` or `7`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NumberRange {
    first: u32,
    last: u32,
    /// Shorter numbers are filled with leading zeros.
    digits: usize,
}

impl NumberRange {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (low, high) = text.split_once('-').unwrap_or((text, text));
        let is_plain = !text.contains('+') && low.len() <= NAME_LEN_MAX;
        let (Ok(first), Ok(last), true) = (low.parse(), high.parse(), is_plain) else {
            return Err("brackets hold numbers, as in [1-16] or [001-128,200]");
        };
        if first > last {
            return Err("the first number of a range is the smaller one");
        }
        Ok(Self { first, last, digits: low.len() })
    }

    /// Also refuses `01-128`, which Slurm accepts.
    fn parse_strictly(text: &str) -> Result<Self, &'static str> {
        let range = Self::parse(text)?;
        let is_padded = range.digits > 1 && text.starts_with('0');
        if is_padded && text.rsplit('-').next().is_some_and(|last| last.len() != range.digits) {
            return Err(
                "with leading zeros, both ends of a range need the same number of digits, as in \
                 [001-128]",
            );
        }
        Ok(range)
    }

    fn count(self) -> u32 {
        (self.last - self.first).saturating_add(1)
    }

    fn texts(self) -> impl Iterator<Item = String> {
        (self.first..=self.last).map(move |number| self.text(number))
    }

    fn has(self, digits: &str) -> bool {
        digits
            .parse()
            .is_ok_and(|it| (self.first..=self.last).contains(&it) && self.text(it) == digits)
    }

    fn text(self, number: u32) -> String {
        format!("{number:0digits$}", digits = self.digits)
    }
}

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
    let mut addresses = Vec::new();
    for text in folded {
        let before = addresses.len();
        // An IPv6 address in brackets has no range.
        if expand_entry("", text, &mut addresses).is_none() && addresses.len() == before {
            addresses.push(text.clone());
        }
        if addresses.len() >= NODES_MAX as usize {
            addresses.truncate(NODES_MAX as usize);
            break;
        }
    }
    addresses
}

/// None if the entry is malformed, or names more hosts than a job can have.
fn expand_entry(prefix: &str, entry: &str, hosts: &mut Vec<String>) -> Option<()> {
    if !entry.contains('[') {
        hosts.push(format!("{prefix}{entry}"));
        return (hosts.len() <= NODES_MAX as usize).then_some(());
    }
    let (head, after) = entry.split_once(']')?;
    let (before, ranges) = head.rsplit_once('[')?;
    // Only the brackets of an IPv6 address may surround a range.
    let is_nested = before.contains('[') && !(before.starts_with('[') && before.contains(':'));
    if is_nested || entry.matches('[').count() > BRACKETS_MAX {
        return None;
    }
    for range in ranges.split(',') {
        for number in NumberRange::parse(range).ok()?.texts() {
            expand_entry(&format!("{prefix}{before}{number}"), after, hosts)?;
        }
    }
    Some(())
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
    fn consecutive_ipv6_addresses_in_brackets_survive_folding() {
        assert_eq!(folded("[fd00::1] [fd00::2]"), ["[fd00::[1-2]]"]);
    }

    #[test]
    fn a_range_expands_to_no_more_names_than_a_gang_has_nodes() {
        let all = expand(&["n[0-4294967295]".into(), "m".into()]);
        assert_eq!(all.len() as u64, u64::from(NODES_MAX));
    }
}
