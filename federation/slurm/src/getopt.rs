//! Reads a command line by the rules of `getopt_long`, as Slurm's programs do.

use std::slice::Iter;

/// The syntax of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flag {
    /// Spaces separate the names. The first is canonical, and a single letter is a short option.
    names: &'static str,
    takes: Takes,
    is_preferred: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Takes {
    Nothing,
    Value,
    AttachedValue,
}

/// Where options may stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The first operand ends the options.
    OptionsFirst,
    Mixed,
}

/// An option as it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Given {
    /// The canonical name, without dashes.
    pub name: &'static str,
    pub value: Option<String>,
}

/// A command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parsed {
    pub options: Vec<Given>,
    pub operands: Vec<String>,
    /// One message for each word that is not valid.
    pub errors: Vec<String>,
}

impl Flag {
    #[must_use]
    pub const fn switch(names: &'static str) -> Self {
        Self { names, takes: Takes::Nothing, is_preferred: false }
    }

    #[must_use]
    pub const fn valued(names: &'static str) -> Self {
        Self { takes: Takes::Value, ..Self::switch(names) }
    }

    /// An option that has a value only in its own word: `--nice=5`, `-K1`.
    #[must_use]
    pub const fn optional(names: &'static str) -> Self {
        Self { takes: Takes::AttachedValue, ..Self::switch(names) }
    }

    /// An abbreviation that fits several options means the only preferred one among them.
    #[must_use]
    pub(crate) const fn preferred(self) -> Self {
        Self { is_preferred: true, ..self }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        self.names.split(' ').next().unwrap_or_default()
    }

    /// All names, with their dashes.
    pub fn spellings(self) -> impl Iterator<Item = String> {
        self.names.split(' ').map(with_dashes)
    }

    /// The option that an input variable with this value stands for.
    pub(crate) fn of_variable(self, text: &str) -> Option<Given> {
        let value = (!text.is_empty()).then(|| text.to_owned());
        let is_on = text.is_empty()
            || text.eq_ignore_ascii_case("yes")
            || text.parse::<i64>().is_ok_and(|number| number != 0);
        match self.takes {
            Takes::Nothing => is_on.then(|| self.given(None)),
            Takes::Value => value.is_some().then(|| self.given(value)),
            Takes::AttachedValue => Some(self.given(value)),
        }
    }

    fn given(self, value: Option<String>) -> Given {
        Given { name: self.name(), value }
    }

    fn long_names(self) -> impl Iterator<Item = &'static str> {
        self.names.split(' ').filter(|name| name.len() > 1)
    }

    fn has_letter(self, letter: char) -> bool {
        self.names.split(' ').any(|name| name.chars().eq([letter]))
    }

    fn read(self, attached: Option<&str>, rest: &mut Iter<'_, String>) -> Result<Given, String> {
        let name = with_dashes(self.name());
        let value = match (self.takes, attached) {
            (Takes::Nothing, Some(_)) => return Err(format!("{name} takes no value")),
            (Takes::Value, None) => {
                Some(rest.next().ok_or(format!("{name} needs a value"))?.as_str())
            }
            (Takes::Nothing | Takes::Value | Takes::AttachedValue, _) => attached,
        };
        Ok(self.given(value.map(str::to_owned)))
    }
}

impl Given {
    /// The value; empty if there is none.
    #[must_use]
    pub fn text(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }
}

impl Parsed {
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|given| given.name == name)
    }

    /// The value of the option's last occurrence.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.options.iter().rfind(|given| given.name == name)?.value.as_deref()
    }
}

/// Reads all words, also those after an error.
#[must_use]
pub fn parse(flags: &[Flag], words: &[String], order: Order) -> Parsed {
    let mut parsed = Parsed::default();
    let mut rest = words.iter();
    while let Some(word) = rest.next().filter(|word| *word != "--") {
        let Some(option) = word.strip_prefix('-').filter(|it| !it.is_empty()) else {
            parsed.operands.push(word.clone());
            if order == Order::OptionsFirst {
                break;
            }
            continue;
        };
        let read = match option.strip_prefix('-') {
            Some(long) => read_long(flags, long, &mut rest).map(|given| vec![given]),
            None => read_letters(flags, option, &mut rest),
        };
        match read {
            Ok(options) => parsed.options.extend(options),
            Err(error) => parsed.errors.push(error),
        }
    }
    parsed.operands.extend(rest.cloned());
    parsed
}

fn read_long(flags: &[Flag], word: &str, rest: &mut Iter<'_, String>) -> Result<Given, String> {
    match word.split_once('=') {
        Some((name, value)) => find_long(flags, name)?.read(Some(value), rest),
        None => find_long(flags, word)?.read(None, rest),
    }
}

fn read_letters(
    flags: &[Flag],
    letters: &str,
    rest: &mut Iter<'_, String>,
) -> Result<Vec<Given>, String> {
    let mut options = Vec::new();
    let mut letters = letters.chars();
    while let Some(letter) = letters.next() {
        let flag = flags.iter().find(|flag| flag.has_letter(letter));
        let flag = flag.ok_or_else(|| format!("`-{letter}` is not a known option"))?;
        if flag.takes == Takes::Nothing {
            options.push(flag.given(None));
            continue;
        }
        options.push(flag.read(Some(letters.as_str()).filter(|it| !it.is_empty()), rest)?);
        break;
    }
    Ok(options)
}

fn find_long(flags: &[Flag], name: &str) -> Result<Flag, String> {
    if let Some(exact) = flags.iter().find(|flag| flag.long_names().any(|it| it == name)) {
        return Ok(*exact);
    }
    let mut fitting = flags.to_vec();
    fitting.retain(|flag| !name.is_empty() && flag.long_names().any(|it| it.starts_with(name)));
    if fitting.iter().filter(|flag| flag.is_preferred).count() == 1 {
        fitting.retain(|flag| flag.is_preferred);
    }
    match fitting.as_slice() {
        [] => Err(unknown(flags, name)),
        [only] => Ok(*only),
        several => {
            let names: Vec<String> = several.iter().map(|it| with_dashes(it.name())).collect();
            Err(format!("`--{name}` is ambiguous; write one of {}", names.join(", ")))
        }
    }
}

fn unknown(flags: &[Flag], name: &str) -> String {
    let names = flags.iter().flat_map(|flag| flag.long_names());
    match specs::jobfile::closest(name, names.filter(|it| it.len().abs_diff(name.len()) <= 2)) {
        Some(meant) => format!("`--{name}` is not a known option (did you mean `--{meant}`?)"),
        None => format!("`--{name}` is not a known option"),
    }
}

fn with_dashes(name: &str) -> String {
    if name.len() == 1 { format!("-{name}") } else { format!("--{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag::switch("label l"),
        Flag::valued("nodes N"),
        Flag::valued("nodelist w hosts"),
        Flag::optional("kill K"),
    ];

    fn read(line: &str, order: Order) -> Parsed {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        parse(FLAGS, &words, order)
    }

    #[test]
    fn letters_are_joined_and_names_are_abbreviated() {
        let parsed = read("-lN2 --ho a -K1 --nodes=3 -K run -l", Order::OptionsFirst);
        let found: Vec<_> = parsed.options.iter().map(|it| [it.name, it.text()].concat()).collect();
        assert_eq!(found, ["label", "nodes2", "nodelista", "kill1", "nodes3", "kill"]);
        assert_eq!(parsed.value("nodes"), Some("3"));
        assert_eq!(parsed.operands, ["run", "-l"]);
    }

    #[test]
    fn mixed_options_end_at_two_dashes() {
        let parsed = read("a -l - -- -N", Order::Mixed);
        assert!(parsed.has("label"));
        assert_eq!(parsed.operands, ["a", "-", "-N"]);
    }

    #[test]
    fn each_invalid_word_has_its_error() {
        let errors = read("--node=1 --labell -é --label=1 -N", Order::Mixed).errors;
        let expected = ["ambiguous", "mean `--label`", "`-é`", "takes no value", "needs a value"];
        assert_eq!(errors.len(), expected.len());
        assert!(errors.iter().zip(expected).all(|(it, part)| it.contains(part)), "{errors:?}");
    }
}
