//! Defines the warnings that programs report for the verdict.
//!
//! A [`Warning`] travels as fields. Programs up to version 0.1.1 know only its text, so that travels too. The text has the cause, the
//! topic's code, and the remedy. The codes and the separator before the remedy must not change:
//!
//! ```text
//! writes fail: the server answers OOM [writes-fail]. To mend it: Run `CONFIG SET maxmemory SIZE`.
//! ```

use std::fmt;
use std::time::Duration;

/// Begins a warning about a certificate that expires.
pub const CERTIFICATE: &str = "a certificate needs renewal: ";
/// Begins a warning about an archive that lacks old writes.
pub const LATE_ARCHIVE: &str = "the archive is late: ";
/// The remedy for a certificate that expires.
pub const RENEW_CERTIFICATE: &str =
    "Renew it, for example with `redoubt certs`, and replace the file. No restart is needed.";
/// The remedy for a host that has no free local port for a connection.
pub const FREE_PORTS: &str = "Stop the programs that open many connections from that host, which `ss -tanp` shows. Or give the host more \
    ports with `sysctl -w net.ipv4.ip_local_port_range=\"FIRST LAST\"`. If the peer's address is IPv6, check that the host has IPv6.";

const BEFORE_REMEDY: &str = ". To mend it: ";
/// Nodes refuse a report with a longer text.
const TEXT_BYTES_MAX: usize = 1024;
const CAUSE_BYTES_MAX: usize = 500;

/// The subject of a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// A loop keeps retrying, because its program does not reach the journal's nodes.
    Nodes,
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
    /// After a recovery, two clusters have a quorum.
    TwoClusters,
    /// An archive can't restore some moments that it has stored.
    DamagedArchive,
    /// An archive's last drill has failed, or a scheduled one can't run.
    Drill,
    /// A replay does not compact, because the master's older server could not load its base.
    Upgrade,
    /// A command of the journal fails on the servers that replay it.
    FailedCommand,
    /// The master's data differs from the journal.
    MasterDiffers,
    /// A saved file may hold acknowledged writes that the journal lacks.
    SavedFile,
}

/// Each topic's code, and the words that begin its cause.
const TOPICS: [(Topic, &str, &str); 17] = [
    (Topic::Outage, " [outage]", "clients are not served: "),
    (Topic::WritesFail, " [writes-fail]", "writes fail: "),
    (Topic::Refusals, " [refusals]", "some commands are refused: "),
    (Topic::Replay, " [replay]", "the replay does not work: "),
    (Topic::Retry, " [retry]", "a task keeps failing: "),
    (Topic::Nodes, " [nodes]", "a task keeps failing: "),
    (Topic::Compaction, " [compaction]", "a compaction would fail: "),
    (Topic::Archive, " [archive]", "the archive can't be written: "),
    (Topic::LateArchive, " [late-archive]", LATE_ARCHIVE),
    (Topic::Certificate, " [certificate]", CERTIFICATE),
    (
        Topic::TwoClusters,
        " [two-clusters]",
        "two clusters may take writes: ",
    ),
    (
        Topic::DamagedArchive,
        " [damaged-archive]",
        "the archive is damaged: ",
    ),
    (Topic::Drill, " [drill]", "the archive's drill fails: "),
    (
        Topic::Upgrade,
        " [upgrade]",
        "compactions wait for the servers' upgrade: ",
    ),
    (
        Topic::FailedCommand,
        " [failed-command]",
        "the journal can't be replayed: ",
    ),
    (
        Topic::MasterDiffers,
        " [master-differs]",
        "the master's data differs from the journal: ",
    ),
    (
        Topic::SavedFile,
        " [saved-file]",
        "a saved file may hold acknowledged writes that the journal lacks: ",
    ),
];

impl Topic {
    /// The topics with which a replay reports that the master may have the only copy of a write.
    pub const OF_UNIQUE_MASTER: [Topic; 2] = [Topic::FailedCommand, Topic::MasterDiffers];

    fn code_and_words(self) -> (&'static str, &'static str) {
        let known = TOPICS.iter().find(|(topic, ..)| *topic == self);
        known.map_or(("", ""), |(_, code, words)| (code, words))
    }

    /// Returns the topic of a reported text, which may begin with a program's name.
    pub fn of(text: &str) -> Topic {
        match text.rsplit_once(BEFORE_REMEDY) {
            Some((cause, _)) => split_code(cause).1,
            // Version 0.1.0 sends neither a code nor a remedy.
            None if text.contains(CERTIFICATE) => Topic::Certificate,
            None if text.contains(LATE_ARCHIVE) => Topic::LateArchive,
            None => Topic::Setting,
        }
    }
}

fn split_code(cause: &str) -> (&str, Topic) {
    let split = |(topic, code, _): &(Topic, &str, &str)| Some((cause.strip_suffix(code)?, *topic));
    TOPICS.iter().find_map(split).unwrap_or((cause, Topic::Setting))
}

/// A warning with its remedy. `Display` gives the text for a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// Its subject.
    pub topic: Topic,
    /// A clause that names the cause.
    pub cause: String,
    /// Whole sentences that name the program, and the setting or command. Version 0.1.0 sends none.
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

    /// Creates a warning about a setting from a text of [`with_remedy`].
    pub fn about_setting(text: &str) -> Self {
        let (cause, remedy) = split_remedy(text);
        Warning::new(Topic::Setting, cause, remedy.unwrap_or_default())
    }

    /// Reads the text of a peer that sends no fields.
    pub fn of_older_peer(text: &str) -> Self {
        let (topic, (cause, remedy)) = (Topic::of(text), split_remedy(text));
        let cause = cause.strip_prefix(topic.code_and_words().1).unwrap_or(cause);
        Warning::new(topic, cause, remedy.unwrap_or_default())
    }

    /// Returns the cause after the topic's words, as in `writes fail: the server answers OOM`.
    pub fn summary(&self) -> String {
        format!("{}{}", self.topic.code_and_words().1, self.cause)
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.topic == Topic::Setting && self.remedy.is_empty() {
            true => f.write_str(cut(&self.cause, TEXT_BYTES_MAX)),
            false => f.write_str(&join(
                &self.summary(),
                self.topic.code_and_words().0,
                &self.remedy,
            )),
        }
    }
}

/// Returns the texts of `warnings`.
pub fn texts(warnings: &[Warning]) -> Vec<String> {
    warnings.iter().map(Warning::to_string).collect()
}

/// Fills `warnings` from their `texts`, if the peer has sent only those.
pub fn fill_for_older_peer<'a>(warnings: &mut Vec<Warning>, texts: impl IntoIterator<Item = &'a String>) {
    if warnings.is_empty() {
        warnings.extend(texts.into_iter().map(|text| Warning::of_older_peer(text)));
    }
}

/// Joins a cause and its remedy into a text that fits into a report.
pub fn with_remedy(cause: &str, remedy: &str) -> String {
    join(cause, "", remedy)
}

fn join(cause: &str, code: &str, remedy: &str) -> String {
    let cause = cut(cause, CAUSE_BYTES_MAX).trim_end_matches('.');
    fit(&format!("{cause}{code}{BEFORE_REMEDY}{remedy}"))
}

/// Splits a reported text into its cause and its remedy. A program of an earlier release sends no remedy.
pub fn split_remedy(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(BEFORE_REMEDY) {
        Some((cause, remedy)) => (split_code(cause).0, Some(remedy)),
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

/// Returns the warning that the large packets of `sender` don't reach the working node `name`.
#[must_use]
pub fn broken_link(sender: &str, name: &str, address: &str) -> Warning {
    let cause =
        format!("{sender} does not reach node {name} at {address}, so the next failure may stop all writes");
    let host = crate::HostPort::host_of(address);
    let remedy = format!(
        "In the firewall, allow connections from {sender} to {address}. If `ping -M do -s 1472 {host}` fails on the host of {sender}, the \
         path drops large packets: give both hosts an MTU that it passes."
    );
    Warning::new(Topic::Retry, cause, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cause_changes_neither_the_topic_nor_the_remedy() {
        let cause = format!("clients are not served: [outage] {}", "é".repeat(2000));
        let text = Warning::new(Topic::Retry, cause, "Start it.").to_string();
        assert!(text.len() <= TEXT_BYTES_MAX);
        assert_eq!(Topic::of(&format!("replay-1: {text}")), Topic::Retry);
        assert_eq!(split_remedy(&text).1, Some("Start it."));
    }

    #[test]
    fn an_older_peers_text_gives_the_same_warning() {
        for topic in TOPICS
            .map(|(topic, ..)| topic)
            .into_iter()
            .chain([Topic::Setting])
        {
            let warning = Warning::new(topic, "it is busy", "Wait.");
            assert_eq!(Warning::of_older_peer(&warning.to_string()), warning);
        }
        assert_eq!(Warning::of_older_peer("it is open").to_string(), "it is open");
    }

    #[test]
    fn only_the_code_decides_the_topic() {
        let text = "any words [writes-fail]. To mend it: Free memory.";
        assert_eq!(Topic::of(text), Topic::WritesFail);
        assert_eq!(split_remedy(text), ("any words", Some("Free memory.")));
        assert_eq!(
            Topic::of("writes fail: no code. To mend it: Wait."),
            Topic::Setting
        );
    }

    #[test]
    fn the_text_of_an_earlier_release_is_about_a_setting_and_has_no_remedy() {
        assert_eq!(Topic::of("it has no password"), Topic::Setting);
        assert_eq!(split_remedy("it has no password"), ("it has no password", None));
    }
}
