//! Defines the warnings that programs report for the verdict.
//!
//! A [`Warning`] travels as fields. Its text, which `redoubt status` shows, has the cause, the topic's code, and the
//! remedy. The codes and the separator before the remedy must not change:
//!
//! ```text
//! writes fail: the server answers OOM [writes-fail]. To mend it: Run `CONFIG SET maxmemory SIZE`.
//! ```

use std::fmt;
use std::time::Duration;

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
    /// A server does not load the journal's base. The nodes trim nothing meanwhile.
    BadBase,
}

/// Each topic's code, and the words that begin its cause.
const TOPICS: [(Topic, &str, &str); 18] = [
    (Topic::Outage, " [outage]", "clients are not served: "),
    (Topic::WritesFail, " [writes-fail]", "writes fail: "),
    (Topic::Refusals, " [refusals]", "some commands are refused: "),
    (Topic::Replay, " [replay]", "the replay does not work: "),
    (Topic::Retry, " [retry]", "a task keeps failing: "),
    (Topic::Nodes, " [nodes]", "a task keeps failing: "),
    (Topic::Compaction, " [compaction]", "a compaction would fail: "),
    (Topic::Archive, " [archive]", "the archive can't be written: "),
    (Topic::LateArchive, " [late-archive]", "the archive is late: "),
    (
        Topic::Certificate,
        " [certificate]",
        "a certificate needs renewal: ",
    ),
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
    (
        Topic::BadBase,
        " [bad-base]",
        "the journal's base does not load: ",
    ),
];

impl Topic {
    /// The topics with which a replay reports that the master may have the only copy of a write.
    pub const OF_UNIQUE_MASTER: [Topic; 2] = [Topic::FailedCommand, Topic::MasterDiffers];

    fn code_and_words(self) -> (&'static str, &'static str) {
        let known = TOPICS.iter().find(|(topic, ..)| *topic == self);
        known.map_or(("", ""), |(_, code, words)| (code, words))
    }
}

fn without_code(cause: &str) -> &str {
    TOPICS
        .iter()
        .find_map(|(_, code, _)| cause.strip_suffix(code))
        .unwrap_or(cause)
}

/// A warning with its remedy. `Display` gives the text for a report.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    /// Creates a warning about a setting from a text of [`with_remedy`].
    pub fn about_setting(text: &str) -> Self {
        let (cause, remedy) = split_remedy(text);
        Warning::new(Topic::Setting, cause, remedy.unwrap_or_default())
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

/// Joins a cause and its remedy into a text that fits into a report.
pub fn with_remedy(cause: &str, remedy: &str) -> String {
    join(cause, "", remedy)
}

fn join(cause: &str, code: &str, remedy: &str) -> String {
    let cause = cut(cause, CAUSE_BYTES_MAX).trim_end_matches('.');
    fit(&format!("{cause}{code}{BEFORE_REMEDY}{remedy}"))
}

/// Splits a reported text into its cause and its remedy.
pub fn split_remedy(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(BEFORE_REMEDY) {
        Some((cause, remedy)) => (without_code(cause), Some(remedy)),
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
    fn a_long_cause_leaves_the_remedy_whole() {
        let cause = format!("clients are not served: [outage] {}", "é".repeat(2000));
        let text = Warning::new(Topic::Retry, cause, "Start it.").to_string();
        assert!(text.len() <= TEXT_BYTES_MAX);
        assert_eq!(split_remedy(&text).1, Some("Start it."));
    }

    #[test]
    fn a_text_may_lack_a_remedy() {
        assert_eq!(split_remedy("it has no password"), ("it has no password", None));
    }
}
