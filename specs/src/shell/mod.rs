//! The syntax of POSIX shells: reads scripts, and writes words.

mod lexer;

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;

pub use lexer::{Context, SimpleCommand, Word, WordPart, commands, contexts, is_name_char};

/// The shells whose scripts this module reads.
pub const SHELLS: &[&str] = &["ash", "bash", "dash", "ksh", "mksh", "sh", "zsh"];

/// Quotes a word for a shell, if necessary.
#[must_use]
pub fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=:,@%+".contains(c));
    if !word.is_empty() && is_plain {
        return word.to_owned();
    }
    single_quoted(word)
}

/// Quotes a word so that a shell never takes it for a keyword or an assignment either.
#[must_use]
pub fn single_quoted(word: &str) -> String {
    String::from_utf8_lossy(&single_quoted_bytes(word.as_bytes())).into_owned()
}

/// As [`single_quoted`], for a word that need not be UTF-8.
#[must_use]
pub fn single_quoted_bytes(word: &[u8]) -> Vec<u8> {
    let parts: Vec<&[u8]> = word.split(|byte| *byte == b'\'').collect();
    [b"'", parts.join(&br"'\''"[..]).as_slice(), b"'"].concat()
}

/// True for the name or the path of a shell.
#[must_use]
pub fn is_shell(program: &str) -> bool {
    SHELLS.contains(&file_name(program))
}

/// The name of a program without its folder.
#[must_use]
pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// True for a short option such as `-c`, also among other letters.
#[must_use]
pub fn is_short_option(word: &str, letter: char) -> bool {
    word.starts_with('-') && !word.starts_with("--") && word.contains(letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(script: &str) -> Vec<Vec<String>> {
        let outer =
            commands(script).into_iter().filter(|it| !it.is_substituted && !it.is_expression);
        let texts = outer.map(|it| it.words.into_iter().map(|word| word.text).collect::<Vec<_>>());
        texts.filter(|words| !words.is_empty()).collect()
    }

    #[test]
    fn a_quoted_word_is_read_as_itself() {
        for word in ["", "a b", "it's", "'", "$HOME", "a\\", "é\n#", "`x`", "\"", "plain"] {
            for written in [quoted(word), single_quoted(word)] {
                assert_eq!(words(&written), [[word]], "{written}");
            }
        }
    }

    #[test]
    fn only_commands_are_found() {
        let script = "a \"$X y\"$(b; c) 2>&1 # d\ncat <<-'E' | e\nf '\nE\n(g) <(h)";
        let expected: [&[&str]; 4] = [&["a", "$X y$(b; c)"], &["cat"], &["e"], &["g"]];
        assert_eq!(words(script), expected);
    }

    #[test]
    fn a_construct_ends_where_the_shell_ends_it() {
        for script in [
            "((a) || b); z",
            "(( a = (1 << 3) )); z",
            "(case $A in a) b;; esac; z)",
            "a \"${b:-\"}\"}\" ${c#\\'} \"${d:-it's}\"; z",
            "a `b # c`; z",
            "a <<E\r\n'\r\nE\r\nz",
            "a <<$E\n'\n$E\nz",
        ] {
            assert_eq!(words(script).last().unwrap(), &["z"], "{script}");
        }
        assert_eq!(words("((a) || b)"), [["a"], ["b"]]);
    }

    /// One letter for the context of each byte.
    fn shown(script: &str) -> String {
        let letters = contexts(script).into_iter().map(|context| match context {
            Context::Code => '.',
            Context::Nested => 'n',
            Context::Quoted => 'q',
            Context::Comment => 'c',
        });
        letters.collect()
    }

    #[test]
    fn each_byte_has_its_context() {
        assert_eq!(shown(r"a 'b' \c $(d 'e') # f"), "...qq..q...nnnqqn..cc.");
        assert_eq!(shown("a \"b"), "...qq");
        assert_eq!(shown("${a:-'b"), "......qq");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_with_valid_places(script in "[a é'\"`$(){}<>&;#=\\\\\n-]{0,80}") {
            assert_eq!(contexts(&script).len(), script.len() + 1);
            for command in commands(&script) {
                let words = command.words.into_iter().map(|word| word.span);
                assert!(words.chain(command.redirections).all(|span| script.get(span).is_some()));
            }
        }
    }
}
