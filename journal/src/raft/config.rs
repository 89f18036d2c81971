//! Configures openraft.

use openraft::{Config, SnapshotPolicy};
use redoubt_types::limits::{
    ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, GRPC_MESSAGE_BYTES_MAX, HEARTBEAT_INTERVAL,
    RAFT_BATCH_BYTES_MAX,
};
use std::time::Duration;

/// The maximum number of log entries in one AppendEntries. The log reader limits the bytes.
const RAFT_BATCH_ENTRIES_MAX: u64 = 512;

// A peer must be able to decode the log reader's largest batch, including its envelope.
const _: () = assert!(RAFT_BATCH_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX / 2);

pub(crate) fn raft_config(cluster: &str, is_named: bool) -> Result<Config, openraft::ConfigError> {
    let ms = |d: Duration| d.as_millis() as u64;
    Config {
        cluster_name: cluster.to_owned(),
        heartbeat_interval: ms(HEARTBEAT_INTERVAL),
        // A named journal (any journal other than `default`) runs without openraft's timers. For such a journal, this value only sets the
        // deadlines of requests.
        election_timeout_min: if is_named {
            ms(ELECTION_TIMEOUT_MAX) - 1
        } else {
            ms(ELECTION_TIMEOUT_MIN)
        },
        election_timeout_max: ms(ELECTION_TIMEOUT_MAX),
        // Named journals share one heartbeat instead, and have their own election timer (`election/heartbeat.rs`).
        enable_tick: !is_named,
        enable_elect: !is_named,
        // `quorum_loss_probe_interval` stays off. Its fixed times would silence a new leader whose syncs are slow, and it knows neither
        // shared heartbeats nor stalled followers. `election/silence.rs` does its job.
        max_payload_entries: RAFT_BATCH_ENTRIES_MAX,
        max_append_entries: Some(RAFT_BATCH_ENTRIES_MAX),
        // A node that was cut off must not raise the term when it comes back.
        enable_pre_vote: Some(true),
        // A restarted leader would otherwise stand at once and without a pre-vote, and so depose its successor.
        enable_leader_restore: Some(false),
        // The Raft log holds the journal's data, so no entry is removed before a base (an RDB snapshot) covers the entry. A Raft snapshot
        // is not a base: it holds the journal's state at the point where the trimmed log begins. The node builds a Raft snapshot only to
        // trim the log (`compaction/trim.rs`), and then removes all entries before that point.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        ..Config::default()
    }
    .validate()
}
