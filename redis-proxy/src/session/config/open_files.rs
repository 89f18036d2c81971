//! Divides the process's open files between clients and the proxy's own connections.

use super::Config;
use redoubt_types::limits::{OTHER_OPEN_FILES, SPARES_MAX};

/// The maximum number of connections to the port of --stale-reads. A low limit on open files reduces it.
const STALE_READERS_MAX: usize = 4096;
/// The number of open files that each additional thread needs. Its runtime takes 4. For each of the two RESP versions, the thread also has
/// one shared server connection and some spare connections.
const THREAD_FILES: usize = 4 + 2 * (1 + SPARES_MAX);

impl Config {
    /// Returns the number of open files that clients may not use.
    fn other_files(&self) -> u64 {
        OTHER_OPEN_FILES + ((self.threads() - 1) * THREAD_FILES) as u64
    }

    /// Returns how many of `clients_max` clients fit into a limit of `files` open files (`None`: no limit). The proxy refuses further
    /// clients at once. If it accepted them, they would wait for a server connection until the deadline.
    pub fn clients_that_fit(&self, files: Option<u64>) -> usize {
        let Some(files) = files else {
            return self.clients_max;
        };
        let files = files.saturating_sub(self.other_files());
        // Each client takes one file, and a dedicated server connection takes a second. With shared connections, assume that half of the
        // clients need a dedicated connection at the same time. Two clients then take three files.
        let fit = if self.shared_upstream {
            files / 3 * 2
        } else {
            files / 2
        };
        self.clients_max.min(usize::try_from(fit).unwrap_or(usize::MAX))
    }

    /// Returns how many shared clients may move to a dedicated connection, given a limit of `files` open files. Enough files must remain
    /// for the journal, capture and barriers.
    pub fn own_that_fit(&self, files: Option<u64>) -> usize {
        let Some(limit) = files else { return usize::MAX };
        let taken = self.other_files() + self.clients_that_fit(files) as u64;
        usize::try_from(limit.saturating_sub(taken)).unwrap_or(usize::MAX)
    }

    /// Returns how many connections to servers a client of the stale-reads port may need. A current read may also need the master.
    pub(crate) fn links_per_reader(&self) -> usize {
        1 + usize::from(self.stale_reads_max_ms == 0)
    }

    /// Reserves files for the stale-reads port, and returns its connection limit. Each of its connections takes two files from the budget
    /// for dedicated connections.
    pub(crate) fn take_stale_readers(&mut self) -> usize {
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
    fn a_client_with_a_dedicated_connection_takes_two_files() {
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
        for (files, dedicated_clients, shared_clients) in [
            (None, 1000, 1000),
            (Some(2000 + OTHER_OPEN_FILES), 1000, 1000),
            (Some(1999 + OTHER_OPEN_FILES), 999, 1000),
            (Some(1200 + OTHER_OPEN_FILES), 600, 800),
            (Some(OTHER_OPEN_FILES), 0, 0),
            (Some(1), 0, 0),
        ] {
            assert_eq!(own.clients_that_fit(files), dedicated_clients, "{files:?} files");
            assert_eq!(shared.clients_that_fit(files), shared_clients, "{files:?} files");
            if let Some(files) = files {
                let taken = shared.own_that_fit(Some(files)) + shared_clients;
                assert!(
                    taken <= files.saturating_sub(OTHER_OPEN_FILES) as usize,
                    "{files}"
                );
            }
        }
    }
}
