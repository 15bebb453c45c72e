//! Finds the programs that a job's command starts. Parses enough shell syntax to distinguish a
//! program from an argument, a comment or a here-document. Expands nothing and opens no file.

use std::iter::Peekable;
use std::mem::take;
use std::str::Chars;

const SHELLS: &[&str] = &["ash", "bash", "dash", "ksh", "sh", "zsh"];
/// Keywords and programs that are followed by their options and then by a command.
const PREFIXES: &[&str] = &[
    "!", "{", "do", "elif", "else", "env", "exec", "if", "nice", "nohup", "numactl", "setsid",
    "stdbuf", "taskset", "then", "time", "timeout", "until", "while",
];
/// Programs whose subcommand `run` is such a prefix.
const ENVIRONMENT_MANAGERS: &[&str] = &["conda", "mamba", "micromamba", "pixi", "poetry", "uv"];
/// Options of prefixes whose value is the next word.
const OPTIONS_WITH_VALUE: &[&str] =
    &["-n", "-p", "-s", "-u", "--extra", "--name", "--prefix", "--project", "--python", "--with"];
/// How deeply `sh -c` is followed.
const NESTING_MAX: u32 = 4;

/// One simple command, without assignments and prefixes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Program {
    /// The file name of the program, or the module after `python -m`.
    pub(super) name: String,
    /// The words that start it, such as `python -m torch.distributed.run`.
    pub(super) start: Vec<String>,
    pub(super) arguments: Vec<String>,
}

impl Program {
    /// The value of a long option; empty if it is the last word. `-` and `_` in its name are the
    /// same.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        let mut words = self.arguments.iter();
        while let Some(word) = words.next() {
            let mut parts = word.splitn(2, '=');
            if parts.next()?.replace('_', "-") == name {
                return parts.next().or_else(|| words.next().map(String::as_str)).or(Some(""));
            }
        }
        None
    }

    pub(super) fn subcommand(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// True for a shell script in a file, which may start anything.
    pub(super) fn is_script(&self) -> bool {
        SHELLS.contains(&self.name.as_str()) || self.name.ends_with(".sh")
    }

    pub(super) fn is_python(&self) -> bool {
        self.start.first().is_some_and(|word| file_name(word).starts_with("python"))
    }
}

pub(super) fn find(command: &[String]) -> Vec<Program> {
    let mut programs = Vec::new();
    collect(command, NESTING_MAX, &mut programs);
    programs
}

fn collect(words: &[String], nesting: u32, programs: &mut Vec<Program>) {
    let words = without_prefixes(words);
    let Some((path, arguments)) = words.split_first() else { return };
    let name = file_name(path);
    if SHELLS.contains(&name)
        && nesting > 0
        && let Some(script) = arguments.iter().skip_while(|it| !is_command_option(it)).nth(1)
    {
        for command in ShellLexer::commands(script) {
            collect(&command, nesting - 1, programs);
        }
        return;
    }
    let mut options = arguments.iter().take_while(|word| word.starts_with('-'));
    let module = options.position(|word| word == "-m").filter(|_| name.starts_with("python"));
    let name_at = module.map_or(0, |at| (at + 2).min(arguments.len()));
    programs.push(Program {
        name: file_name(&words[name_at]).to_owned(),
        start: words[..=name_at].to_vec(),
        arguments: words[name_at + 1..].to_vec(),
    });
}

/// True for `-c`, also among other letters.
fn is_command_option(word: &str) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.contains('c')
}

fn without_prefixes(mut words: &[String]) -> &[String] {
    while let Some((word, rest)) = words.split_first() {
        let name = file_name(word);
        let runs =
            ENVIRONMENT_MANAGERS.contains(&name) && rest.first().is_some_and(|it| it == "run");
        let is_option = word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
        if runs || OPTIONS_WITH_VALUE.contains(&word.as_str()) {
            words = rest.get(1..).unwrap_or_default();
        } else if PREFIXES.contains(&name) || is_option || word.contains('=') {
            words = rest;
        } else {
            break;
        }
    }
    words
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Splits a script into simple commands, and those into words without quotes.
struct ShellLexer<'a> {
    input: Peekable<Chars<'a>>,
    word: String,
    words: Vec<String>,
    commands: Vec<Vec<String>>,
    /// The delimiter of a here-document that begins on the next line.
    here_document: Option<String>,
}

impl<'a> ShellLexer<'a> {
    fn commands(script: &'a str) -> Vec<Vec<String>> {
        let mut lexer = Self {
            input: script.chars().peekable(),
            word: String::new(),
            words: Vec::new(),
            commands: Vec::new(),
            here_document: None,
        };
        while let Some(character) = lexer.input.next() {
            lexer.read(character);
        }
        lexer.end_command();
        lexer.commands
    }

    fn read(&mut self, character: char) {
        match character {
            '\\' => self.word.extend(self.input.next().filter(|next| *next != '\n')),
            '\'' | '"' | '`' => self.read_quoted(character),
            '#' if self.word.is_empty() => while self.input.next_if(|it| *it != '\n').is_some() {},
            '(' if self.word.ends_with(['$', '=']) => self.read_parenthesized(),
            '&' if self.word.ends_with('>') => self.word.push(character),
            ';' | '&' | '|' | '(' | ')' => self.end_command(),
            '\n' => {
                self.end_command();
                self.skip_here_document();
            }
            ' ' | '\t' | '\r' => self.end_word(),
            _ => self.word.push(character),
        }
    }

    fn read_quoted(&mut self, quote: char) {
        while let Some(character) = self.input.next().filter(|it| *it != quote) {
            let is_escape = character == '\\' && quote != '\'';
            self.word.extend(if is_escape { self.input.next() } else { Some(character) });
        }
    }

    /// A substitution or an array is part of its word.
    fn read_parenthesized(&mut self) {
        self.word.push('(');
        let mut depth = 1;
        while depth > 0
            && let Some(character) = self.input.next()
        {
            depth += i32::from(character == '(') - i32::from(character == ')');
            self.word.push(character);
        }
    }

    fn end_word(&mut self) {
        if ["", "<<", "<<-"].contains(&self.word.as_str()) {
            return;
        }
        if let Some(delimiter) = self.word.strip_prefix("<<").filter(|it| !it.starts_with('<')) {
            self.here_document = Some(delimiter.trim_start_matches('-').to_owned());
        }
        self.words.push(take(&mut self.word));
    }

    fn end_command(&mut self) {
        self.end_word();
        self.commands.push(take(&mut self.words));
    }

    fn skip_here_document(&mut self) {
        let Some(delimiter) = self.here_document.take() else { return };
        while self.input.peek().is_some() {
            let line: String = self.input.by_ref().take_while(|it| *it != '\n').collect();
            if line.trim() == delimiter {
                return;
            }
        }
    }
}
