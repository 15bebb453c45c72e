//! Lists of hosts as Slurm's commands read and print them: one text, with commas.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::expand_entry;

/// Expands a list such as `login,gpu[01-03,7]`.
///
/// # Errors
/// A message for the user.
pub fn expand_hosts(list: &str) -> Result<Vec<String>, String> {
    let mut hosts = Vec::new();
    for entry in entries(list) {
        expand_entry("", entry, &mut hosts)
            .ok_or_else(|| format!("`{entry}` is not a valid list of hosts"))?;
    }
    if hosts.is_empty() { Err("the list of hosts is empty".into()) } else { Ok(hosts) }
}

/// Splits a list at the commas and spaces outside brackets.
pub fn entries(list: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    let entries = list.split(move |c: char| {
        depth += i32::from(c == '[') - i32::from(c == ']');
        depth == 0 && (c == ',' || c.is_whitespace())
    });
    entries.filter(|entry| !entry.is_empty())
}

/// Folds adjacent names that differ only in their final number. The order stays.
#[must_use]
pub fn fold_hosts(hosts: &[String]) -> String {
    let hosts: Vec<NumberedHost> = hosts.iter().map(|host| NumberedHost::of(host)).collect();
    let groups = hosts.chunk_by(|a, b| a.prefix == b.prefix && a.number.and(b.number).is_some());
    groups.map(fold_group).collect::<Vec<_>>().join(",")
}

/// A host name that sorts `n9` before `n10`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct NumberedHost<'a> {
    prefix: &'a str,
    number: Option<u32>,
    digits: &'a str,
}

impl<'a> NumberedHost<'a> {
    #[must_use]
    pub fn of(host: &'a str) -> Self {
        let prefix = host.trim_end_matches(|c: char| c.is_ascii_digit());
        let digits = &host[prefix.len()..];
        Self { prefix, number: digits.parse().ok(), digits }
    }

    fn precedes(&self, next: &Self) -> bool {
        let width = self.digits.len();
        self.number.is_some_and(|it| format!("{:0width$}", u64::from(it) + 1) == next.digits)
    }
}

fn fold_group(group: &[NumberedHost]) -> String {
    let NumberedHost { prefix, digits, .. } = group[0];
    if group.len() == 1 {
        return format!("{prefix}{digits}");
    }
    let ranges = group.chunk_by(NumberedHost::precedes).map(|run| match run {
        [first, .., last] => format!("{}-{}", first.digits, last.digits),
        _ => run[0].digits.to_owned(),
    });
    format!("{prefix}[{}]", ranges.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folding_reverses_expansion() {
        for list in ["n[1-3],a,n[09-10,5]", "a,a", "n[9-10,011]", "n1,m2", "10.0.0.[1-2]"] {
            assert_eq!(fold_hosts(&expand_hosts(list).unwrap()), list);
        }
    }

    #[test]
    fn lists_are_expanded_in_order() {
        let hosts = expand_hosts("login,gpu[09-10,3].lab,10.0.[1-2].7").unwrap();
        assert_eq!(hosts, ["login", "gpu09.lab", "gpu10.lab", "gpu3.lab", "10.0.1.7", "10.0.2.7"]);
        let deep = format!("n{}", "[1]".repeat(30_000));
        let wide = format!("n[{}1]", "0".repeat(70_000));
        for list in ["", "n[1", "n[2-1]", "n[a]", "n[0-99999999]", "n[[1-2]]", &deep, &wide] {
            assert!(expand_hosts(list).is_err(), "{list}");
        }
    }
}
