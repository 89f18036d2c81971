//! Follows the operator's store, which names the master of each plain instance (an instance without a journal). One watch serves all these
//! instances. It polls the nodes for the tail of the store's journal, and reads the store only when the tail has moved.

use super::journal::NodeProbe;
use super::polls::{Polls, VoterResponse};
use crate::decide::{Vote, is_recent};
use crate::limits::UNREAD_MAX;
use crate::settings::Voters;
use redoubt_client::Description;
use redoubt_env::{Env, Task};
use redoubt_store::{Entries, JOURNAL, Reader};
use redoubt_types::limits::LEASE;
use redoubt_types::{BootTime, ClusterId, JournalName, Offset};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

pub(super) struct StoreWatch {
    polls: Polls<Description>,
    snapshot: watch::Receiver<Snapshot>,
    _reading: Task<()>,
}

/// A cluster id, and the tail of the store's journal in that cluster.
type Tail = (ClusterId, Offset);

/// The result of the last read of the store.
#[derive(Default)]
struct Snapshot {
    /// The keys whose value is this host's name. `None` before the first read.
    keys: Option<BTreeSet<String>>,
    /// The highest tails that nodes had reported before the read.
    covered: BTreeMap<ClusterId, Offset>,
    /// When a node first reported a tail beyond `covered`.
    behind_since: Option<BootTime>,
}

impl StoreWatch {
    pub(super) fn start(env: &Env, nodes: &Voters, host: &str) -> Self {
        #[expect(clippy::expect_used, reason = "the name is a constant")]
        let probe = NodeProbe(JournalName::parse(JOURNAL).expect("a valid name"));
        let polls = Polls::start(env, nodes, &probe);
        let (sender, snapshot) = watch::channel(Snapshot::default());
        let responses = polls.responses.clone();
        let reading = follow(env.clone(), probe, host.to_owned(), responses, sender);
        StoreWatch {
            polls,
            snapshot,
            _reading: env.spawn(reading),
        }
    }

    pub(super) fn votes(&self, key: &str, now: BootTime) -> Vec<Vote> {
        let snapshot = self.snapshot.borrow();
        self.polls.votes(now, LEASE, |description| {
            snapshot.vote(key, tail(description), now)
        })
    }
}

impl Snapshot {
    fn covers(&self, (cluster, tail): Tail) -> bool {
        self.covered.get(&cluster).is_some_and(|covered| *covered >= tail)
    }

    /// The vote of a node that reports `tail`.
    fn vote(&self, key: &str, tail: Tail, now: BootTime) -> Vote {
        let is_overdue = |since| now.since(since) >= UNREAD_MAX;
        match &self.keys {
            Some(keys) if !keys.contains(key) => Vote::Elsewhere,
            Some(_) if self.covers(tail) => Vote::Here,
            _ if self.behind_since.is_some_and(is_overdue) => Vote::Silent,
            // The store has a change that this host has not read yet. Most changes concern other keys, so the vote is to abstain. If this
            // host already has the virtual IP, abstaining keeps it. Abstaining never adds a virtual IP, so a host that returns from a
            // partition can add the virtual IP only after it has read the change.
            _ => Vote::Abstain,
        }
    }

    fn update(&mut self, entries: &Entries, host: &str, tails: BTreeSet<Tail>) {
        let local_entries = entries.iter().filter(|(_, value)| *value == host);
        self.keys = Some(local_entries.map(|(key, _)| key.clone()).collect());
        self.covered.extend(tails);
        self.behind_since = None;
    }
}

fn tail(description: &Description) -> Tail {
    (description.cluster, description.position.tail)
}

async fn follow(
    env: Env,
    probe: NodeProbe,
    host: String,
    mut responses: watch::Receiver<Vec<VoterResponse<Description>>>,
    snapshot: watch::Sender<Snapshot>,
) {
    let mut reader: Option<(Vec<String>, Reader)> = None;
    while responses.changed().await.is_ok() {
        let unread: BTreeSet<Tail> = responses
            .borrow_and_update()
            .iter()
            .filter_map(|response| response.response.as_ref().map(tail))
            .filter(|tail| !snapshot.borrow().covers(*tail))
            .collect();
        if unread.is_empty() {
            continue;
        }
        let is_first_try = snapshot.borrow().behind_since.is_none();
        if is_first_try {
            snapshot.send_modify(|snapshot| snapshot.behind_since = Some(env.now()));
        }
        // Read only from nodes that have responded recently. Otherwise the reader could wait for seconds on a node that hangs. For example,
        // a node may run on the same host as a failed master.
        let responsive_nodes: Vec<String> = responses
            .borrow()
            .iter()
            .filter(|response| is_recent(response.requested_at, env.now(), LEASE))
            .map(|response| response.voter.clone())
            .collect();
        reader.take_if(|(nodes, _)| *nodes != responsive_nodes);
        let (_, reader) = reader.get_or_insert_with(|| {
            let client = probe.client(&env, responsive_nodes.clone());
            (responsive_nodes, Reader::new(&env, &client))
        });
        match reader.read(UNREAD_MAX).await {
            Ok(entries) => snapshot.send_modify(|snapshot| snapshot.update(entries, &host, unread)),
            Err(error) if is_first_try => {
                tracing::warn!(%error, "can't read the virtual IPs' masters from the operator's journal")
            }
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_depends_on_the_key_and_on_unread_changes() {
        let tail = |offset| (ClusterId::new([1; 16]), Offset::new(offset));
        let (soon, late) = (BootTime::default(), BootTime::new(UNREAD_MAX));
        let mut snapshot = Snapshot::default();
        assert_eq!(snapshot.vote("ours", tail(5), soon), Vote::Abstain);
        let entries = [("ours", "a1"), ("theirs", "a2")].map(|(key, value)| (key.into(), value.into()));
        snapshot.update(&entries.into(), "a1", [tail(5), tail(4)].into());
        snapshot.behind_since = Some(soon);
        let rows = [
            ("all is read", "ours", 5, late, Vote::Here),
            ("the node lags", "ours", 3, late, Vote::Here),
            ("a change is being read", "ours", 6, soon, Vote::Abstain),
            ("a change can't be read", "ours", 6, late, Vote::Silent),
            ("another host is named", "theirs", 6, soon, Vote::Elsewhere),
            ("no host is named", "missing", 5, soon, Vote::Elsewhere),
        ];
        for (name, key, offset, now, expected) in rows {
            assert_eq!(snapshot.vote(key, tail(offset), now), expected, "{name}");
        }
    }
}
