//! `scontrol show hostnames` inside a batch script.

use std::ffi::OsString;
use std::io::{self, Write};

use specs::job::NODES_MAX;

const USAGE: &str =
    "only `scontrol show hostnames [LIST]` is supported here; see `federation job --help`";

/// Prints the names of a host list, by default of the job's, one on each line.
///
/// # Errors
/// A message for the user.
pub(super) fn run(arguments: impl Iterator<Item = OsString>) -> Result<u8, String> {
    let words: Vec<String> = arguments.map(|it| it.to_string_lossy().into_owned()).collect();
    let words: Vec<&str> = words.iter().flat_map(|word| word.splitn(2, '=')).collect();
    let list = match words.as_slice() {
        ["show", "hostname" | "hostnames"] => {
            std::env::var("SLURM_JOB_NODELIST").unwrap_or_default()
        }
        ["show", "hostname" | "hostnames", list] => (*list).to_owned(),
        _ => return Err(USAGE.into()),
    };
    let lines: String = expand_hosts(&list)?.iter().map(|host| format!("{host}\n")).collect();
    match io::stdout().write_all(lines.as_bytes()) {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.to_string()),
        Ok(()) | Err(_) => Ok(0),
    }
}

/// Expands a list such as `login,gpu[01-03,7]`.
pub(crate) fn expand_hosts(list: &str) -> Result<Vec<String>, String> {
    let mut depth = 0;
    let entries = list.split(|c: char| {
        depth += i32::from(c == '[') - i32::from(c == ']');
        depth == 0 && (c == ',' || c.is_whitespace())
    });
    let mut hosts = Vec::new();
    for entry in entries.filter(|entry| !entry.is_empty()) {
        expand("", entry, &mut hosts)
            .ok_or_else(|| format!("`{entry}` is not a valid list of hosts"))?;
    }
    if hosts.is_empty() { Err("the list of hosts is empty".into()) } else { Ok(hosts) }
}

/// None if the entry is malformed, or names more hosts than a job can have.
fn expand(prefix: &str, entry: &str, hosts: &mut Vec<String>) -> Option<()> {
    let Some((before, rest)) = entry.split_once('[') else {
        hosts.push(format!("{prefix}{entry}"));
        return (hosts.len() <= NODES_MAX as usize).then_some(());
    };
    let (ranges, after) = rest.split_once(']')?;
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let digits = first.len();
        let first: u32 = first.parse().ok()?;
        for number in first..=last.parse().ok().filter(|last| *last >= first)? {
            expand(&format!("{prefix}{before}{number:0digits$}"), after, hosts)?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_expanded_in_order() {
        let hosts = expand_hosts("login,gpu[09-10,3].lab,10.0.[1-2].7").unwrap();
        assert_eq!(hosts, ["login", "gpu09.lab", "gpu10.lab", "gpu3.lab", "10.0.1.7", "10.0.2.7"]);
        for list in ["", "n[1", "n[2-1]", "n[a]", "n[0-99999999]"] {
            assert!(expand_hosts(list).is_err(), "{list}");
        }
    }
}
