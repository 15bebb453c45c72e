//! Finds the simple commands in the command of a container, which may be a shell with a script.

use std::ops::Range;

use specs::shell::{self, SimpleCommand, file_name, is_shell, is_short_option};

const KEYWORDS: &[&str] =
    &["if", "then", "elif", "else", "fi", "while", "until", "do", "done", "!", "{", "}"];
/// Words that only precede the program.
const PREFIXES: &[&str] = &["exec", "sudo", "nohup", "env", "tini", "dumb-init", "--"];

#[derive(Debug, Default)]
pub(super) struct ShellCommand<'a> {
    /// The name of the program, without its folder; empty for an assignment.
    pub(super) program: &'a str,
    /// They include redirections.
    pub(super) arguments: Vec<&'a str>,
    /// Its place in the script.
    pub(super) span: Range<usize>,
    /// The script after it.
    rest: &'a str,
}

impl<'a> ShellCommand<'a> {
    fn new(words: impl Iterator<Item = &'a str>, span: Range<usize>) -> Self {
        let words = words.map(|word| word.trim_matches(['"', '\'']));
        let mut words =
            words.skip_while(|it| it.contains('=') || PREFIXES.contains(&file_name(it)));
        let program = file_name(words.next().unwrap_or_default());
        Self { program, arguments: words.collect(), span, rest: "" }
    }

    fn of_words(words: &'a [String]) -> Self {
        Self::new(words.iter().map(String::as_str), 0..0)
    }

    pub(super) fn is_in_background(&self) -> bool {
        self.rest.starts_with('&') && !self.rest.starts_with("&&")
    }

    pub(super) fn ends_loop(&self) -> bool {
        self.rest.trim_start_matches(';').trim_start().starts_with("done")
    }

    pub(super) fn has_argument(&self, any: &[&str]) -> bool {
        self.arguments.iter().any(|argument| any.contains(argument))
    }

    pub(super) fn has_option(&self, letter: char) -> bool {
        self.arguments.iter().any(|argument| is_short_option(argument, letter))
    }
}

/// The position of the script in `sh -c SCRIPT`.
pub(super) fn script_position(words: &[String]) -> Option<usize> {
    if !is_shell(ShellCommand::of_words(words).program) {
        return None;
    }
    let option = words.iter().position(|word| is_short_option(word, 'c'))?;
    (option..words.len()).find(|nth| !words[*nth].starts_with('-'))
}

/// The commands of the script, or else the words as one command.
pub(super) fn commands(words: &[String]) -> Vec<ShellCommand<'_>> {
    match script_position(words) {
        Some(position) => parse(&words[position]),
        None => vec![ShellCommand::of_words(words)],
    }
}

fn parse(script: &str) -> Vec<ShellCommand<'_>> {
    let outer =
        shell::commands(script).into_iter().filter(|it| !it.is_substituted && !it.is_expression);
    outer.filter_map(|command| without_keywords(script, command)).collect()
}

fn without_keywords(script: &str, command: SimpleCommand) -> Option<ShellCommand<'_>> {
    let mut words = command.redirections;
    words.extend(command.words.into_iter().map(|word| word.span));
    words.sort_by_key(|word| word.start);
    let first = words.iter().position(|word| !KEYWORDS.contains(&&script[word.clone()]))?;
    let span = words[first].start..words.last()?.end;
    let rest = script[span.end..].trim_start();
    let words = words.drain(first..).map(|word| &script[word]);
    Some(ShellCommand { rest, ..ShellCommand::new(words, span) })
}
