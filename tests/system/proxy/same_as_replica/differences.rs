//! Checks the differences between the port for reads and a stock replica against the table in the manual.

use super::conversations::replies_to;
use super::{DEFAULT, REDIS, VALKEY};
use crate::proxy::compare::frame::Frame;
use crate::proxy::compare::generate::SentCommand;
use crate::support::read_ports::Mode;
use redoubt_tests::eventually;
use std::collections::BTreeSet;
use std::time::Duration;

const MANUAL: &str = include_str!("../../../../docs/setup/reads.md");

/// The cell whose port is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Standby(Mode),
    Serving,
}

const EVERYWHERE: &[Place] = &[CURRENT, MAY_BE_OLD, Place::Serving];
const MAY_BE_OLD: Place = Place::Standby(Mode::MayBeOld);
const CURRENT: Place = Place::Standby(Mode::Current);
pub(super) const NO_READ: &str = "is not a read command";
const LOAD_WHILE_TRACKING: &str = "CLIENT TRACKING ON|SCRIPT LOAD return(7)|CLIENT TRACKING OFF|SCRIPT EXISTS bc70ae583496ef68242126e5f723b4224435af02";

/// A difference that the manual lists.
struct Known {
    /// The row of the manual.
    row: &'static str,
    /// The difference occurs at these ports, and at no other.
    places: &'static [Place],
    /// The difference occurs on these servers. On the others, the example gets equal replies.
    servers: &'static [&'static str],
    /// A conversation that shows the difference.
    example: &'static str,
    /// A part of one side's replies, which the other side's replies lack.
    text: &'static str,
    /// Whether the stock replica has the text, and not the port.
    is_at_stock: bool,
    /// A command whose name begins in one of these ways may show the difference in a random program.
    commands: &'static [&'static str],
    when: When,
}

const fn everywhere(row: &'static str, example: &'static str, text: &'static str) -> Known {
    Known {
        row,
        places: EVERYWHERE,
        servers: &[DEFAULT, REDIS, VALKEY],
        example,
        text,
        is_at_stock: false,
        commands: &[],
        when: When::AtOnce,
    }
}

impl Known {
    const fn only_at(self, places: &'static [Place]) -> Known {
        Known { places, ..self }
    }

    const fn only_on(self, servers: &'static [&'static str]) -> Known {
        Known { servers, ..self }
    }

    fn occurs(&self, stock: &str, ours: &str) -> bool {
        stock.contains(self.text) == self.is_at_stock && ours.contains(self.text) != self.is_at_stock
    }

    const fn at_stock(self) -> Known {
        Known {
            is_at_stock: true,
            ..self
        }
    }

    const fn later(self) -> Known {
        Known {
            when: When::Later,
            ..self
        }
    }

    const fn also_in(self, commands: &'static [&'static str]) -> Known {
        Known { commands, ..self }
    }
}

#[rustfmt::skip]
const KNOWN: &[Known] = &[
    everywhere("Refused commands", "SET k 2", NO_READ),
    everywhere("Refused commands", "CONFIG GET databases", NO_READ),
    everywhere("Refused commands", "PUBLISH c m", NO_READ),
    everywhere("Refused commands", "SPUBLISH c m", NO_READ),
    everywhere("Refused commands", "WATCH k", NO_READ),
    everywhere("Refused commands", "SCRIPT FLUSH", NO_READ),
    everywhere("Refused commands", "SCRIPT DEBUG NO", NO_READ),
    everywhere("Scripts", "EVAL \"redis.call('SET', 'k', 2)\" 0", "from read-only scripts").also_in(&["eval"]),
    everywhere("Scripts", "EVAL \"redis.call('PUBLISH', 'c', 'm')\" 0", "from read-only scripts"),
    everywhere("Scripts", "EVAL \"redis.call('PFCOUNT', 'absent')\" 0", "from read-only scripts"),
    everywhere("Scripts", "CLIENT TRACKING ON|FCALL put 1 k", "*_ro command").also_in(&["fcall"]),
    everywhere("Scripts", "MULTI|FCALL put 1 k|EXEC", "-EXECABORT").at_stock(),
    everywhere("Scripts", "AUTH reader pw|EVAL \"return 1\" 0", "'eval_ro'"),
    everywhere("Scripts", "EVAL redis.set_repl(0) 0", "refused by Redoubt"),
    everywhere("Transactions", "MULTI|GET k|INFO nosuch|EXEC", "-EXECABORT"),
    everywhere("Transactions", "MULTI|SELECT 1|EXEC", "-EXECABORT"),
    everywhere("Tracking", "CLIENT TRACKING ON REDIRECT 999999", "can't redirect"),
    everywhere("Tracking", "HELLO 3|SUBSCRIBE c|CLIENT TRACKING ON", "can't use tracking").only_at(&[MAY_BE_OLD]),
    everywhere("Tracking", LOAD_WHILE_TRACKING, "*1|:0|").only_at(&[MAY_BE_OLD]).later(),
    everywhere("Commands without effect", "READONLY", "+OK").only_on(&[DEFAULT, REDIS]).also_in(&["readonly", "readwrite"]),
    everywhere("Commands without effect", "CLIENT CAPA redirect|GET k", "$1|1").only_on(&[VALKEY]),
    everywhere("Errors", "PING|AUTH reader wrong", "-WRONGPASS").only_on(&[REDIS]),
    everywhere("Errors", "VDIM", "for 'v").only_on(&[REDIS]).also_in(&["v"]),
    everywhere("Errors", "SUBSCRIBE c|VDIM k|RESET", "execute 'v").only_on(&[REDIS]).also_in(&["v"]),
    everywhere("Errors", "SUBSCRIBE c|FCALL put 1 k|RESET", "-READONLY").at_stock().also_in(&["fcall"]),
    everywhere("Errors", "NOSUCH", "with args").only_on(&[REDIS]),
    everywhere("Errors", "MULTI|MULTI|GET k|EXEC", "can not be nested").only_on(&[VALKEY]),
    everywhere("State that is not replicated", "XPENDING x g - + 1", ":2|"),
    everywhere("The serving cell", "ROLE", "master").only_at(&[Place::Serving]).also_in(&["role"]),
    everywhere("The serving cell", "HELLO", "master").only_at(&[Place::Serving]).also_in(&["hello"]),
    everywhere("The serving cell", "WAIT 0 0", "with replica instances").at_stock().only_at(&[Place::Serving]).also_in(&["wait"]),
];

/// Whether the manual lists the difference between two replies to a command of a random program.
pub(super) fn is_listed(place: Place, sent: &SentCommand, stock: &Frame, ours: &Frame) -> bool {
    let (name, are_errors) = (
        sent.name.to_ascii_lowercase(),
        stock.is_error() && ours.is_error(),
    );
    let [stock, ours] = [stock, ours].map(|reply| reply.show().replace("\\'", "'"));
    // `SORT_RO` converts a sorted set for good, and only on the server that runs it. So no example can be repeated at each port.
    if name == "object|encoding" && stock.contains("skiplist") && ours.contains("listpack") {
        return true;
    }
    KNOWN.iter().any(|known| {
        known.places.contains(&place)
            && (known.row != "Errors" || are_errors)
            && known.commands.iter().any(|start| name.starts_with(start))
            && known.occurs(&stock, &ours)
    })
}

/// The time at which an example is tried. In the first seconds of a standby's proxy, the master also answers for the scripts that the
/// standby's server lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    AtOnce,
    /// After [`wait_until_the_standby_answers_alone`].
    Later,
}

/// Waits until the standby at `port`, whose reads may be old, no longer asks the master for a script.
pub(super) async fn wait_until_the_standby_answers_alone(port: u16) {
    eventually(
        "the end of the master's help",
        Duration::from_secs(10),
        || async {
            let replies = replies_to(port, LOAD_WHILE_TRACKING);
            replies.ends_with("*1|:0|").then_some(()).ok_or(replies)
        },
    )
    .await;
}

/// Returns the examples that show their difference at the wrong ports, or on the wrong servers.
pub(super) fn problems_of_the_examples(
    server: &str,
    (place, when): (Place, When),
    port: u16,
    stock_port: u16,
) -> Vec<String> {
    let examples = KNOWN.iter().filter(|known| known.when == when);
    Vec::from_iter(examples.filter_map(|known| {
        let Known { row, example, .. } = known;
        let (ours, stock) = (replies_to(port, example), replies_to(stock_port, example));
        let problem = match (known.places.contains(&place), known.occurs(&stock, &ours)) {
            _ if !known.servers.contains(&server) && ours == stock => return None,
            _ if !known.servers.contains(&server) => "lists this difference only for other servers",
            (true, false) => "lists a difference that does not occur",
            (false, true) => "lists this difference only for other ports",
            _ => return None,
        };
        Some(format!(
            "{place:?}: the row {row:?} {problem}: {example}\n   ours {ours}\n  stock {stock}"
        ))
    }))
}

/// Returns the rows that only the manual has, or only [`KNOWN`].
pub(super) fn problems_of_the_table() -> Vec<String> {
    let (_, section) = MANUAL.split_once("## Differences from a stock replica").unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with("## "));
    let cells = lines.filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let documented = BTreeSet::from_iter(cells.skip(1));
    let known = BTreeSet::from_iter(KNOWN.iter().map(|known| known.row));
    let lacking = known
        .difference(&documented)
        .map(|row| format!("the manual lacks the row {row:?}"));
    let unused = documented
        .difference(&known)
        .map(|row| format!("no difference belongs to the manual's row {row:?}"));
    lacking.chain(unused).collect()
}
