//! Divides the process's open files between clients and the proxy's own connections.

use super::Config;
use redoubt_types::limits::{OTHER_OPEN_FILES, SPARES_MAX};

/// Connections at most to the port of --stale-reads, where files allow them.
const STALE_READERS_MAX: usize = 4096;
/// Open files of a further thread: its runtime's, and for each version of RESP a shared connection and its spares.
const THREAD_FILES: usize = 4 + 2 * (1 + SPARES_MAX);

impl Config {
    /// The open files that clients may not use.
    fn other_files(&self) -> u64 {
        OTHER_OPEN_FILES + ((self.threads() - 1) * THREAD_FILES) as u64
    }

    /// How many of `clients_max` clients a process can serve that may open so many files (`None`: any number). One that can't be
    /// served is told so at once; without this it would wait for a connection to the server up to the deadline.
    pub fn clients_that_fit(&self, files: Option<u64>) -> usize {
        let Some(files) = files else {
            return self.clients_max;
        };
        let files = files.saturating_sub(self.other_files());
        // Of those who share, half may need a connection of their own at a time.
        let fit = if self.shared_upstream {
            files / 3 * 2
        } else {
            files / 2
        };
        self.clients_max.min(usize::try_from(fit).unwrap_or(usize::MAX))
    }

    /// How many connections of their own clients who share may have when the process may open so many files: none may take what
    /// the journal, the capture and the fences need.
    pub fn own_that_fit(&self, files: Option<u64>) -> usize {
        let left = files.map(|files| {
            files
                .saturating_sub(self.other_files())
                .saturating_sub(self.clients_that_fit(Some(files)) as u64)
        });
        left.map_or(usize::MAX, |left| usize::try_from(left).unwrap_or(usize::MAX))
    }

    /// Connections at most that may read of a replica: each takes two files, from those that clients may have of their own.
    pub fn take_stale_readers(&mut self) -> usize {
        let readers = (self.own_max / 4).min(STALE_READERS_MAX);
        self.own_max -= 2 * readers;
        readers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn a_client_with_its_own_server_connection_takes_two_files() {
        let config = |line: &str| {
            let args = ["redoubt-proxy", "--endpoints", "a:1"].into_iter();
            Config::try_parse_from(args.chain(line.split_whitespace())).unwrap()
        };
        let own = config("--threads 1 --clients-max 1000 --shared-upstream false");
        let shared = config("--threads 1 --clients-max 1000");
        let threaded = config("--threads 3 --clients-max 1000 --shared-upstream false");
        assert_eq!(
            threaded.clients_that_fit(Some(2000 + OTHER_OPEN_FILES)),
            1000 - THREAD_FILES
        );
        for (files, of_own, of_shared) in [
            (None, 1000, 1000),
            (Some(2000 + OTHER_OPEN_FILES), 1000, 1000),
            (Some(1999 + OTHER_OPEN_FILES), 999, 1000),
            (Some(1200 + OTHER_OPEN_FILES), 600, 800),
            (Some(OTHER_OPEN_FILES), 0, 0),
            (Some(1), 0, 0),
        ] {
            assert_eq!(own.clients_that_fit(files), of_own, "{files:?} files");
            assert_eq!(shared.clients_that_fit(files), of_shared, "{files:?} files");
            if let Some(files) = files {
                let taken = shared.own_that_fit(Some(files)) + of_shared;
                assert!(
                    taken <= files.saturating_sub(OTHER_OPEN_FILES) as usize,
                    "{files}"
                );
            }
        }
    }
}
