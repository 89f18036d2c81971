//! Lists the commands that the test compares, and sends them to every node. No command changes a value, so each can be repeated.
//!
//! A semicolon ends a probe. A probe of several commands has commas. [`Node::expand`] explains the words that begin with `$`.

use super::client::Client;
use super::facts::{Facts, describe, with_names};
use super::node::{Node, Role, living};
use super::systems::NAMES;
use futures_util::future::join_all;
use redoubt_resp::reply::Value;
use redoubt_tests::on_path;
use std::collections::BTreeSet;
use tokio::process::Command;

/// The replies to these commands need some time to follow a step.
const STATE: &str = "CLUSTER INFO;CLUSTER NODES;CLUSTER SHARDS;CLUSTER SLOTS;CLUSTER COUNTKEYSINSLOT $slot;\
    CLUSTER COUNTKEYSINSLOT $movingslot;ROLE;HELLO;INFO replication;INFO cluster;INFO keyspace;DBSIZE;ACL USERS";
/// These subcommands belong to the state too. They are sent with the id of each node.
const ABOUT_NODES: [&str; 3] = ["REPLICAS", "SLAVES", "COUNT-FAILURE-REPORTS"];
const CLUSTER_READS: &str = "CLUSTER MYID;CLUSTER MYSHARDID;CLUSTER LINKS;CLUSTER HELP;CLUSTER KEYSLOT $own;\
    CLUSTER GETKEYSINSLOT $movingslot 9;CLUSTER COUNTKEYSINSLOT $nextslot;CLUSTER COUNTKEYSINSLOT 16384;CLUSTER GETSLOTMIGRATIONS;\
    CLUSTER SLOT-STATS SLOTSRANGE $slot $slot;CLUSTER SLOT-STATS SLOTSRANGE $nextslot $nextslot;CLUSTER REPLICAS x;\
    CLUSTER COUNT-FAILURE-REPORTS x;CLUSTER INFO x;CLUSTER";
const CLUSTER_CHANGES: &str = "CLUSTER ADDSLOTS $nextslot;CLUSTER ADDSLOTSRANGE $nextslot $nextslot;CLUSTER BUMPEPOCH;\
    CLUSTER CANCELSLOTMIGRATIONS;CLUSTER DELSLOTS $slot;CLUSTER DELSLOTSRANGE $slot $slot;CLUSTER FAILOVER;CLUSTER FLUSHSLOT $slot;\
    CLUSTER FLUSHSLOTS;CLUSTER FORGET $3b;CLUSTER MEET x x;CLUSTER MIGRATESLOTS SLOTSRANGE $slot $slot NODE $2a;\
    CLUSTER MIGRATION IMPORT $nextslot $nextslot;CLUSTER REPLICATE $2a;CLUSTER RESET;CLUSTER SAVECONFIG;CLUSTER SET-CONFIG-EPOCH 9;\
    CLUSTER SETSLOT $slot NODE $2a;CLUSTER SYNCSLOTS x;CONFIG SET cluster-node-timeout 2000";
/// These are sent with and without `READONLY`. The last probe ends that mode.
const COMMANDS: &str = "GET $own;GET $none;GET $hash;GET $next;GET $moving;MGET $own $none;MGET $own $apart;MGET $own $next;\
    EXISTS $own $none;TTL $own;OBJECT ENCODING $own;HGETALL $hash;HSCAN $hash 0;SCAN 0 MATCH $own COUNT 1000;KEYS $own;\
    XREAD STREAMS $none 0;SET $own v;SET $next v;SETNX $moving v;DEL $none;MSET $own v $next v;BLPOP $hash 1;FUNCTION FLUSH;\
    FUNCTION LIST;SCRIPT LOAD return(1);EVAL return(1) 0;EVAL_RO $get 1 $own;EVAL $get 1 $own;EVAL $set 1 $own;EVAL $get 1 $next;\
    WATCH $own, UNWATCH;MULTI, GET $own, GET $none, EXEC;MULTI, GET $own, SET $own v, EXEC;MULTI, GET $own, GET $apart, EXEC;\
    MULTI, GET $next, EXEC;MULTI, GET $own, DISCARD;MULTI, CLUSTER MYID, EXEC;MULTI, GET $own, CLUSTER MYID, EXEC;EXEC;\
    SPUBLISH $none m;SPUBLISH $next m;SSUBSCRIBE $next;ASKING, GET $next;SELECT 0;SELECT 1;GET;NOSUCH a;CLUSTER NOSUCH;\
    EVAL $firstport 0;READWRITE, GET $own";
const REPLICA_COMMANDS: &str = "FLUSHALL;MULTI, FLUSHALL, EXEC;EVAL $flush 0;WAIT 0 0;CLIENT PAUSE 0 WRITE;SCRIPT DEBUG NO;\
    CLIENT TRACKING ON REDIRECT 0";
/// These are sent while the listeners are connected, which count the events.
const EVENTS: &str = "PUBSUB NUMSUB news;PUBSUB SHARDNUMSUB $event;PUBSUB NUMPAT;PUBSUB CHANNELS;PUBSUB SHARDCHANNELS;\
    PUBLISH news $name;SPUBLISH $event $name;SET $event v";
/// Every probe is sent in these RESP versions.
pub(super) const PROTOCOLS: [u8; 2] = [2, 3];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    /// Only replicas get the probe.
    ForReplicas,
    /// The command would change the topology, so a stock node only says whether it would run the command.
    Change,
}

pub(super) struct Probe {
    text: String,
    kind: Kind,
}

/// The probes that fit one version of the server.
pub(super) struct Probes {
    pub(super) state: Vec<Probe>,
    pub(super) cluster: Vec<Probe>,
    pub(super) commands: Vec<Probe>,
    pub(super) events: Vec<Probe>,
    /// The server's subcommands of `CLUSTER`.
    subcommands: BTreeSet<String>,
}

fn parse(list: &str, kind: Kind) -> Vec<Probe> {
    Vec::from_iter(list.split(';').map(|text| Probe {
        text: text.to_owned(),
        kind,
    }))
}

fn subcommand_of(text: &str) -> Option<&str> {
    text.strip_prefix("CLUSTER ")?.split([' ', ':']).next()
}

impl Probes {
    pub(super) async fn for_server(stock: &Node) -> Probes {
        let mut client = Client::connect(stock.port, 2).await;
        let listed = client.ask("COMMAND LIST FILTERBY PATTERN cluster|*").await.value;
        let names = listed.as_array().unwrap().iter().filter_map(Value::as_str);
        let subcommands = BTreeSet::from_iter(names.map(|name| name["cluster|".len()..].to_uppercase()));
        assert!(subcommands.contains("SLOTS"), "{listed:?}");

        let mut probes = Probes {
            state: parse(STATE, Kind::Plain),
            cluster: Vec::new(),
            commands: parse(REPLICA_COMMANDS, Kind::ForReplicas),
            events: parse(EVENTS, Kind::Plain),
            subcommands,
        };
        for subcommand in ABOUT_NODES {
            let list = NAMES
                .map(|name| format!("CLUSTER {subcommand} ${name}"))
                .join(";");
            probes.state.extend(parse(&list, Kind::Plain));
        }
        probes.commands.extend(parse(COMMANDS, Kind::Plain));
        let mut cluster = parse(CLUSTER_READS, Kind::Plain);
        cluster.extend(parse(CLUSTER_CHANGES, Kind::Change));
        cluster.retain(|probe| probes.fits_server(&probe.text));
        probes.cluster = cluster;
        probes
    }

    /// Returns `false` if `text` begins with a subcommand of `CLUSTER` that the server lacks.
    pub(super) fn fits_server(&self, text: &str) -> bool {
        subcommand_of(text).is_none_or(|name| self.subcommands.contains(name))
    }

    /// Returns the server's subcommands that no probe sends.
    pub(super) fn forgotten_subcommands(&self) -> BTreeSet<&str> {
        let mut forgotten = BTreeSet::from_iter(self.subcommands.iter().map(String::as_str));
        for probe in self.state.iter().chain(&self.cluster) {
            forgotten.remove(subcommand_of(&probe.text).unwrap_or_default());
        }
        forgotten
    }
}

/// Sends the probes to every living node, in each RESP version.
pub(super) async fn survey(nodes: &[Node], probes: &[Probe], is_readonly: bool) -> Facts {
    let mut surveys = Vec::new();
    for node in living(nodes) {
        for protocol in PROTOCOLS {
            surveys.push(survey_node(node, protocol, nodes, probes, is_readonly));
        }
    }
    join_all(surveys).await.into_iter().flatten().collect()
}

async fn connect(node: &Node, protocol: u8, is_readonly: bool) -> Client {
    let mut client = Client::connect(node.port, protocol).await;
    if is_readonly {
        client.ask("READONLY").await;
    }
    client
}

async fn survey_node(
    node: &Node,
    protocol: u8,
    nodes: &[Node],
    probes: &[Probe],
    is_readonly: bool,
) -> Facts {
    let (mut facts, place) = (Facts::new(), format!("{}/{protocol}", node.name));
    let role = if node.role == Role::Master {
        "master"
    } else {
        "replica"
    };
    let mode = if is_readonly { " after READONLY" } else { "" };
    let mut client = connect(node, protocol, is_readonly).await;
    for Probe { text, kind } in probes {
        if *kind == Kind::ForReplicas && node.role != Role::Replica {
            continue;
        }
        if client.has_ended() {
            client = connect(node, protocol, is_readonly).await;
        }
        // Both labels keep a command that Redoubt has run from looking like the stock node's dry run.
        let (sent, subject, label) = match kind {
            Kind::Change if node.is_stock => {
                (format!("ACL DRYRUN default {text}"), "the change ", "dry run: ")
            }
            Kind::Change => (text.clone(), "the change ", ""),
            _ => (text.clone(), "", ""),
        };
        let replies = node.converse(&mut client, &sent, nodes).await;
        for (part, value) in describe(text, &replies, nodes) {
            let colon = if part.is_empty() { "" } else { ": " };
            let subject = format!("{subject}{text}{colon}{part} at a {role}{mode}");
            facts.insert((subject, place.clone()), format!("{label}{value}"));
        }
    }
    facts
}

/// Adds up the subscribers of all nodes, as cluster clients do.
pub(super) async fn count_subscribers(nodes: &[Node]) -> Facts {
    let (mut sums, mut channels) = ([0_i64; 2], BTreeSet::<String>::new());
    for node in living(nodes) {
        let mut client = Client::connect(node.port, 2).await;
        let dialogue = "PUBSUB NUMSUB news, PUBSUB SHARDNUMSUB $event, PUBSUB CHANNELS, PUBSUB SHARDCHANNELS";
        let replies = node.converse(&mut client, dialogue, nodes).await;
        for (position, reply) in replies.iter().enumerate() {
            let items = reply.value.as_array().unwrap_or_default();
            match sums.get_mut(position) {
                Some(sum) => *sum += items.last().and_then(Value::as_int).unwrap_or(0),
                None => channels.extend(items.iter().filter_map(Value::as_str).map(str::to_owned)),
            }
        }
    }
    let key = (
        "the sums of subscribers, and their channels".to_owned(),
        "all".to_owned(),
    );
    Facts::from([(key, format!("{sums:?} {channels:?}"))])
}

/// Runs `redis-cli --cluster check`. It prints the nodes in any order, so each line is a fact.
pub(super) async fn check_with_redis_cli(nodes: &[Node]) -> Facts {
    let (node, mut command) = (&nodes[0], Command::new(on_path("redis-cli")));
    command
        .args(["--cluster", "check"])
        .arg(format!("127.0.0.1:{}", node.port));
    // Without a known terminal, the output has no colours.
    let output = command.env_remove("TERM").output().await.unwrap();
    let text = with_names(&String::from_utf8_lossy(&output.stdout), nodes);
    assert!(!node.is_stock || text.contains("All nodes agree"), "{text}");
    let mut facts = Facts::new();
    for line in format!("{text}\n{}", output.status).lines() {
        let subject = format!("the line {:?} of redis-cli --cluster check", line.trim());
        facts
            .entry((subject, node.name.to_owned()))
            .or_default()
            .push_str("printed;");
    }
    facts
}
