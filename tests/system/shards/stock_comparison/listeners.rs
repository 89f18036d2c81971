//! Keeps clients connected to every node, and collects the frames that they get without asking.

use super::client::{Client, Reply};
use super::facts::{Facts, text_of};
use super::node::{Node, Role, living};
use super::probes::PROTOCOLS;
use super::systems::Step;
use futures_util::future::join_all;
use std::collections::BTreeMap;

const SUBSCRIBE: &str = "SUBSCRIBE news, PSUBSCRIBE __keyspace@0__:*event, SSUBSCRIBE $event";

struct Listener {
    kind: &'static str,
    /// The position of its node.
    index: usize,
    place: String,
    client: Client,
    /// The frames that are not reported yet.
    frames: Vec<Reply>,
    /// The number of frames that the probes for events must cause.
    expected: usize,
}

/// The clients that stay connected during the probes for events, and during the next step.
#[derive(Default)]
pub(super) struct Listeners(Vec<Listener>);

impl Listener {
    /// Reads `count` frames and all others that have been sent. Returns them with the earlier frames, without their order.
    async fn collect(&mut self, count: usize, nodes: &[Node]) -> String {
        for _ in 0..count {
            self.frames.push(self.client.read().await);
        }
        // A standby passes this command to the master, so the reply follows every message from there.
        let mut frame = self.client.ask("UNSUBSCRIBE last").await;
        while !self.client.has_ended() && !text_of(&frame, nodes).contains("unsubscribe last") {
            self.frames.push(frame);
            frame = self.client.read().await;
        }
        self.frames.push(frame);
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for frame in self.frames.drain(..) {
            *counts.entry(text_of(&frame, nodes)).or_default() += 1;
        }
        Vec::from_iter(counts.iter().map(|(frame, count)| format!("{count} of {frame}"))).join(", ")
    }
}

impl Listeners {
    pub(super) async fn open(nodes: &[Node]) -> Listeners {
        let mut listeners = Vec::new();
        for (index, node) in nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.role != Role::Dead)
        {
            // Every node publishes, the shard's nodes publish a sharded message, and its master writes a key.
            let in_shard = living(nodes).filter(|other| other.shard == node.shard).count();
            let messages = PROTOCOLS.len() * (living(nodes).count() + in_shard + 1);
            for (kind, protocol, dialogue, expected) in [
                ("a subscriber", 2, SUBSCRIBE, messages),
                ("a subscriber", 3, SUBSCRIBE, messages),
                (
                    "a caching client",
                    3,
                    "READONLY, CLIENT TRACKING ON, GET $event",
                    1,
                ),
                ("an idle client", 2, "PING", 0),
            ] {
                let mut client = Client::connect(node.port, protocol).await;
                let frames = node.converse(&mut client, dialogue, nodes).await;
                let place = format!("{}/{protocol}", node.name);
                listeners.push(Listener {
                    kind,
                    index,
                    place,
                    client,
                    frames,
                    expected,
                });
            }
        }
        Listeners(listeners)
    }

    /// Returns the frames that the probes for events have caused.
    pub(super) async fn receive(&mut self, nodes: &[Node]) -> Facts {
        let facts = self.0.iter_mut().map(|listener| async move {
            let key = (format!("the events of {}", listener.kind), listener.place.clone());
            let expected = listener.expected;
            (key, listener.collect(expected, nodes).await)
        });
        join_all(facts).await.into_iter().collect()
    }

    /// Returns the frames that `step` has caused at the nodes that have survived it.
    pub(super) async fn close(self, nodes: &[Node], step: Step) -> Facts {
        let mut facts = Facts::new();
        for mut listener in self.0 {
            let node = &nodes[listener.index];
            if node.role != Role::Dead {
                let subject = format!("{} of shard {} during {step:?}", listener.kind, node.shard);
                let frames = listener.collect(0, nodes).await;
                facts.insert((subject, listener.place), frames);
            }
        }
        facts
    }
}

/// The subscribers of a channel in the moving slot. Like ioredis, each asks its node for the new owner as soon as it is unsubscribed.
pub(super) struct MoveWatchers {
    nodes: Vec<Node>,
    /// The place, the subscriber and the connection for the question.
    watchers: Vec<(String, Client, Client)>,
}

impl MoveWatchers {
    pub(super) async fn subscribe(nodes: &[Node]) -> MoveWatchers {
        let mut watchers = Vec::new();
        for node in nodes.iter().filter(|node| node.shard == 1) {
            for protocol in PROTOCOLS {
                let mut subscriber = Client::connect(node.port, protocol).await;
                node.converse(&mut subscriber, "SSUBSCRIBE $moving", nodes).await;
                let mut asker = Client::connect(node.port, protocol).await;
                asker.ask("PING").await;
                watchers.push((format!("{}/{protocol}", node.name), subscriber, asker));
            }
        }
        let nodes = nodes.to_vec();
        MoveWatchers { nodes, watchers }
    }

    pub(super) async fn watch(self) -> Facts {
        let MoveWatchers { nodes, watchers } = self;
        let nodes = nodes.as_slice();
        let facts = watchers
            .into_iter()
            .map(|(place, mut subscriber, mut asker)| async move {
                let frames = [subscriber.read().await, asker.ask("CLUSTER SLOTS").await];
                let key = (
                    "the sunsubscribe of a move, and the slots after it".to_owned(),
                    place,
                );
                (key, frames.map(|frame| text_of(&frame, nodes)).join(", "))
            });
        join_all(facts).await.into_iter().collect()
    }
}
