//! Finds the simple commands in the command of a container, which may be a shell with a script.

use std::ops::Range;

const SHELLS: &[&str] = &["sh", "bash", "dash", "ash", "zsh"];
const KEYWORDS: &[&str] =
    &["if", "then", "elif", "else", "fi", "while", "until", "do", "done", "!", "{", "}"];
/// Words that only precede the program.
const PREFIXES: &[&str] = &["exec", "sudo", "nohup", "env", "tini", "dumb-init", "--"];
const SEPARATORS: &[u8] = b";&|()\n";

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
            words.skip_while(|it| it.contains('=') || PREFIXES.contains(&base_name(it)));
        let program = base_name(words.next().unwrap_or_default());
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
        self.arguments.iter().any(|argument| is_option(argument, letter))
    }
}

/// The position of the script in `sh -c SCRIPT`.
pub(super) fn script_position(words: &[String]) -> Option<usize> {
    if !SHELLS.contains(&ShellCommand::of_words(words).program) {
        return None;
    }
    let option = words.iter().position(|word| is_option(word, 'c'))?;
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
    let mut commands = Vec::new();
    let mut words: Vec<Range<usize>> = Vec::new();
    let mut delimiter = None;
    let mut at = 0;
    while at < script.len() {
        let rest = &script[at..];
        let length = word_length(rest.as_bytes());
        if rest.starts_with([' ', '\t']) {
            at += 1;
        } else if rest.starts_with("\\\n") {
            at += 2;
        } else if rest.starts_with('#') {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if length > 0 {
            delimiter = delimiter.or_else(|| here_delimiter(rest, length));
            if !words.is_empty() || !KEYWORDS.contains(&&rest[..length]) {
                words.push(at..at + length);
            }
            at += length;
        } else {
            commands.extend(take_command(script, &mut words));
            at += 1;
            if let Some(delimiter) = delimiter.take_if(|_| rest.starts_with('\n')) {
                at += here_document_length(&script[at..], delimiter);
            }
        }
    }
    commands.extend(take_command(script, &mut words));
    commands
}

fn take_command<'a>(script: &'a str, words: &mut Vec<Range<usize>>) -> Option<ShellCommand<'a>> {
    let span = words.first()?.start..words.last()?.end;
    let rest = script[span.end..].trim_start();
    Some(ShellCommand {
        rest,
        ..ShellCommand::new(words.drain(..).map(|word| &script[word]), span)
    })
}

/// Quotes and substitutions belong to their word.
fn word_length(text: &[u8]) -> usize {
    let mut closers = Vec::new();
    let mut previous = 0;
    let mut bytes = text.iter().copied().enumerate();
    while let Some((at, byte)) = bytes.next() {
        let closer = closers.last().copied();
        match byte {
            _ if closer == Some(byte) => closers.truncate(closers.len() - 1),
            _ if closer == Some(b'\'') => {}
            b'\\' => _ = bytes.next(),
            b'(' if previous == b'$' || closer == Some(b')') => closers.push(b')'),
            b'\'' | b'"' | b'`' if closer != Some(b'"') => closers.push(byte),
            b'&' if previous == b'>' || text.get(at + 1) == Some(&b'>') => {}
            _ if closer.is_some() => {}
            _ if SEPARATORS.contains(&byte) || b" \t".contains(&byte) => return at,
            _ => {}
        }
        previous = byte;
    }
    text.len()
}

/// The delimiter of the here-document that the first word of the text opens.
fn here_delimiter(text: &str, word_length: usize) -> Option<&str> {
    let (before, _) = text[..word_length].split_once("<<")?;
    let rest = text[before.len() + 2..].trim_start_matches(['-', ' ', '\'', '"', '\\']);
    let name = rest.split(|it: char| !it.is_alphanumeric() && it != '_').next()?;
    (!name.is_empty() && !before.contains(['"', '\'', '('])).then_some(name)
}

fn here_document_length(text: &str, delimiter: &str) -> usize {
    let mut length = 0;
    for line in text.split_inclusive('\n') {
        length += line.len();
        if line.trim() == delimiter {
            break;
        }
    }
    length
}

fn is_option(word: &str, letter: char) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.contains(letter)
}

fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
