//! Compares the replies and events of Redoubt's Sentinel with those of a stock Sentinel. The test compares only their *shapes*. A shape is
//! the text without its numbers and run ids. A table in the manual lists the differences, and this test checks that the table is exact.

use super::TIMEOUT;
use super::resp_client::RespClient;
use super::site::{HOSTS, STEPS, Site, Step};
use super::stock::Stock;
use redoubt_tests::eventually;
use std::cell::RefCell;
use std::collections::BTreeSet;

const MANUAL: &str = include_str!("../../../../docs/setup/high-availability.md");

/// Commands whose replies change as the test goes through its steps.
const STATE_COMMANDS: &str = "SENTINEL masters;SENTINEL master mymaster;SENTINEL replicas mymaster;SENTINEL slaves mymaster;\
    SENTINEL sentinels mymaster;SENTINEL get-master-addr-by-name mymaster;SENTINEL ckquorum mymaster;INFO sentinel;ROLE";
/// Commands that each get a new connection.
const SINGLE_COMMANDS: &str = "PING;PING a;PING a b;ROLE x;GET a b;CONFIG GET x;INFO nothing;INFO;HELLO;HELLO 4;HELLO x;HELLO 2 x;AUTH;\
    AUTH default x;AUTH x;CLIENT;CLIENT ID;CLIENT ID x;CLIENT GETNAME;CLIENT x;CLIENT NO-EVICT on;CLIENT SETNAME é;CLIENT INFO;\
    CLIENT LIST;CLIENT KILL ID 999999;COMMAND;COMMAND COUNT;COMMAND DOCS x;ACL WHOAMI;PUBLISH a b;SELECT 0;READONLY;RESET;SENTINEL;\
    SENTINEL myid;SENTINEL master;SENTINEL master x;SENTINEL masters x;SENTINEL replicas x;SENTINEL sentinels x;SENTINEL ckquorum x;\
    SENTINEL get-master-addr-by-name x;SENTINEL pending-scripts;SENTINEL failover x;SENTINEL reset x;SENTINEL config get x;\
    SUBSCRIBE;SSUBSCRIBE a;UNSUBSCRIBE;PUNSUBSCRIBE x";
/// Commands that share one connection. The number before each command says how many replies it gets.
const DIALOGUE: &str = "1 CLIENT SETNAME app;1 CLIENT GETNAME;3 SUBSCRIBE a b a;1 PSUBSCRIBE x*;1 PING;1 PING a;1 ROLE;1 CLIENT ID;\
    1 SENTINEL myid;1 GET a;1 UNSUBSCRIBE a;1 UNSUBSCRIBE;1 UNSUBSCRIBE;1 PUNSUBSCRIBE;1 PING";

/// Returns the prefixes of the events that both Sentinels must publish during `step`.
fn expected_events(step: Step) -> &'static [&'static str] {
    match step {
        Step::Start => &["+slave slave", "+sentinel sentinel"],
        Step::Handover => &["+switch-master", "+slave slave"],
        Step::KilledCell => &[
            "+switch-master",
            "+slave slave",
            "+sdown slave",
            "+sdown sentinel",
        ],
        Step::ReturningCell => &["-sdown slave", "-sdown sentinel"],
        Step::AllServersDead => &["+sdown master", "+odown master", "+sdown slave"],
        Step::ReturningMaster => &["-sdown master", "-odown master"],
    }
}

/// Replaces each number by `#` and each run id by `ID`.
fn normalize(text: &str) -> String {
    let parts = text
        .split_inclusive(|c: char| !c.is_ascii_alphanumeric())
        .map(|part| {
            let word = part.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
            let normalized = match word {
                _ if word.len() == 40 && word.bytes().all(|b| b.is_ascii_hexdigit()) => "ID",
                _ if word.parse::<u64>().is_ok() => "#",
                _ => word,
            };
            normalized.to_owned() + &part[word.len()..]
        });
    parts.collect()
}

/// Returns the shape of a reply: its types, element counts and words. Keeps the number of subscriptions, and replaces other numbers by `#`.
fn shape(reply: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let is_down = reply.contains("s_down");
    for line in reply.split("\r\n") {
        let field = lines.len().checked_sub(2).map(|name| &*lines[name]);
        let is_unknown = match field {
            Some("voted-leader") => true,
            // For a dead replica, a stock Sentinel shows either the last value that the replica reported, or nothing.
            Some("runid" | "master-host" | "master-link-status") => is_down,
            _ => false,
        };
        lines.push(match line.chars().next() {
            _ if is_unknown => "ANY".to_owned(),
            Some('*' | '%' | '>') => line.to_owned(),
            Some(':') if reply.contains("subscribe") => line.to_owned(),
            _ => normalize(line),
        });
    }
    lines
}

/// The terms in the first column of the manual's table.
fn documented_terms() -> BTreeSet<&'static str> {
    let (_, section) = MANUAL
        .split_once("### Differences from a stock Sentinel")
        .unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with("## "));
    let cells = rows.filter_map(|row| row.strip_prefix("| ")?.split('|').next());
    cells
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .collect()
}

/// Returns the term in the manual's table that covers `command`. A term covers all commands that begin with that term. There are two
/// exceptions: the term `AUTH password` covers only `AUTH x`, and the term `INFO` covers only `INFO` without arguments.
fn term_for(command: &str) -> Option<&'static str> {
    let words: Vec<_> = command.split(' ').collect();
    let matches_command = |term: &&str| match *term {
        "AUTH password" => command == "AUTH x",
        "INFO" => command == "INFO",
        _ => words.starts_with(&term.split(' ').collect::<Vec<_>>()),
    };
    documented_terms().into_iter().find(matches_command)
}

struct Pair {
    site: Site,
    stock: Stock,
    /// The terms from the manual's table for which the test has seen a difference so far.
    explained: RefCell<BTreeSet<&'static str>>,
}

impl Pair {
    async fn connect(&self, resp: u8) -> [RespClient; 2] {
        let mut clients = [
            RespClient::connect(HOSTS[0], self.site.plain.sentinel).await,
            self.stock.connect().await,
        ];
        for client in &mut clients {
            client.ask(&format!("HELLO {resp}")).await;
        }
        clients
    }

    /// Fails on a difference that the manual does not list.
    async fn compare(&self, commands: &str) -> Result<(), String> {
        for resp in [2, 3] {
            for command in commands.split(';') {
                let [mut ours, mut stock] = self.connect(resp).await;
                let (ours, stock) = (shape(&ours.ask(command).await), shape(&stock.ask(command).await));
                if ours != stock {
                    let unlisted = || format!("{command} in RESP{resp}:\n  ours {ours:?}\n stock {stock:?}");
                    self.explained
                        .borrow_mut()
                        .insert(term_for(command).ok_or_else(unlisted)?);
                }
            }
        }
        Ok(())
    }

    async fn compare_dialogue(&self, resp: u8) {
        let [mut ours, mut stock] = self.connect(resp).await;
        for (replies, command) in DIALOGUE.split(';').map(|row| row.split_once(' ').unwrap()) {
            let mut frames = [ours.ask(command).await, stock.ask(command).await];
            for _ in 1..replies.parse().unwrap() {
                frames[0] += &ours.read().await.unwrap().1;
                frames[1] += &stock.read().await.unwrap().1;
            }
            assert_eq!(shape(&frames[0]), shape(&frames[1]), "{command} in RESP{resp}");
        }
    }
}

/// Reads events until each prefix in `wanted` has matched an event. Adds the shapes of all the events to `shapes`.
async fn collect_events(subscriber: &mut RespClient, wanted: &[&str], shapes: &mut BTreeSet<String>) {
    let mut missing = wanted.to_vec();
    while !missing.is_empty() {
        let event = subscriber.next_event().await;
        println!("{event}");
        missing.retain(|start| !event.starts_with(start));
        shapes.insert(normalize(&event));
    }
}

/// Takes about 20 s, because both Sentinels wait 3 s before they report that an instance is down.
#[tokio::test]
async fn replies_and_events_have_the_shapes_of_a_stock_sentinel() {
    let (site, stock) = tokio::join!(Site::start(|_| String::new()), Stock::start());
    let explained = RefCell::default();
    let mut pair = Pair {
        site,
        stock,
        explained,
    };
    let [mut ours, mut stock] = pair.connect(2).await;
    for subscriber in [&mut ours, &mut stock] {
        subscriber.ask("PSUBSCRIBE *").await;
    }
    let (mut our_events, mut stock_events) = (BTreeSet::new(), BTreeSet::new());
    for step in STEPS {
        println!("--- {step:?}");
        tokio::join!(pair.site.step(step), pair.stock.step(step));
        collect_events(&mut ours, expected_events(step), &mut our_events).await;
        collect_events(&mut stock, expected_events(step), &mut stock_events).await;
        if matches!(step, Step::Start | Step::Handover | Step::ReturningCell) {
            // The next step needs a working replica, so wait until a replica's link is up.
            for mut client in pair.connect(2).await {
                client
                    .ask_until("SENTINEL replicas mymaster", "master-link-status\r\n$2\r\nok")
                    .await;
            }
        }
        eventually(&format!("equal replies after {step:?}"), TIMEOUT, || {
            pair.compare(STATE_COMMANDS)
        })
        .await;
    }
    pair.compare(SINGLE_COMMANDS)
        .await
        .unwrap_or_else(|difference| panic!("{difference}"));
    pair.compare_dialogue(2).await;
    pair.compare_dialogue(3).await;

    let foreign: Vec<_> = our_events.difference(&stock_events).collect();
    assert!(
        foreign.is_empty(),
        "a stock Sentinel has not published {foreign:?}"
    );
    let (channels, commands): (BTreeSet<_>, _) = documented_terms()
        .into_iter()
        .partition(|term| term.starts_with(['+', '-']));
    for event in stock_events.difference(&our_events) {
        let is_listed = channels
            .iter()
            .any(|channel| event.starts_with(channel.trim_end_matches('*')));
        assert!(is_listed, "the manual does not list {event}");
    }
    assert_eq!(
        pair.explained.take(),
        commands,
        "the manual lists a command that does not differ"
    );
}
