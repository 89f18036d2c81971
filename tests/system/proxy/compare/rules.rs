//! Defines how closely two servers' replies to a command must match, and which commands can't be compared.
//!
//! Replies are compared byte for byte, unless this file names their command.

use super::frame::Frame;

/// How closely two replies must match if their bytes differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MatchRule {
    /// No difference is allowed.
    Same,
    /// The replies must have the same elements, in any order. The order may differ because the two servers' hash tables have different
    /// seeds.
    AnyOrder,
    /// The same type and number of elements.
    Shape,
    /// The same type and number of elements, at every level.
    NestedShape,
    /// The same type.
    Type,
    /// The replies are times, which may differ by the duration of a request.
    Clock,
    /// Like [`MatchRule::Same`], except for the values of these fields.
    Except(&'static [&'static str]),
    /// Each reply is one step of a scan. If this step completes the scan on both servers, the elements must be the same.
    Scan,
    /// The replies are XPENDING lists. They must be equal, except for the idle time in the third column.
    Pending,
    /// The replies must have the same type. If both sides refuse the command because the client is a subscriber, the errors may differ. The
    /// proxy may send the server a substitute command, and the error then names that substitute.
    TypeOrSubscriberError,
    /// The replies are DUMP payloads, which must have the same length. Their bytes may differ, because the elements are in hash table
    /// order.
    Payload,
}

const XINFO: &[&str] = &["idle", "inactive", "seen-time", "active-time", "pending", "pel"];

/// Returns a command's rule and the reason for it.
pub(crate) fn rule_for(command: &str) -> (MatchRule, &'static str) {
    const ORDER: &str = "in any order: two servers' hash tables have different seeds";
    const RANDOM: &str = "type and number only: random by definition";
    const SERVER_SPECIFIC: &str =
        "type only: it tells of the server's own process, connections or measurements";
    const TIME: &str = "but for the time that a request takes to come through";
    match command {
        "smembers"
        | "sinter"
        | "sunion"
        | "sdiff"
        | "hgetall"
        | "hkeys"
        | "hvals"
        | "keys"
        | "command|list"
        | "command|docs"
        | "command|info"
        | "command"
        | "pubsub|channels"
        | "pubsub|shardchannels"
        | "function|list"
        | "config|get"
        | "acl|cat" => (MatchRule::AnyOrder, ORDER),
        "sscan" | "hscan" | "zscan" | "scan" => (
            MatchRule::Scan,
            "a whole scan in any order, a part of one by type",
        ),
        "srandmember" | "hrandfield" | "zrandmember" | "spop" => (MatchRule::Shape, RANDOM),
        "randomkey" | "acl|genpass" => (MatchRule::Type, RANDOM),
        // With BY and LIMIT, the order of a set decides which elements the reply contains.
        "sort" | "sort_ro" => (
            MatchRule::Shape,
            "type and number only: elements of equal weight come in any order",
        ),
        "ttl" | "pttl" | "expiretime" | "pexpiretime" | "object|idletime" => (MatchRule::Clock, TIME),
        "xinfo|stream" | "xinfo|consumers" => (MatchRule::Except(XINFO), TIME),
        "xpending" => (MatchRule::Pending, TIME),
        "dump" => (
            MatchRule::Payload,
            "length only where the bytes differ: a hash table's elements come in any order",
        ),
        "function|dump" => (
            MatchRule::Payload,
            "length only where the bytes differ: libraries come in any order",
        ),
        "hello" => (MatchRule::Except(&["id"]), "but for the connection's id"),
        "client|id" | "client|getredir" => (MatchRule::Type, SERVER_SPECIFIC),
        // The reference count is internal to the server. For example, after a script's SET in a transaction, the count was 1 on one server
        // and 2 on the other.
        "object|refcount" => (MatchRule::Type, SERVER_SPECIFIC),
        "client|trackinginfo" => (MatchRule::Except(&["redirect"]), "but for the connection's id"),
        "role" => (
            MatchRule::NestedShape,
            "types and numbers only: the offset is the server's own",
        ),
        "info"
        | "time"
        | "lastsave"
        | "lolwut"
        | "client|info"
        | "client|list"
        | "memory|usage"
        | "memory|stats"
        | "memory|doctor"
        | "memory|malloc-stats"
        | "slowlog|get"
        | "slowlog|len"
        | "latency|histogram"
        | "latency|doctor"
        | "latency|graph"
        | "acl|log"
        | "debug" => (MatchRule::Type, SERVER_SPECIFIC),
        // The proxy's reply counts the journal as a replica. The plain server has no journal.
        "wait" | "waitaof" => (
            MatchRule::TypeOrSubscriberError,
            "type only: the journal counts as a replica",
        ),
        _ => (MatchRule::Same, ""),
    }
}

/// Returns the reason why a command is never sent, if there is one.
pub(crate) fn reason_to_skip(command: &str) -> Option<&'static str> {
    Some(match command {
        "monitor" => "its lines carry times",
        "client|pause" | "client|unpause" => {
            "in a transaction it is refused; redis-proxy/tests/path compares it"
        }
        "bgsave" | "bgrewriteaof" => "whether another one is still under way is a matter of time",
        "pfselftest" => "it keeps the server busy for a second and says OK",
        "acl|save" => "it is an error without an ACL file, and a file of the server's own with one",
        "script|debug" => "its sessions are forks of the server, one for each connection",
        _ => return None,
    })
}

/// Whether `a` and `b` match under the rule `alike`.
pub(crate) fn alike(a: &Frame, b: &Frame, alike: MatchRule) -> bool {
    if a == b {
        return true;
    }
    let is_subscriber_error = |f: &Frame| f.bytes().starts_with(b"ERR Can't execute '");
    if alike == MatchRule::TypeOrSubscriberError && is_subscriber_error(a) && is_subscriber_error(b) {
        return true;
    }
    if a.is_error() || b.is_error() || a.kind() != b.kind() {
        return false;
    }
    match alike {
        MatchRule::Same => false,
        MatchRule::AnyOrder => sorted(a) == sorted(b),
        MatchRule::Shape => a.items().len() == b.items().len(),
        MatchRule::NestedShape => same_nested_shape(a, b),
        MatchRule::Type | MatchRule::TypeOrSubscriberError => true,
        MatchRule::Clock => match (a.int(), b.int()) {
            // The values -1 and -2 are not times, and must match exactly.
            (Some(a), Some(b)) => a >= 0 && b >= 0 && a.abs_diff(b) <= 120_000,
            _ => false,
        },
        MatchRule::Except(names) => equal_except(a, b, names),
        MatchRule::Scan => {
            let done = |f: &Frame| f.items().first().is_some_and(|cursor| cursor.has_text("0"));
            !(done(a) && done(b)) || sorted(a) == sorted(b)
        }
        MatchRule::Pending => {
            let (a, b) = (a.items(), b.items());
            a.len() == b.len()
                && a.iter().zip(b).all(|(a, b)| {
                    let (x, y) = (a.items(), b.items());
                    a == b || (x.len() == 4 && y.len() == 4 && x[..2] == y[..2] && x[3] == y[3])
                })
        }
        MatchRule::Payload => a.bytes().len() == b.bytes().len(),
    }
}

fn same_nested_shape(a: &Frame, b: &Frame) -> bool {
    let (x, y) = (a.items(), b.items());
    a.kind() == b.kind() && x.len() == y.len() && x.iter().zip(y).all(|(a, b)| same_nested_shape(a, b))
}

/// Whether two frames are equal except for the values of the fields `names`. Those values must have the same shape.
fn equal_except(a: &Frame, b: &Frame, names: &[&str]) -> bool {
    let (x, y) = (a.items(), b.items());
    if x.is_empty() || x.len() != y.len() {
        return a == b;
    }
    let named = |i: usize| i > 0 && names.iter().any(|name| x[i - 1].has_text(name));
    x.iter().zip(y).enumerate().all(|(i, (v, w))| {
        if named(i) {
            v.kind() == w.kind() && v.items().len() == w.items().len()
        } else {
            equal_except(v, w, names)
        }
    })
}

/// Returns the frame with its elements sorted at every level.
fn sorted(frame: &Frame) -> Frame {
    match frame {
        Frame::Leaf(..) => frame.clone(),
        Frame::Aggregate(kind, items) => {
            let mut items: Vec<Frame> = items.iter().map(sorted).collect();
            items.sort_unstable();
            Frame::Aggregate(*kind, items)
        }
    }
}

/// Returns the name that the proxy's error uses for this command, if the proxy refuses it with these arguments.
pub(crate) fn refused(args: &[Vec<u8>]) -> Option<&'static str> {
    let is = |i: usize, word: &str| {
        args.get(i)
            .is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()))
    };
    let among = |i: usize, words: &[&str]| words.iter().any(|word| is(i, word));
    let is_malformed = match args.len() {
        count if among(0, &["replicaof", "slaveof"]) => count != 3,
        count if is(0, "psync") || is(0, "eval") => count < 3,
        count if is(0, "sync") => count != 1,
        count if is(0, "migrate") => count < 6,
        count if (is(0, "config") && is(1, "rewrite")) || (is(0, "acl") && is(1, "load")) => count != 2,
        count if is(0, "config") && is(1, "set") => count < 4,
        count if is(0, "module") && among(1, &["load", "loadex"]) => count < 3,
        count if (is(0, "module") && is(1, "unload")) || (is(0, "script") && is(1, "load")) => count != 3,
        _ => false,
    };
    if is_malformed {
        return None;
    }
    const ALWAYS_REFUSED: &[(&str, &str)] = &[
        ("replicaof", "REPLICAOF"),
        ("slaveof", "SLAVEOF"),
        ("failover", "FAILOVER"),
        ("psync", "PSYNC"),
        ("sync", "SYNC"),
        ("replconf", "REPLCONF"),
        ("shutdown", "SHUTDOWN"),
        ("migrate", "MIGRATE"),
    ];
    if let Some((_, label)) = ALWAYS_REFUSED.iter().find(|(name, _)| is(0, name)) {
        return Some(label);
    }
    if is(0, "config") && is(1, "rewrite") {
        return Some("CONFIG REWRITE");
    }
    if is(0, "config") && is(1, "set") && args[2..].chunks(2).any(is_protected_parameter) {
        return Some("CONFIG SET of this parameter");
    }
    if is(0, "debug") && args.len() > 1 && among(1, &["populate", "reload", "change-repl-id", "flushall"]) {
        return Some("DEBUG with this subcommand");
    }
    if is(0, "client") && is(1, "kill") && may_kill_proxy_connections(&args[2..]) {
        return Some("CLIENT KILL of the proxy's own connections");
    }
    if is(0, "module") && among(1, &["load", "loadex", "unload"]) {
        return Some("MODULE LOAD");
    }
    let names_default_user = args.iter().skip(2).any(|a| a == b"default");
    let sets_default_user = is(1, "setuser") && args.get(2).is_some_and(|a| a == b"default");
    if is(0, "acl") && (is(1, "load") || sets_default_user || (is(1, "deluser") && names_default_user)) {
        return Some("ACL LOAD, or a change of a user that the proxy's connections use,");
    }
    let names_set_repl = args.iter().any(|a| a.windows(8).any(|w| w == b"set_repl"));
    match () {
        () if !names_set_repl => None,
        () if is(0, "eval") => Some("EVAL of this script"),
        () if is(0, "eval_ro") => Some("EVAL_RO of this script"),
        () if is(0, "script") && is(1, "load") => Some("SCRIPT LOAD of this script"),
        () if is(0, "function") && is(1, "load") => Some("FUNCTION LOAD of this library"),
        () => None,
    }
}

fn is_protected_parameter(parameter: &[Vec<u8>]) -> bool {
    let name = parameter[0].to_ascii_lowercase();
    let begins = |p: &&str| name.starts_with(p.as_bytes());
    let is_replica_class = parameter.get(1).is_none_or(|value| value == b"replica");
    ["repl", "slave", "min-replicas", "min-slaves"].iter().any(begins)
        || name == b"requirepass"
        || (name == b"client-output-buffer-limit" && is_replica_class)
}

/// Whether a `CLIENT KILL` with these arguments is valid and could close the proxy's own connections. This function recognizes only the
/// arguments that the test's command generator uses.
fn may_kill_proxy_connections(args: &[Vec<u8>]) -> bool {
    let pairs: Vec<(String, String)> = args
        .as_chunks::<2>()
        .0
        .iter()
        .map(|pair| {
            let [name, value] = [&pair[0], &pair[1]].map(|w| String::from_utf8_lossy(w).to_ascii_lowercase());
            (name, value)
        })
        .collect();
    let is_broad = |(name, value): &(String, String)| {
        matches!(
            (name.as_str(), value.as_str()),
            ("type", "normal" | "replica" | "slave") | ("user", "default") | ("skipme", "yes" | "no")
        )
    };
    args.len() >= 2 && args.len().is_multiple_of(2) && pairs.iter().all(is_broad)
}
