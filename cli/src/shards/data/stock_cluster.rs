//! Finds the masters of a stock Redis Cluster, and checks that their slots can't change during an adoption.

use crate::adopt::upstream;
use crate::args::Running;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_proxy::upstream::{Control, Upstream};
use redoubt_resp::info::{parse_info, parse_server};
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// One line of `CLUSTER NODES`.
#[derive(Debug)]
pub(super) struct Node {
    id: String,
    pub(super) address: String,
    pub(super) slots: Slots,
    is_myself: bool,
    is_master: bool,
    /// Only a node's own line shows this.
    is_migrating: bool,
}

impl Node {
    fn parse(line: &str) -> Option<Node> {
        let words = Vec::from_iter(line.split_whitespace());
        let (migrations, ranges): (Vec<&str>, Vec<&str>) =
            words.get(8..)?.iter().partition(|word| word.starts_with('['));
        let has_flag = |name| words[2].split(',').any(|flag| flag == name);
        Some(Node {
            id: words[0].to_owned(),
            address: words[1].split('@').next()?.to_owned(),
            slots: ranges.join(",").parse().ok()?,
            is_myself: has_flag("myself"),
            is_master: has_flag("master"),
            is_migrating: !migrations.is_empty(),
        })
    }
}

/// Returns the masters that own slots, ordered by their first slot. Each node is asked about itself, because gossip may be outdated.
pub(super) async fn masters(env: &Env, running: &Running) -> Result<Vec<Node>, Failure> {
    let (seed, mut masters) = (&running.server, Vec::new());
    for listed in inspect(env, &upstream(env, running, seed)?).await? {
        let address = if listed.is_myself {
            seed.to_owned()
        } else {
            listed.address
        };
        let view = inspect(env, &upstream(env, running, &address)?).await?;
        let own = view
            .into_iter()
            .find(|node| node.is_myself && node.id == listed.id);
        let own = own.ok_or_else(|| {
            Failure::failed(format!(
                "{address} is not the cluster node {} that {seed} lists at that address",
                listed.id
            ))
        })?;
        if own.is_master && !own.slots.is_empty() {
            masters.push(Node { address, ..own });
        }
    }
    masters.sort_by_key(|master| master.slots.iter().next());
    check_owners(&masters).map_err(Failure::failed)?;
    Ok(masters)
}

/// Checks one server, and returns the nodes that it knows.
async fn inspect(env: &Env, upstream: &Upstream) -> Result<Vec<Node>, Failure> {
    const NO_FAILOVER: &str = "cluster-replica-no-failover";
    let commands: [&[&[u8]]; 5] = [
        &[b"INFO"],
        &[b"CLUSTER", b"NODES"],
        &[b"CLUSTER", b"INFO"],
        &[b"CONFIG", b"GET", NO_FAILOVER.as_bytes(), b"cluster-databases"],
        // Only Valkey knows this command, from version 9 on.
        &[b"CLUSTER", b"GETSLOTMIGRATIONS"],
    ];
    let address = upstream.address();
    let replies = async {
        let mut server = Control::connect(env, upstream, REPLY_TIMEOUT).await?;
        server.call_all(&commands, REPLY_TIMEOUT).await
    };
    let replies = replies
        .await
        .map_err(|e| Failure::unavailable(format!("can't query {address}: {e}")))?;
    let refuse = |why: &str| Err(Failure::failed(format!("{address} {why}")));
    let text = |index: usize| replies.get(index).and_then(Value::as_str).unwrap_or_default();
    if text(0).contains("cluster_enabled:0") {
        return refuse("is not in cluster mode: use `redoubt adopt`");
    }
    if let Some(error) = replies.iter().take(4).find_map(Value::as_error) {
        return refuse(&format!("answers {error}"));
    }
    if parse_server(text(0).as_bytes()).is_ok_and(|server| server.version.0 < 7) {
        return refuse("is older than Redis 7.0: upgrade it");
    }
    let nodes = Option::<Vec<_>>::from_iter(text(1).lines().map(Node::parse)).unwrap_or_default();
    let Some(own) = nodes.iter().find(|node| node.is_myself) else {
        return refuse("gives an invalid reply to CLUSTER NODES");
    };
    if own.is_migrating || has_atomic_migration(text(2), replies.get(4)) {
        return refuse("has an open migration of slots: let it end, or run `redis-cli --cluster fix`");
    }
    let parameter = |name: &str| replies.get(3)?.field(name)?.as_str();
    if parameter("cluster-databases").is_some_and(|count| count != "1") {
        return refuse("has several cluster-databases, and a shard has only database 0");
    }
    if !own.is_master && parameter(NO_FAILOVER) != Some("yes") {
        return refuse(&format!(
            "is a replica that may fail over: send `CONFIG SET {NO_FAILOVER} yes` to all replicas"
        ));
    }
    Ok(nodes)
}

/// Whether Redis or Valkey runs a migration that `CLUSTER NODES` does not show.
fn has_atomic_migration(cluster_info: &str, valkey_jobs: Option<&Value>) -> bool {
    let tasks = parse_info(cluster_info.as_bytes()).get("cluster_slot_migration_active_tasks");
    let has_ended = |job: &Value| {
        matches!(
            job.field("state").and_then(Value::as_str),
            Some("success" | "failed" | "cancelled")
        )
    };
    tasks.is_some_and(|count| count != "0")
        || matches!(valkey_jobs, Some(Value::Array(jobs)) if !jobs.iter().all(has_ended))
}

fn check_owners(masters: &[Node]) -> Result<(), String> {
    let mut rest = Slots::all();
    for master in masters {
        if !rest.covers(&master.slots) {
            return Err(format!(
                "the slots {} have two owners, one of which is {}",
                &master.slots - &rest,
                master.address
            ));
        }
        rest = &rest - &master.slots;
    }
    match rest.is_empty() {
        true => Ok(()),
        false => Err(format!("the slots {rest} have no owner")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_needs_one_master() {
        let node = |slots| {
            Node::parse(&format!(
                "id 10.0.0.1:1@2,host myself,master - 0 0 1 connected {slots}"
            ))
            .unwrap()
        };
        assert_eq!(check_owners(&[node("0 2-16383"), node("1")]), Ok(()));
        assert_eq!(
            check_owners(&[node("0 2-16383")]).unwrap_err(),
            "the slots 1 have no owner"
        );
        let contested = check_owners(&[node("0-9"), node("8-16383")]).unwrap_err();
        assert_eq!(
            contested,
            "the slots 8-9 have two owners, one of which is 10.0.0.1:1"
        );
        assert!(node("0-9 [3->-other]").is_migrating);
        assert!(Node::parse("id too short").is_none());
    }
}
