//! Defines the warnings that programs report for the verdict.
//!
//! A warning travels as plain text, so nodes and commands of every release can pass it on and print it. Its first words name its topic, and
//! its remedy comes last. Those words must not change:
//!
//! ```text
//! writes fail: the server answers OOM. To mend it: Run `CONFIG SET maxmemory SIZE`.
//! ```

use std::fmt;
use std::time::Duration;

/// Begins a warning about a certificate that expires.
pub const CERTIFICATE: &str = "a certificate needs renewal: ";
/// Begins a warning about an archive that lacks old writes.
pub const LATE_ARCHIVE: &str = "the archive is late: ";

const BEFORE_REMEDY: &str = ". To mend it: ";
/// Nodes refuse a report with a longer text.
const TEXT_BYTES_MAX: usize = 1024;
const CAUSE_BYTES_MAX: usize = 500;

/// The subject of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Topic {
    /// The serving cell serves no client.
    Outage,
    /// The serving cell answers reads, but no write succeeds.
    WritesFail,
    /// The server refuses some of the clients' commands because of its own state.
    Refusals,
    /// A cell's replay does not run.
    Replay,
    /// A loop keeps retrying.
    Retry,
    /// A replay would not be able to compact.
    Compaction,
    /// A replay can't write its archive.
    Archive,
    /// An archive lacks old writes.
    LateArchive,
    /// A certificate expires soon.
    Certificate,
    /// A setting is unsafe. Every warning without another topic has this one.
    Setting,
}

const FIRST_WORDS: [(Topic, &str); 9] = [
    (Topic::Outage, "clients are not served: "),
    (Topic::WritesFail, "writes fail: "),
    (Topic::Refusals, "some commands are refused: "),
    (Topic::Replay, "the replay does not work: "),
    (Topic::Retry, "a task keeps failing: "),
    (Topic::Compaction, "a compaction would fail: "),
    (Topic::Archive, "the archive can't be written: "),
    (Topic::LateArchive, LATE_ARCHIVE),
    (Topic::Certificate, CERTIFICATE),
];

impl Topic {
    /// Returns the topic of a reported text, which may begin with a program's name.
    pub fn of(text: &str) -> Topic {
        let position = |(topic, words): &(Topic, &str)| Some((text.find(words)?, *topic));
        let first = FIRST_WORDS.iter().filter_map(position).min_by_key(|(at, _)| *at);
        first.map_or(Topic::Setting, |(_, topic)| topic)
    }
}

/// A warning with its remedy. `Display` gives the text for a report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warning {
    /// Its subject.
    pub topic: Topic,
    /// A clause that names the cause.
    pub cause: String,
    /// Whole sentences that name the program, and the setting or command.
    pub remedy: String,
}

impl Warning {
    /// Creates a warning.
    pub fn new(topic: Topic, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Warning {
            topic,
            cause: cause.into(),
            remedy: remedy.into(),
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = FIRST_WORDS.iter().find(|(topic, _)| *topic == self.topic);
        let words = known.map_or("", |(_, words)| words);
        f.write_str(&with_remedy(&format!("{words}{}", self.cause), &self.remedy))
    }
}

/// Joins a cause and its remedy into a text that fits into a report.
pub fn with_remedy(cause: &str, remedy: &str) -> String {
    let cause = cut(cause, CAUSE_BYTES_MAX).trim_end_matches('.');
    fit(&format!("{cause}{BEFORE_REMEDY}{remedy}"))
}

/// Splits a reported text into its cause and its remedy. A program of an earlier release sends no remedy.
pub fn split_remedy(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(BEFORE_REMEDY) {
        Some((cause, remedy)) => (cause, Some(remedy)),
        None => (text, None),
    }
}

/// How many failing loops a report lists. It has other warnings too, and little room.
pub const LOOPS_REPORTED_MAX: usize = 4;

/// Cuts a text to the length that a report may carry.
pub fn fit(text: &str) -> String {
    cut(text, TEXT_BYTES_MAX).to_owned()
}

fn cut(text: &str, bytes_max: usize) -> &str {
    let end = (0..=bytes_max.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// Rounds a duration down for a reader, for example to `3 h`.
pub fn rough_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cause_changes_neither_the_topic_nor_the_remedy() {
        let cause = format!("clients are not served: {}", "é".repeat(2000));
        let text = Warning::new(Topic::Retry, cause, "Start it.").to_string();
        assert!(text.len() <= TEXT_BYTES_MAX);
        assert_eq!(Topic::of(&format!("replay-1: {text}")), Topic::Retry);
        assert_eq!(split_remedy(&text).1, Some("Start it."));
    }

    #[test]
    fn the_text_of_an_earlier_release_is_about_a_setting_and_has_no_remedy() {
        assert_eq!(Topic::of("it has no password"), Topic::Setting);
        assert_eq!(split_remedy("it has no password"), ("it has no password", None));
    }
}
