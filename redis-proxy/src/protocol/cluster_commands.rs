//! Recognizes the client commands that a shard treats differently. This module is pure.

use bytes::Bytes;
use redoubt_env::planted;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};

/// Precedes the node id in a master's `CLUSTER COUNT-FAILURE-REPORTS`. The server repeats the unknown id in its error, which would otherwise
/// equal its error for `CLUSTER REPLICAS`.
pub(crate) const FAILURE_REPORTS_MARK: &str = "failure-reports-of:";
/// The command that the server gets in place of `ASKING`. It has the same reply and ACL categories, and no effect on a master.
pub(crate) const ASKING_REPLACEMENT: &[&[u8]] = &[b"READWRITE"];

/// Returns the command that a master's server must get in place of `head`, so that the reply can be recognized by its content.
pub(crate) fn marked(head: &RequestHead) -> Option<Vec<Bytes>> {
    (head.is_subcommand(Name::Cluster, "count-failure-reports") && head.arg_count == 3).then(|| {
        let id = [FAILURE_REPORTS_MARK.as_bytes(), head.arg(2)].concat();
        vec![
            Bytes::copy_from_slice(head.arg(0)),
            Bytes::copy_from_slice(head.arg(1)),
            id.into(),
        ]
    })
}

/// Whether the command would let the client's next command use a moving slot (S6).
pub(crate) fn is_asking(head: &RequestHead) -> bool {
    head.command == Name::Asking && head.arg_count == 1 && !planted::on("s06_asking_is_forwarded")
}

/// Whether a `CLUSTER` command leaves the topology as it is (S6).
pub(crate) fn is_harmless(head: &RequestHead) -> bool {
    let harmless = [Fact::DescribesCluster, Fact::ReadsCluster];
    head.command == Name::Cluster && (head.arg_count == 1 || head.facts().has_any(&harmless))
}

/// Whether a shard relies on this parameter's value (S1, S2).
pub(crate) fn is_cluster_parameter(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(b"cluster-") || matches!(&name[..], b"bind" | b"tls-cluster")
}
