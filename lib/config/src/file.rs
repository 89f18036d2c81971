//! Parses a configuration file into keys, values and line numbers. It does not interpret the keys.
//!
//! Editors and copied text introduce variations. The parser accepts those that are unambiguous: a byte order mark, Windows line endings,
//! `Lease_MS` for `lease-ms`, and comments in Latin-1. It rejects all other variations, and reports the line.

use redoubt_env::files::{decode_text, read_through};
use std::collections::BTreeMap;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The maximum size of a file. A file with every key and its comments has about 40 KB.
const FILE_BYTES_MAX: usize = 1024 * 1024;

/// If a key's name contains one of these words, error messages never quote the key's value. The check uses words instead of a list of the
/// real keys, because a user may have put a secret under an invented key such as `password`.
const SECRET_WORDS: [&str; 6] = ["pass", "token", "secret", "key", "auth", "into"];

/// The flags that mean the same in all programs that have them. In the file, their keys come before the first table. The names of their
/// environment variables contain no program name.
pub(crate) const SHARED: [&str; 10] = [
    "log-level",
    "endpoints",
    "journal",
    "cluster",
    "cluster-ca",
    "cluster-cert",
    "cluster-key",
    "metrics-token-file",
    "redis-server",
    "redis-module",
];

pub(crate) fn is_shared(key: &str) -> bool {
    SHARED.contains(&key)
}

/// The content of a configuration file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct File {
    /// Its tables, with their line numbers.
    pub(crate) tables: Vec<(String, usize)>,
    /// Its keys, in line order.
    pub(crate) entries: Vec<Entry>,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Its table, or `None` if it precedes all tables.
    pub(crate) table: Option<String>,
    /// Its name, in lower case and with `-` between words.
    pub(crate) key: String,
    /// Its line number, counted from 1.
    pub(crate) line: usize,
    /// The values as they would be written on a command line. Empty if the key is set to `""` or `[]`.
    pub(crate) values: Vec<String>,
}

impl File {
    /// Reads and parses a file.
    ///
    /// # Errors
    /// When the file is unreadable or invalid. The error has a sentence for each problem.
    pub(crate) fn read(path: &Path) -> Result<File, Vec<String>> {
        let bytes = read_through(path, FILE_BYTES_MAX).map_err(|e| vec![format!("can't be read: {e}")])?;
        File::parse(&bytes)
    }

    /// Parses a file's content.
    ///
    /// # Errors
    /// In the same cases as [`File::read`].
    pub(crate) fn parse(bytes: &[u8]) -> Result<File, Vec<String>> {
        let text = decode_text(bytes);
        if text.contains('\0') {
            return Err(vec!["seems to be saved as UTF-16: save it as UTF-8".to_owned()]);
        }
        let line_starts = LineStarts::of(&text);
        let (root, errors) = DeTable::parse_recoverable(&text);
        if !errors.is_empty() {
            let line = |e: &toml::de::Error| e.span().map_or(1, |at| line_starts.line_at(at.start));
            let mut by_line: Vec<_> = errors.iter().map(|e| (line(e), e.message())).collect();
            by_line.sort_by_key(|(line, _)| *line);
            // Later errors in a line are consequences of the first.
            by_line.dedup_by_key(|(line, _)| *line);
            let lines = Vec::from_iter(text.lines());
            let sentence = |(line, why): (usize, &str)| {
                let why = lines
                    .get(line - 1)
                    .copied()
                    .and_then(explain_common_mistake)
                    .unwrap_or_else(|| String::from(why));
                format!("line {line} can't be understood: {why}")
            };
            return Err(by_line.into_iter().map(sentence).collect());
        }
        let mut parser = FileParser {
            text: &text,
            line_starts,
            file: File::default(),
            problems: Vec::new(),
        };
        parser.parse_table(None, root.get_ref());
        parser.file.entries.sort_by_key(|entry| entry.line);
        parser.file.tables.sort_by_key(|(_, line)| *line);
        if parser.problems.is_empty() {
            Ok(parser.file)
        } else {
            Err(parser.problems)
        }
    }
}

struct FileParser<'a> {
    text: &'a str,
    line_starts: LineStarts,
    file: File,
    problems: Vec<String>,
}

impl FileParser<'_> {
    fn parse_table(&mut self, table: Option<&str>, content: &DeTable<'_>) {
        // The line of each key, to detect duplicates. TOML treats `listen` and `Listen` as different keys, but this parser does not.
        let mut lines = BTreeMap::<String, usize>::new();
        for (key, value) in content {
            let line = self.line_starts.line_at(key.span().start);
            let key = key.get_ref().to_lowercase().replace('_', "-");
            if let Some(first) = lines.insert(key.clone(), line) {
                let (first, line) = (first.min(line), first.max(line));
                self.problems
                    .push(format!("{key:?} in line {line} is already set in line {first}"));
                continue;
            }
            match (table, value.get_ref()) {
                (None, DeValue::Table(content)) if !is_shared(&key) || !self.is_inline(value) => {
                    self.file.tables.push((key.clone(), line));
                    self.parse_table(Some(&key), content);
                }
                _ => match self.values(value) {
                    Ok(values) => self.file.entries.push(Entry {
                        table: table.map(str::to_owned),
                        key,
                        line,
                        values,
                    }),
                    Err(why) => self.problems.push(format!("{key:?} in line {line} {why}")),
                },
            }
        }
    }

    /// Whether a table is written as a value, `key = { … }`.
    fn is_inline(&self, table: &Spanned<DeValue<'_>>) -> bool {
        self.text.as_bytes().get(table.span().start) == Some(&b'{')
    }

    fn values(&self, value: &Spanned<DeValue<'_>>) -> Result<Vec<String>, String> {
        let values = match value.get_ref() {
            DeValue::Array(values) => values
                .iter()
                .map(|v| self.value(v.get_ref()))
                .collect::<Result<Vec<_>, _>>()?,
            single => vec![self.value(single)?],
        };
        Ok(values.into_iter().filter(|value| !value.is_empty()).collect())
    }

    fn value(&self, value: &DeValue<'_>) -> Result<String, String> {
        let text = match value {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .map_err(|_| "is too large a number".to_owned())?
                .to_string(),
            DeValue::Float(number) => number.as_str().to_owned(),
            DeValue::Boolean(flag) => flag.to_string(),
            DeValue::Datetime(time) => time.to_string(),
            DeValue::Array(_) | DeValue::Table(_) => {
                return Err("takes a value, or a list of values".to_owned());
            }
        };
        if text.contains(char::REPLACEMENT_CHARACTER) {
            return Err("is not saved as UTF-8".to_owned());
        }
        Ok(text)
    }
}

/// The position of each line except the first. Counting the lines again for each key would take quadratic time.
struct LineStarts(Vec<usize>);

impl LineStarts {
    fn of(text: &str) -> Self {
        LineStarts(text.match_indices('\n').map(|(at, _)| at + 1).collect())
    }

    fn line_at(&self, position: usize) -> usize {
        self.0.partition_point(|start| *start <= position) + 1
    }
}

/// Explains two common mistakes better than the TOML parser does: spaces that TOML does not accept, and text without quotes.
fn explain_common_mistake(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=')?;
    let has_unusual_space = |text: &str| text.trim() != text.trim_matches([' ', '\t']);
    if has_unusual_space(key) || has_unusual_space(value) {
        return Some(
            "it has an unusual space character, such as a no-break space; write a plain space".to_owned(),
        );
    }
    let value = value.split(" #").next().unwrap_or(value).trim();
    let bare = value.trim_matches(['“', '”', '„', '‘', '’']);
    let is_text = !bare.is_empty() && !bare.contains(['"', '\'', '[', '{']);
    let lacks_quotes = is_text && DeValue::parse(value).is_err();
    let key = key.to_lowercase();
    let is_secret = SECRET_WORDS.iter().any(|word| key.contains(word));
    let shown = if is_secret { "***" } else { bare };
    lacks_quotes.then(|| format!("text must be in quotes, as in {shown:?}"))
}
