//! Describes a node of either system, and fills in the placeholders of the commands for that node.

use super::client::{Client, Reply};
use redoubt_tests::sharded::key_in_slot;

/// The slot of each shard's keys.
const HOME_SLOTS: [u16; 3] = [1_000, 6_000, 11_000];
/// This slot moves from the first shard to the second. It has one key.
pub(super) const MOVING_SLOT: u16 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Master,
    Replica,
    Dead,
}

#[derive(Clone)]
pub(super) struct Node {
    /// The shard's number, with `a` for its first master or `b` for its first replica.
    pub(super) name: &'static str,
    pub(super) shard: usize,
    /// The role that the node must have after the last step.
    pub(super) role: Role,
    pub(super) port: u16,
    pub(super) id: String,
    pub(super) is_stock: bool,
}

pub(super) fn living(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.role != Role::Dead)
}

impl Node {
    /// Replaces the words that begin with `$`. A node's name, as in `$2a`, stands for its id.
    pub(super) fn expand(&self, command: &str, nodes: &[Node]) -> String {
        let (slot, next_slot) = (HOME_SLOTS[self.shard - 1], HOME_SLOTS[self.shard % 3]);
        let words = command.split(' ').map(|word| match word.strip_prefix('$') {
            None => word.to_owned(),
            // The keys of this node's shard. `$none` and `$apart` don't exist.
            Some(key @ ("own" | "hash" | "event" | "none")) => key_in_slot(slot, key),
            Some("apart") => key_in_slot(slot + 1, "none"),
            Some("next") => key_in_slot(next_slot, "own"),
            Some("moving") => key_in_slot(MOVING_SLOT, "event"),
            Some("slot") => slot.to_string(),
            Some("nextslot") => next_slot.to_string(),
            Some("movingslot") => MOVING_SLOT.to_string(),
            Some("get") => "return(redis.call('get',KEYS[1]))".to_owned(),
            Some("set") => "return(redis.call('set',KEYS[1],'v'))".to_owned(),
            Some("flush") => "return(redis.call('flushall'))".to_owned(),
            Some("firstport") => "return(redis.call('cluster','slots')[1][3][2])".to_owned(),
            Some("name") => self.name.to_owned(),
            Some(name) => nodes
                .iter()
                .find(|node| node.name == name)
                .expect(word)
                .id
                .clone(),
        });
        Vec::from_iter(words).join(" ")
    }

    /// Sends commands that are separated by commas and spaces. Reads one frame for each.
    pub(super) async fn converse(&self, client: &mut Client, dialogue: &str, nodes: &[Node]) -> Vec<Reply> {
        let mut replies = Vec::new();
        for command in dialogue.split(", ") {
            replies.push(client.ask(&self.expand(command, nodes)).await);
        }
        replies
    }

    /// Sends commands that must succeed, on a new connection.
    pub(super) async fn run(&self, dialogue: &str, nodes: &[Node]) {
        let mut client = Client::connect(self.port, 2).await;
        for reply in self.converse(&mut client, dialogue, nodes).await {
            assert_eq!(reply.value.as_error(), None, "{dialogue} at {}", self.name);
        }
    }
}
