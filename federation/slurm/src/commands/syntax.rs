//! The options of a command, and the steps that all commands but `sbatch` share.

use super::columns::{Field, Separation, Table};
use super::console::{self, CommandError, CommandResult};
use super::invocation::Invocation;
use super::site::Site;
use crate::getopt::{self, Flag, Given, Order, Parsed};

const COMMON_SWITCHES: [&str; 3] = ["help usage", "verbose v", "version V"];
/// The context selects the site, so `sbatch` ignores this option. The listings must find its jobs.
const CLUSTERS: &str = "clusters cluster M";

pub(super) struct SlurmCommand {
    pub name: &'static str,
    /// What follows the options in the help. A command with an empty text takes no operands.
    pub operands: &'static str,
    /// The names of each option, as [`Flag`] takes them.
    pub switches: &'static [&'static str],
    pub valued: &'static [&'static str],
    /// The options whose default is in a variable, such as `format` in `SQUEUE_FORMAT`.
    pub variables: &'static [&'static str],
    /// Checks what does not depend on the site or the process.
    pub check: fn(&Parsed) -> Result<(), String>,
    pub run: fn(&Parsed, &Invocation, &mut dyn Site) -> CommandResult<()>,
}

impl SlurmCommand {
    pub(super) fn start(&self, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
        let mut parsed = self.parse(&invocation.words()?);
        if !parsed.errors.is_empty() {
            return Err(usage_error(self.name, &parsed.errors));
        }
        if parsed.has("help") {
            return console::print(&self.help());
        }
        if parsed.has("version") {
            return console::print_version();
        }
        self.add_variables(&mut parsed, invocation);
        (self.run)(&parsed, invocation, site)
    }

    pub(super) fn check_call(&self, words: &[String]) -> Result<(), String> {
        let mut parsed = self.parse(words);
        if let Some(error) = parsed.errors.iter().find(|error| !error.contains('$')) {
            return Err(error.clone());
        }
        if parsed.has("help") || parsed.has("version") {
            return Ok(());
        }
        parsed.options.retain(|option| !is_expanded(option.text()));
        (self.check)(&parsed)
    }

    fn parse(&self, words: &[String]) -> Parsed {
        let switches = self.switches.iter().copied().chain(COMMON_SWITCHES).map(Flag::switch);
        let valued = self.valued.iter().copied().chain([CLUSTERS]).map(Flag::valued);
        let flags: Vec<Flag> = switches.chain(valued).collect();
        let mut parsed = getopt::parse(&flags, words, Order::Mixed);
        if let Some(word) = parsed.operands.first().filter(|_| self.operands.is_empty()) {
            parsed.errors.push(format!("unexpected argument `{word}`"));
        }
        parsed
    }

    fn add_variables(&self, parsed: &mut Parsed, invocation: &Invocation) {
        let has_format = ["format", "Format", "long", "brief"].iter().any(|it| parsed.has(it));
        for &name in self.variables {
            if parsed.has(name) || (has_format && name.eq_ignore_ascii_case("format")) {
                continue;
            }
            let ending = if name == "Format" { "format2" } else { name };
            let variable = format!("{}_{ending}", self.name).to_uppercase();
            if let Some(value) = invocation.variable(&variable) {
                parsed.options.push(Given { name, value: Some(value.into()) });
            }
        }
    }

    fn help(&self) -> String {
        let switches = self.switches.iter().chain(&COMMON_SWITCHES).map(|it| help_line(it, ""));
        let valued = self.valued.iter().chain(&[CLUSTERS]).map(|it| help_line(it, " VALUE"));
        let mut lines: Vec<String> = switches.chain(valued).collect();
        lines.sort_by_key(|line| line.to_lowercase());
        let Self { name, operands, .. } = self;
        format!(
            "Usage: {name} [OPTIONS] {operands}\n\n\
             This is Spillway's {name}. It accepts these options of Slurm's command:\n{}",
            lines.concat()
        )
    }
}

pub(super) fn usage_error(name: &str, errors: &[String]) -> CommandError {
    let lines: String = errors.iter().map(|error| format!("{name}: {error}\n")).collect();
    CommandError::Verbatim(format!("{lines}Try \"{name} --help\" for more information"))
}

pub(super) fn is_expanded(word: &str) -> bool {
    word.contains(['$', '`'])
}

/// The values of all uses of an option.
pub(super) fn values<'a>(parsed: &'a Parsed, name: &str) -> Vec<&'a str> {
    parsed.options.iter().filter(|option| option.name == name).map(Given::text).collect()
}

/// The comma-separated items of all uses of an option. The list is empty only without the option.
pub(super) fn list(parsed: &Parsed, name: &str) -> Result<Vec<String>, String> {
    let items = values(parsed, name)
        .into_iter()
        .flat_map(|value| value.split(','))
        .filter(|item| !item.is_empty());
    let items: Vec<String> = items.map(String::from).collect();
    if items.is_empty() && parsed.has(name) {
        return Err(format!("the value of --{name} is empty"));
    }
    Ok(items)
}

/// The table that `--format` or `--Format` selects.
pub(super) fn table<T>(
    parsed: &Parsed,
    default: &str,
    fields: &[Field<T>],
) -> Result<Table<T>, String> {
    match (parsed.value("format"), parsed.value("Format")) {
        (None, Some(names)) => Table::of_names(names, fields),
        (letters, _) => Table::of_letters(letters.unwrap_or(default), fields),
    }
}

pub(super) fn separation(parsed: &Parsed) -> Separation {
    let delimiter = parsed.value("delimiter").unwrap_or("|").into();
    if parsed.has("parsable2") {
        return Separation::Between(delimiter);
    }
    if parsed.has("parsable") { Separation::After(delimiter) } else { Separation::Aligned }
}

fn help_line(names: &'static str, value: &str) -> String {
    let spellings: Vec<String> = Flag::switch(names).spellings().collect();
    format!("  {}{value}\n", spellings.join(", "))
}
