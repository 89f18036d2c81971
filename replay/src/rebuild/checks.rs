//! Decides from a server's INFO whether the server may be rebuilt, and whether the rebuild is complete. This module is pure.
//!
//! A server that holds any data is never rebuilt. At the end of a rebuild, the server is detached: it stops replicating and becomes a
//! master. The rebuild is complete only if the server then reports that its previous replid ends at the goal offset.

use crate::server::ServerState;
use redoubt_resp::info::{ReplicationInfo, Role};
use redoubt_types::{HostPort, Offset, ReplId};

/// Why a server is not a valid target for a rebuild.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// The server's version is too old. Replayed commands would have different results on it (H23).
    #[error("it is version {}.{}.{}, and 7.0 is the oldest supported", .0.0, .0.1, .0.2)]
    TooOld((u32, u32, u32)),
    /// It is loading its data set.
    #[error("it is still loading its data set: try again later")]
    Loading,
    /// It has keys.
    #[error(
        "it holds {0} keys, which a rebuild would delete: use an empty server. To restore into a cluster that is in use, run \
         `redoubt restore --into redis://PROXY:PORT`"
    )]
    HasKeys(u64),
    /// It has function libraries.
    #[error("it holds {0} function libraries, which a rebuild would delete: use an empty server")]
    HasFunctions(usize),
    /// It is a replica.
    #[error("it is a replica of {0}: send it REPLICAOF NO ONE first, if nothing else feeds it")]
    IsReplica(String),
    /// It has replicas, so it is in use. It may be a live master that happens to be empty.
    #[error("{0} replicas are attached to it, so it is in use")]
    HasReplicas(u64),
}

/// Checks that the server is a valid target for a rebuild.
///
/// # Errors
/// When it is not. The error is the first reason found.
pub(super) fn check_target(state: &ServerState) -> Result<(), Unfit> {
    let (server, replication) = (&state.server, &state.replication);
    if server.version < (7, 0, 0) {
        return Err(Unfit::TooOld(server.version));
    }
    if server.loading {
        return Err(Unfit::Loading);
    }
    if state.keys > 0 {
        return Err(Unfit::HasKeys(state.keys));
    }
    if state.functions > 0 {
        return Err(Unfit::HasFunctions(state.functions));
    }
    if replication.role == Role::Replica {
        let host = replication.master_host.as_deref().unwrap_or("?");
        let port = replication.master_port.unwrap_or(0);
        return Err(Unfit::IsReplica(HostPort::new(host, port).to_string()));
    }
    if replication.connected_slaves > 0 {
        return Err(Unfit::HasReplicas(replication.connected_slaves));
    }
    Ok(())
}

/// Whether a detached server is a master whose old replid ends at exactly `goal`.
pub(super) fn is_detached_at(replication: &ReplicationInfo, replid: ReplId, goal: Offset) -> bool {
    replication.role == Role::Master
        && replication.replid2 == Some(replid)
        && replication.second_offset == Some(goal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::tests::{NONE, X, replica};
    use redoubt_resp::info::{parse_replication, parse_server};

    fn master(replicas: u64) -> ReplicationInfo {
        let text = format!(
            "role:master\r\nmaster_replid:{NONE}\r\nmaster_replid2:{X}\r\nmaster_repl_offset:90\r\n\
             second_repl_offset:91\r\nconnected_slaves:{replicas}\r\n"
        );
        parse_replication(text.as_bytes()).unwrap()
    }

    fn check(version: &str, replication: ReplicationInfo, keys: u64, functions: usize) -> Result<(), Unfit> {
        let server = parse_server(format!("redis_version:{version}\r\nrun_id:{X}\r\n").as_bytes()).unwrap();
        check_target(&ServerState {
            server,
            replication,
            keys,
            functions,
        })
    }

    #[test]
    fn h22_a_rebuild_accepts_only_an_empty_unattached_server() {
        let new = "7.0.15";
        assert_eq!(check(new, master(0), 0, 0), Ok(()));
        assert_eq!(check("6.2.14", master(0), 0, 0), Err(Unfit::TooOld((6, 2, 14))));
        assert_eq!(check(new, master(0), 1, 0), Err(Unfit::HasKeys(1)));
        assert_eq!(check(new, master(0), 0, 2), Err(Unfit::HasFunctions(2)));
        assert_eq!(
            check(new, replica("up", 5), 0, 0),
            Err(Unfit::IsReplica("127.0.0.1:1".to_owned()))
        );
        assert_eq!(check(new, master(1), 0, 0), Err(Unfit::HasReplicas(1)));
    }

    #[test]
    fn a_promotion_counts_only_at_the_goal_offset() {
        let x = ReplId::parse(X.as_bytes()).unwrap();
        assert!(is_detached_at(&master(0), x, Offset::new(90)));
        assert!(!is_detached_at(&master(0), x, Offset::new(89)));
        assert!(!is_detached_at(&replica("up", 90), x, Offset::new(90)));
    }
}
