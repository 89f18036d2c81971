//! Parses a file of environment variables, in the syntax of systemd's `EnvironmentFile`. This module is pure.
//!
//! It also accepts `export` before a name, and a comment after a space. It refuses the lines that
//! systemd would ignore. An error never quotes the file, because any part of it may be a secret.

use std::iter::Peekable;
use std::str::Chars;

/// A line that is not an assignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub(super) struct BadLine {
    line: usize,
    why: &'static str,
}

/// The unread text, and the number of its first line.
struct Input<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
}

/// Returns the names and values. A later value of a name replaces the earlier one.
pub(super) fn parse(text: &str) -> Result<Vec<(String, String)>, BadLine> {
    let mut input = Input {
        chars: text.chars().peekable(),
        line: 1,
    };
    let mut variables: Vec<(String, String)> = Vec::new();
    loop {
        input.take_while(char::is_whitespace);
        let line = input.line;
        let bad = |why| BadLine { line, why };
        match input.chars.peek() {
            None => return Ok(variables),
            Some('#' | ';') => drop(input.take_while(|c| c != '\n')),
            Some(_) => {
                let name = input
                    .name()
                    .ok_or(bad("write NAME=value, or begin a comment with #"))?;
                let value = input.value().ok_or(bad("the value lacks its closing quote"))?;
                variables.retain(|(earlier, _)| *earlier != name);
                variables.push((name, value));
            }
        }
    }
}

impl Input<'_> {
    fn take_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let c = self.chars.next_if(|c| is_wanted(*c))?;
        self.line += usize::from(c == '\n');
        Some(c)
    }

    fn take(&mut self) -> Option<char> {
        self.take_if(|_| true)
    }

    fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.take_if(&is_wanted)).collect()
    }

    /// Reads a name and its `=`.
    fn name(&mut self) -> Option<String> {
        let words = self.take_while(|c| c != '=' && c != '\n');
        self.take_if(|c| c == '=')?;
        let words = Vec::from_iter(words.split_whitespace());
        let (["export", name] | [name]) = words[..] else {
            return None;
        };
        let is_valid = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            && !name.starts_with(|c: char| c.is_ascii_digit());
        is_valid.then(|| name.to_owned())
    }

    /// Reads any quoted parts, and then the rest of the line. Returns `None` if a quote is not closed.
    fn value(&mut self) -> Option<String> {
        let mut value = String::new();
        let mut follows_space;
        loop {
            follows_space = !self.take_while(|c| c == ' ' || c == '\t').is_empty();
            match self.take_if(|c| c == '\'' || c == '"') {
                Some(quote) => self.quoted(quote, &mut value)?,
                None => break,
            }
        }
        // Spaces at the end of the line don't count, unless they are quoted or escaped.
        let mut length = value.len();
        while let Some(c) = self.take_if(|c| c != '\n') {
            match c {
                '#' if follows_space => {
                    self.take_while(|c| c != '\n');
                    break;
                }
                '\\' => value.extend(self.take().filter(|c| *c != '\n')),
                c => value.push(c),
            }
            follows_space = c.is_whitespace();
            if !follows_space {
                length = value.len();
            }
        }
        value.truncate(length);
        Some(value)
    }

    fn quoted(&mut self, quote: char, value: &mut String) -> Option<()> {
        loop {
            match self.take()? {
                c if c == quote => return Some(()),
                '\\' if quote == '"' => match self.take()? {
                    '\n' => {}
                    c @ ('"' | '\\' | '`' | '$') => value.push(c),
                    c => value.extend(['\\', c]),
                },
                c => value.push(c),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=b/c+d==", "b/c+d=="),
            ("# note\n; note\n\n export A = b c \n", "b c"),
            ("A=old\nA=", ""),
            ("A=old\nA=b  # checked\n", "b"),
            ("A='b #' # checked", "b #"),
            ("A=b#c 'd' $E", "b#c 'd' $E"),
            ("A=b\\\nc\\ ", "bc "),
            ("A='{\"k\": \"x\\n\"\n} '", "{\"k\": \"x\\n\"\n} "),
            (r#"A="b \" \\ \$ \n" 'c'"#, r#"b " \ $ \nc"#),
        ] {
            let expected = vec![("A".to_owned(), expected.to_owned())];
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn an_error_names_the_line_and_no_part_of_it() {
        for (text, line) in [
            ("[hunter2]\nA=b", 1),
            ("A='b\nc'\n\nhunter2", 4),
            ("A=b\nhunter2/x==", 2),
            ("A=b\nB: hunter2=", 2),
            ("A=b\nB=\"hunter2\nC=d\n", 2),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.line, line, "{text}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
