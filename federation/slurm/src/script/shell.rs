//! Splits a shell script into its simple commands. It evaluates nothing, and accepts any text.

use std::mem::take;

/// Deepest nesting of substitutions. The rest of a script with more is not read.
const DEPTH_MAX: u32 = 32;

/// A command without its redirections.
#[derive(Debug)]
pub(super) struct SimpleCommand {
    /// The line of its first word.
    pub line: usize,
    pub words: Vec<Word>,
}

pub(super) type Word = Vec<WordPart>;

#[derive(Debug, Clone)]
pub(super) enum WordPart {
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

struct ScriptLexer<'a> {
    rest: &'a str,
    line: usize,
    depth: u32,
    /// The delimiters of the here-documents that begin on the next line.
    here_documents: Vec<String>,
    commands: Vec<SimpleCommand>,
}

/// The commands of a substitution come before the command that contains it.
pub(super) fn commands(text: &str) -> Vec<SimpleCommand> {
    let mut lexer = ScriptLexer {
        rest: text,
        line: 1,
        depth: 0,
        here_documents: Vec::new(),
        commands: Vec::new(),
    };
    lexer.read_commands(None);
    lexer.commands
}

pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

impl<'a> ScriptLexer<'a> {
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

    /// Reads up to the bracket that closes an open one.
    fn read_enclosed(&mut self, open: char, close: char) -> &'a str {
        let mut depth = 1;
        let inner = self.read_while(|c| {
            depth += i32::from(c == open) - i32::from(c == close);
            depth > 0
        });
        self.next_char();
        inner
    }

    fn skip_blanks(&mut self) {
        while self.skip(" ") || self.skip("\t") || self.skip("\\\n") {}
        if self.peek() == Some('#') {
            self.read_while(|c| c != '\n');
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
        loop {
            let command = self.read_command(end);
            let next = self.next_char();
            // A parenthesis follows the name of a function and a pattern of `case`.
            if next == end || !matches!(next, Some('(' | ')')) {
                self.commands.push(command);
            }
            match next {
                _ if next.is_none() || next == end => break,
                Some('(') => self.read_parenthesized(),
                Some('\n') => self.skip_here_documents(),
                _ => {}
            }
        }
        self.depth -= 1;
    }

    /// A second parenthesis begins arithmetic.
    fn read_parenthesized(&mut self) {
        if self.peek() == Some('(') {
            self.read_enclosed('(', ')');
        } else {
            self.read_commands(Some(')'));
        }
    }

    fn read_command(&mut self, end: Option<char>) -> SimpleCommand {
        self.skip_blanks();
        let mut command = SimpleCommand { line: self.line, words: Vec::new() };
        loop {
            let operator = self.rest.trim_start_matches(|c: char| c.is_ascii_digit());
            if operator.starts_with(['<', '>']) || self.rest.starts_with("&>") {
                self.skip_redirection(end);
            } else if self.peek().is_none_or(|c| ends_word(c, end)) {
                return command;
            } else {
                command.words.push(self.read_word(end));
            }
            self.skip_blanks();
        }
    }

    fn skip_redirection(&mut self, end: Option<char>) {
        self.read_while(|c| c.is_ascii_digit());
        let begins_document = self.read_while(|c| "<>&".contains(c)) == "<<";
        if self.skip("(") {
            return self.read_parenthesized();
        }
        self.skip_blanks();
        if begins_document && self.skip("-") {
            self.skip_blanks();
        }
        if let [WordPart::Text(delimiter)] = self.read_word(end).as_slice()
            && begins_document
        {
            self.here_documents.push(delimiter.clone());
        }
    }

    fn skip_here_documents(&mut self) {
        for delimiter in take(&mut self.here_documents) {
            while self.read_while(|c| c != '\n').trim() != delimiter && self.skip("\n") {}
        }
    }

    fn read_word(&mut self, end: Option<char>) -> Word {
        let mut word = Word::new();
        let mut is_quoted = false;
        while let Some(c) = self.peek().filter(|c| is_quoted || !ends_word(*c, end)) {
            let text = self.advance(c.len_utf8());
            match c {
                '"' => {
                    is_quoted = !is_quoted;
                    push_text(&mut word, "");
                }
                '\'' if !is_quoted => {
                    push_text(&mut word, self.read_while(|c| c != '\''));
                    self.next_char();
                }
                '\\' if self.skip("\n") => {}
                '\\' => push_text(&mut word, self.advance(self.peek().map_or(0, char::len_utf8))),
                '`' => {
                    self.read_commands(Some('`'));
                    word.push(WordPart::Unknown);
                }
                '$' => word.push(self.read_expansion(is_quoted)),
                '=' if !is_quoted && self.skip("(") => {
                    push_text(&mut word, text);
                    word.push(self.read_list());
                }
                _ => push_text(&mut word, text),
            }
        }
        word
    }

    fn read_expansion(&mut self, is_quoted: bool) -> WordPart {
        if self.skip("(") {
            self.read_parenthesized();
            return WordPart::Unknown;
        }
        let expression = if self.skip("{") {
            self.read_enclosed('{', '}')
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

fn ends_word(c: char, end: Option<char>) -> bool {
    " \t\n;&|()<>".contains(c) || Some(c) == end
}

fn push_text(word: &mut Word, text: &str) {
    if let Some(WordPart::Text(last)) = word.last_mut() {
        last.push_str(text);
    } else {
        word.push(WordPart::Text(text.to_owned()));
    }
}
