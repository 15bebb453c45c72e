//! Finds the commands of a shell script with their arguments, as far as its text determines them.
//!
//! Loops and branches are not followed. So only variables that hold options, an `srun` line or the
//! file of an image are expanded, and a counter is not.

use std::collections::BTreeMap;

use specs::shell::{self, SHELLS, Word, WordPart, is_name_char};

/// This stands in a word for text that only the running script knows.
const UNKNOWN: &str = "${…}";
/// Keywords and programs that a command follows.
const PREFIXES: &[&str] = &[
    "!", "{", "command", "do", "elif", "else", "env", "exec", "if", "nice", "nohup", "then",
    "time", "until", "while",
];
const DECLARATIONS: [&str; 5] = ["declare", "export", "local", "readonly", "typeset"];
/// Most text that the variables of one script expand to. Further ones count as unknown.
const EXPANDED_BYTES_MAX: usize = 1 << 18;
/// How deeply `eval` and `sh -c` are followed.
const NESTING_MAX: u32 = 3;

#[derive(Debug)]
pub(super) struct ProgramCall {
    pub line: usize,
    pub program: String,
    pub arguments: Vec<String>,
}

struct Expander {
    /// A variable that is not an array has one element.
    variables: BTreeMap<String, Vec<String>>,
    bytes_left: usize,
    calls: Vec<ProgramCall>,
}

pub(super) fn calls(text: &str, environment: &BTreeMap<String, String>) -> Vec<ProgramCall> {
    let variables = environment.iter().map(|(name, value)| (name.clone(), vec![value.clone()]));
    let mut expander = Expander {
        variables: variables.collect(),
        bytes_left: EXPANDED_BYTES_MAX,
        calls: Vec::new(),
    };
    for command in shell::commands(text).iter().filter(|it| !it.is_expression) {
        expander.read(&command.words, command.line, NESTING_MAX);
    }
    expander.calls
}

pub(super) fn is_image_file(text: &str) -> bool {
    [".sqsh", ".sqfs", ".squashfs"].iter().any(|extension| text.ends_with(extension))
}

impl Expander {
    fn read(&mut self, words: &[Word], line: usize, nesting: u32) {
        let mut fields: Vec<String> = Vec::new();
        for word in words {
            let may_assign = fields.first().is_none_or(|it| DECLARATIONS.contains(&it.as_str()));
            if may_assign && self.assign(&word.parts).is_some() {
                continue;
            }
            fields.extend(self.expand(&word.parts));
            match fields.as_slice() {
                [prefix] if PREFIXES.contains(&prefix.as_str()) => fields.clear(),
                [prefix, _] if prefix == "timeout" => fields.clear(),
                _ => {}
            }
        }
        let Some((program, arguments)) = fields.split_first() else { return };
        if ["for", "mapfile", "read", "unset"].contains(&program.as_str()) {
            for name in arguments {
                self.variables.insert(name.clone(), vec![UNKNOWN.into()]);
            }
        }
        if let Some(text) = evaluated_text(program, arguments).filter(|_| nesting > 0) {
            for command in shell::commands(&text).iter().filter(|it| !it.is_expression) {
                self.read(&command.words, line, nesting - 1);
            }
        }
        self.calls.push(ProgramCall {
            line,
            program: program.clone(),
            arguments: arguments.to_vec(),
        });
    }

    /// None if the word is not an assignment.
    fn assign(&mut self, word: &[WordPart]) -> Option<()> {
        let [WordPart::Text(start), rest @ ..] = word else { return None };
        let (target, text) = start.split_once('=')?;
        let name = target.trim_end_matches('+');
        if name.is_empty() || !name.chars().all(is_name_char) {
            return None;
        }
        let added: Vec<String> = match rest {
            [WordPart::List(elements)] => {
                elements.iter().flat_map(|it| self.expand(&it.parts)).collect()
            }
            _ => rest.iter().map(|part| self.elements(part).join(" ")).collect(),
        };
        let value = self.variables.entry(name.to_owned()).or_default();
        if name == target {
            value.clear();
        }
        if let [WordPart::List(_)] = rest {
            value.extend(added);
        } else {
            *value = vec![value.concat() + text + &added.concat()];
        }
        Some(())
    }

    /// The arguments that a word becomes.
    fn expand(&mut self, word: &[WordPart]) -> Vec<String> {
        let mut fields: Vec<String> = Vec::new();
        let mut is_split = false;
        for part in word {
            let mut pieces = self.elements(part);
            if let WordPart::Variable { is_quoted: false, .. } = part {
                pieces = pieces.join(" ").split(char::is_whitespace).map(str::to_owned).collect();
                is_split = true;
            }
            let mut pieces = pieces.into_iter();
            if let Some(last) = fields.last_mut() {
                last.extend(pieces.next());
            }
            fields.extend(pieces);
        }
        fields.retain(|field| !is_split || !field.is_empty());
        fields
    }

    fn elements(&mut self, part: &WordPart) -> Vec<String> {
        let known = match part {
            WordPart::Text(text) => Some(vec![text.clone()]),
            WordPart::Variable { expression, .. } => self.value(expression),
            WordPart::Unknown | WordPart::List(_) => None,
        };
        known.unwrap_or_else(|| vec![UNKNOWN.into()])
    }

    fn value(&mut self, expression: &str) -> Option<Vec<String>> {
        let operation = expression.trim_start_matches(is_name_char);
        let name = expression.strip_suffix(operation)?;
        let default = operation.trim_start_matches(':').strip_prefix(['-', '=']);
        if self.bytes_left == 0 || (default.is_none() && !["", "[@]", "[*]"].contains(&operation)) {
            return None;
        }
        let default = default.map(|text| vec![text.replace(['"', '\''], "")]);
        let value = self.variables.get(name).cloned().or(default)?;
        if operation.starts_with(":=") {
            self.variables.insert(name.to_owned(), value.clone());
        }
        let text = value.join(" ");
        self.bytes_left = self.bytes_left.saturating_sub(text.len());
        let mut words = text.split_whitespace();
        words.any(|it| is_option(it) || it == "srun" || is_image_file(it)).then_some(value)
    }
}

/// The text that a command runs as a script.
fn evaluated_text(program: &str, arguments: &[String]) -> Option<String> {
    match arguments {
        _ if program == "eval" => Some(arguments.join(" ")),
        [text, ..] if program == "trap" => Some(text.clone()),
        [option, text, ..] if SHELLS.contains(&program) && option == "-c" => Some(text.clone()),
        _ => None,
    }
}

fn is_option(word: &str) -> bool {
    word.starts_with('-') && word.contains(char::is_alphabetic)
}
