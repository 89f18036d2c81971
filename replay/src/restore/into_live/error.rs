//! Defines why a restore into a server that is in use has stopped.

use redoubt_rdb::RdbError;
use std::io;

/// Why a restore is incomplete. The keys restored so far stay.
#[derive(Debug, thiserror::Error)]
pub enum GiveError {
    /// The server has keys.
    #[error(
        "{target} was left as it was: it holds {keys} keys. Pass --keep to keep them and restore only the missing keys, or \
         --replace to overwrite the keys that have the same names"
    )]
    HasKeys {
        /// Its address.
        target: String,
        /// The number of keys.
        keys: u64,
    },
    /// The restore of another dataset is unfinished.
    #[error(
        "{target} was left as it was: another restore into it was not finished ({found}). {}, or pass --keep or --replace",
        how_to_finish(.found)
    )]
    Unfinished {
        /// Its address.
        target: String,
        /// The name of that dataset.
        found: String,
    },
    /// The server is not a valid target.
    #[error("{target} was left as it was: {why}")]
    Unfit {
        /// Its address.
        target: String,
        /// The reason.
        why: String,
    },
    /// The server refuses a key or a command.
    #[error(
        "{target} refuses {what}: {error}. The keys that were restored so far stay; run the same command to resume"
    )]
    Refused {
        /// Its address.
        target: String,
        /// The refused key or command.
        what: String,
        /// The server's error reply.
        error: String,
    },
    /// The server has been unavailable for too long.
    #[error("{target}: {why}. The keys that were restored so far stay; run the same command to resume")]
    Lost {
        /// Its address.
        target: String,
        /// The cause of the failure.
        why: String,
    },
    /// The RDB can't be read.
    #[error("the RDB file to restore can't be read: {0}")]
    Io(#[from] io::Error),
    /// The RDB is damaged.
    #[error("the RDB file to restore can't be read: {0}")]
    Rdb(#[from] RdbError),
}

/// Words the remedy for the unfinished restore that the marker `found` names. The latest state may have changed since that restore.
fn how_to_finish(found: &str) -> String {
    let words = found.split(' ').take_while(|word| !word.starts_with("filter="));
    match Vec::from_iter(words.filter_map(|word| word.strip_prefix("offset=")))[..] {
        [offset] => format!("To finish it, repeat it with --to-offset {offset} as its moment"),
        _ => "To finish it, repeat it with the same --to-time".to_owned(),
    }
}
