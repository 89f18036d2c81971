//! Compares the lines that two cells report.

use super::renames::{OTHERS, REPORTED, redacted_line};
use std::collections::BTreeMap;

/// Begins the number of databases among a cell's reported settings.
const DATABASES: &str = "databases=";

/// The lines in which a cell differs from a master, without the new names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// The master's lines that the cell lacks.
    pub missing: Vec<String>,
    /// The master's lines for the commands that the cell has renamed to an unknown name. A cell tries the journal's names, so these lines
    /// are missing too once the journal has recorded them.
    pub unconfirmed: Vec<String>,
    /// The cell's lines for the commands that the master has not changed, and for more databases.
    pub extra: Vec<String>,
}

impl Difference {
    /// Compares the reported settings of a master and of a cell.
    pub fn of(master: &[String], cell: &[String]) -> Difference {
        /// Returns each command with the checksum of its name, which a disabled command lacks.
        fn commands(settings: &[String]) -> BTreeMap<&str, &str> {
            let entries = settings
                .iter()
                .filter_map(|setting| setting.strip_prefix(REPORTED));
            let words = entries.flat_map(|entry| entry.split(' '));
            words
                .map(|word| word.split_once(':').unwrap_or((word, "")))
                .collect()
        }
        let line = |command: &str, checksum: &str| match command {
            OTHERS => "further rename-command lines".to_owned(),
            _ => redacted_line(command, checksum.is_empty()),
        };
        let databases = |settings: &[String]| {
            let mut counts = settings
                .iter()
                .filter_map(|setting| setting.strip_prefix(DATABASES));
            counts.next()?.parse::<u64>().ok()
        };
        let mut difference = Difference::default();
        match databases(master).zip(databases(cell)) {
            Some((wanted, found)) if found < wanted => difference.missing.push(format!("databases {wanted}")),
            Some((wanted, found)) if found > wanted => difference.extra.push(format!("databases {found}")),
            _ => {}
        }
        let mut cell = commands(cell);
        for (command, wanted) in commands(master) {
            match (wanted, cell.remove(command)) {
                (_, Some(found)) if found == wanted => {}
                ("?", Some(found)) if !found.is_empty() => {}
                (_, Some("?")) if !wanted.is_empty() => difference.unconfirmed.push(line(command, wanted)),
                _ => difference.missing.push(line(command, wanted)),
            }
        }
        difference
            .extra
            .extend(cell.into_iter().map(|(command, found)| line(command, found)));
        difference
    }

    /// Returns the master's lines that the cell can't show: the missing and the unconfirmed ones.
    pub fn lacking(&self) -> Vec<String> {
        self.missing.iter().chain(&self.unconfirmed).cloned().collect()
    }

    /// Compares the settings that [`Difference::of`] leaves out. Returns the name and value of each that the master does not share, with
    /// the master's value if it has reported one.
    pub fn values<'a>(master: &'a [String], cell: &'a [String]) -> Vec<(&'a str, &'a str, Option<&'a str>)> {
        let differing = cell
            .iter()
            .filter(|it| !Difference::covers(it) && !master.contains(it));
        let with_wanted = |setting: &'a String| {
            let (name, value) = setting.split_once('=')?;
            let wanted = master
                .iter()
                .find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
            Some((name, value, wanted))
        };
        differing.filter_map(with_wanted).collect()
    }

    /// Whether [`Difference::of`] compares this reported setting.
    pub fn covers(setting: &str) -> bool {
        setting.starts_with(DATABASES) || setting.starts_with(REPORTED)
    }

    /// Lists lines in a message.
    pub fn list(lines: &[String]) -> String {
        format!("`{}`", lines.join("`, `"))
    }
}
