//! Splits a shell script into its simple commands. It evaluates nothing, and accepts any text.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;

/// Deepest nesting of substitutions. The rest of a script with more is not read.
const DEPTH_MAX: u32 = 32;

/// A program with its arguments, or a keyword, or an assignment.
#[derive(Debug, Default)]
pub struct SimpleCommand {
    /// The line of its first word.
    pub line: usize,
    pub words: Vec<Word>,
    /// The places of each redirection's operator and of its target.
    pub redirections: Vec<Range<usize>>,
    /// It is part of a word of another command, as in `$(…)`.
    pub is_substituted: bool,
    /// The words start no program: they are arithmetic, a pattern of `case`, or a function's name.
    pub is_expression: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Word {
    pub parts: Vec<WordPart>,
    /// The word without its quotes. Variables and substitutions stay as they are written.
    pub text: String,
    /// Its place in the script.
    pub span: Range<usize>,
}

#[derive(Debug, Clone)]
pub enum WordPart {
    Text(String),
    /// The expression is what follows `$`, without braces.
    Variable {
        expression: String,
        is_quoted: bool,
    },
    /// Only the running script knows the text.
    Unknown,
    /// The elements in the assignment of an array.
    List(Vec<Word>),
}

/// How the shell reads a byte of a script. Where several apply, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Context {
    Code,
    /// In parentheses.
    Nested,
    /// In quotes, or after a backslash.
    Quoted,
    Comment,
}

struct ScriptLexer<'a> {
    script: &'a str,
    rest: &'a str,
    line: usize,
    depth: u32,
    /// The delimiters of the here-documents that begin on the next line.
    here_documents: Vec<String>,
    commands: Vec<SimpleCommand>,
    contexts: Vec<Context>,
}

/// The commands of a substitution come before the command that contains it.
#[must_use]
pub fn commands(script: &str) -> Vec<SimpleCommand> {
    ScriptLexer::read(script).commands
}

/// The context of each byte of the script, and of its end.
#[must_use]
pub fn contexts(script: &str) -> Vec<Context> {
    ScriptLexer::read(&alloc::format!("{script}\n")).contexts
}

/// True for the characters of a variable's name.
#[must_use]
pub fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

impl<'a> ScriptLexer<'a> {
    fn read(script: &'a str) -> Self {
        let mut lexer = Self {
            script,
            rest: script,
            line: 1,
            depth: 0,
            here_documents: Vec::new(),
            commands: Vec::new(),
            contexts: alloc::vec![Context::Code; script.len()],
        };
        lexer.read_commands(None);
        lexer
    }

    fn position(&self) -> usize {
        self.script.len() - self.rest.len()
    }

    /// Sets the context of what has been read since `start`.
    fn mark(&mut self, start: usize, context: Context) {
        let end = self.position();
        for marked in &mut self.contexts[start..end] {
            *marked = context.max(*marked);
        }
    }

    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn advance(&mut self, bytes: usize) -> &'a str {
        let (read, rest) = self.rest.split_at(bytes);
        self.line += read.matches('\n').count();
        self.rest = rest;
        read
    }

    fn next_char(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.advance(next.len_utf8());
        Some(next)
    }

    fn skip(&mut self, text: &str) -> bool {
        self.rest.starts_with(text) && !self.advance(text.len()).is_empty()
    }

    fn read_while(&mut self, mut accepts: impl FnMut(char) -> bool) -> &'a str {
        self.advance(self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len()))
    }

    /// Reads up to the brace that closes `${`. Within double quotes, an apostrophe is a letter.
    fn read_braced(&mut self, is_quoted: bool) -> &'a str {
        let start = self.position();
        let mut depth = 1;
        while let Some(c) = self.next_char() {
            let after = self.position();
            depth += i32::from(c == '{') - i32::from(c == '}');
            if depth == 0 {
                return &self.script[start..after - 1];
            }
            if c == '"' || (c == '\'' && !is_quoted) {
                self.read_while(|next| next != c);
            } else if c != '\\' {
                continue;
            }
            self.next_char();
            self.mark(after, Context::Quoted);
        }
        &self.script[start..]
    }

    fn skip_blanks(&mut self, end: Option<char>) {
        loop {
            self.read_while(|c| c == ' ' || c == '\t');
            if !self.skip("\\\n") {
                break;
            }
            self.mark(self.position() - 1, Context::Quoted);
        }
        if self.skip("#") {
            let start = self.position();
            self.read_while(|c| c != '\n' && (c != '`' || end != Some('`')));
            self.mark(start, Context::Comment);
        }
    }

    fn descend(&mut self) {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            self.rest = "";
        }
    }

    fn read_commands(&mut self, end: Option<char>) {
        self.descend();
        let mut open_cases = 0;
        loop {
            let command = self.read_command(end);
            open_cases = command.open_cases_after(open_cases);
            let next = self.next_char();
            // Within `case`, a closing parenthesis ends a pattern.
            let is_last = next.is_none() || (next == end && (open_cases == 0 || end != Some(')')));
            let is_expression = !is_last && matches!(next, Some('(' | ')'));
            self.commands.push(SimpleCommand { is_expression, ..command });
            match next {
                _ if is_last => break,
                Some('(') => self.read_parenthesized(),
                Some('\n') => self.skip_here_documents(),
                _ => {}
            }
        }
        self.depth -= 1;
    }

    fn read_parenthesized(&mut self) {
        let start = self.position();
        if let Some(expression) = self.rest.strip_prefix('(').and_then(arithmetic) {
            let words = expression
                .split_whitespace()
                .map(|text| Word { text: text.to_owned(), ..Word::default() });
            let command = SimpleCommand {
                line: self.line,
                words: words.collect(),
                ..SimpleCommand::default()
            };
            self.commands.push(SimpleCommand { is_expression: true, ..command });
            self.advance("(".len() + expression.len() + "))".len());
        } else {
            self.read_commands(Some(')'));
        }
        self.mark(start, Context::Nested);
    }

    fn read_substitution(&mut self, read: impl FnOnce(&mut Self)) -> WordPart {
        let first = self.commands.len();
        read(self);
        for command in &mut self.commands[first..] {
            command.is_substituted = true;
        }
        WordPart::Unknown
    }

    fn read_command(&mut self, end: Option<char>) -> SimpleCommand {
        self.skip_blanks(end);
        let mut command = SimpleCommand { line: self.line, ..SimpleCommand::default() };
        loop {
            let operator = self.rest.trim_start_matches(|c: char| c.is_ascii_digit());
            if operator.starts_with(['<', '>']) || self.rest.starts_with("&>") {
                command.redirections.extend(self.read_redirection(end));
            } else if self.peek().is_none_or(|c| ends_word(c, end)) {
                return command;
            } else {
                command.words.push(self.read_word(end));
            }
            self.skip_blanks(end);
        }
    }

    fn read_redirection(&mut self, end: Option<char>) -> [Range<usize>; 2] {
        let start = self.position();
        self.read_while(|c| c.is_ascii_digit());
        let begins_document = self.read_while(|c| "<>&".contains(c)) == "<<";
        let operator = start..self.position();
        if self.skip("(") {
            self.read_substitution(Self::read_parenthesized);
            return [operator.clone(), operator.end..self.position()];
        }
        self.skip_blanks(end);
        if begins_document && self.skip("-") {
            self.skip_blanks(end);
        }
        let target = self.read_word(end);
        if begins_document && !target.parts.is_empty() {
            self.here_documents.push(target.text.trim().to_owned());
        }
        [operator, target.span]
    }

    fn skip_here_documents(&mut self) {
        for delimiter in take(&mut self.here_documents) {
            while self.read_while(|c| c != '\n').trim() != delimiter && self.skip("\n") {}
        }
    }

    fn read_word(&mut self, end: Option<char>) -> Word {
        let start = self.position();
        let mut word = Word::default();
        // Where the open double quotes begin.
        let mut quoted_from = None;
        while let Some(c) = self.peek().filter(|c| quoted_from.is_some() || !ends_word(*c, end)) {
            let at = self.position();
            let text = self.advance(c.len_utf8());
            let is_quoted = quoted_from.is_some();
            match c {
                '"' => {
                    self.mark(quoted_from.unwrap_or(at + 1), Context::Quoted);
                    quoted_from = (!is_quoted).then_some(at + 1);
                    word.push_text("");
                }
                '\'' if !is_quoted => {
                    word.push_text(self.read_while(|c| c != '\''));
                    self.next_char();
                    self.mark(at + 1, Context::Quoted);
                }
                '\\' => {
                    let escaped = self.advance(self.peek().map_or(0, char::len_utf8));
                    if escaped != "\n" {
                        word.push_text(escaped);
                    }
                    self.mark(at + 1, Context::Quoted);
                }
                '`' => {
                    let part = self.read_substitution(|lexer| lexer.read_commands(Some('`')));
                    word.push(part, &self.script[at..self.position()]);
                }
                '$' => word.push(self.read_expansion(is_quoted), &self.script[at..self.position()]),
                '=' if !is_quoted && self.skip("(") => {
                    word.push_text(text);
                    word.push(self.read_list(), &self.script[at + 1..self.position()]);
                    self.mark(at + 2, Context::Nested);
                }
                _ => word.push_text(text),
            }
        }
        self.mark(quoted_from.unwrap_or(self.position()), Context::Quoted);
        Word { span: start..self.position(), ..word }
    }

    fn read_expansion(&mut self, is_quoted: bool) -> WordPart {
        if self.skip("(") {
            return self.read_substitution(Self::read_parenthesized);
        }
        let expression = if self.skip("{") {
            self.read_braced(is_quoted)
        } else {
            self.read_while(is_name_char)
        };
        WordPart::Variable { expression: expression.to_owned(), is_quoted }
    }

    fn read_list(&mut self) -> WordPart {
        self.descend();
        let mut elements = self.read_command(None).words;
        while self.next_char().is_some_and(|c| c != ')') {
            elements.extend(self.read_command(None).words);
        }
        self.depth -= 1;
        WordPart::List(elements)
    }
}

impl SimpleCommand {
    /// The number of `case` statements that are open after this command.
    fn open_cases_after(&self, before: usize) -> usize {
        let begun = self.words.windows(3).filter(|it| it[0].text == "case" && it[2].text == "in");
        let has_ended = self.words.first().is_some_and(|word| word.text == "esac");
        (before + begun.count()).saturating_sub(usize::from(has_ended))
    }
}

impl Word {
    fn push(&mut self, part: WordPart, written: &str) {
        self.parts.push(part);
        self.text.push_str(written);
    }

    fn push_text(&mut self, text: &str) {
        let Some(WordPart::Text(last)) = self.parts.last_mut() else {
            return self.push(WordPart::Text(text.to_owned()), text);
        };
        last.push_str(text);
        self.text.push_str(text);
    }
}

/// The expression in a text that follows `((`. None unless `))` closes it, as with two subshells.
fn arithmetic(text: &str) -> Option<&str> {
    let mut depth = 1;
    let (expression, rest) = text.split_at(text.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    })?);
    rest.starts_with("))").then_some(expression)
}

fn ends_word(c: char, end: Option<char>) -> bool {
    " \t\n;&|()<>".contains(c) || Some(c) == end
}
