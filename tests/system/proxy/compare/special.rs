//! Generates arguments for commands whose grammar does not describe them well enough.

use super::generate::{CONNECTIONS, Generator};
use super::values;
use redoubt_tests::Random;

/// Returns a placeholder for the id of connection `n`. Each server assigns a different id.
pub(crate) fn id_placeholder(n: usize) -> Vec<u8> {
    format!("\u{1}id-of-{n}\u{1}").into_bytes()
}

/// Returns the id of a random connection, or an unused id.
pub(crate) fn any_id(rng: &mut Random) -> Vec<u8> {
    if rng.percent(30) {
        b"999999999".to_vec()
    } else {
        id_placeholder(rng.index(CONNECTIONS))
    }
}

/// Returns the connection whose id placeholder is `arg`.
pub(crate) fn parse_id_placeholder(arg: &[u8]) -> Option<usize> {
    let text = std::str::from_utf8(arg).ok()?;
    text.strip_prefix("\u{1}id-of-")?
        .strip_suffix('\u{1}')?
        .parse()
        .ok()
}

/// Returns all arguments for a command that needs hand-written arguments. Returns `None` if the command's arguments can be generated from
/// its grammar.
pub(crate) fn arguments(generator: &mut Generator, command: &str) -> Option<Vec<Vec<u8>>> {
    let rng = &mut generator.rng;
    let words = match command {
        "config|set" => rng.pick(&[
            "list-max-listpack-size 3",
            "list-max-listpack-size -2",
            "hash-max-listpack-entries 2",
            "hash-max-listpack-entries 128",
            "zset-max-listpack-entries 2 set-max-intset-entries 2",
            "zset-max-listpack-entries 128 set-max-intset-entries 512",
            "notify-keyspace-events KEA",
            "notify-keyspace-events",
            "maxmemory 1gb",
            "maxmemory x",
            "nosuchparameter 1",
            "repl-backlog-size 1mb",
            "min-replicas-to-write 1",
            "client-output-buffer-limit x",
            "maxmemory 1gb REPL-timeout 1",
            // Change many parameters at once, and restore them.
            "hash-max-listpack-entries 2 zset-max-listpack-entries 2 set-max-intset-entries 2 list-max-listpack-size 3 \
             maxmemory-samples 6 hz 11",
            "hash-max-listpack-entries 128 zset-max-listpack-entries 128 set-max-intset-entries 512 \
             list-max-listpack-size -2 maxmemory-samples 5 hz 10",
            "maxmemory-samples 5 lfu-log-factor 10 lfu-decay-time 1 hz 10 slowlog-max-len 128 nosuchparameter 1",
            "maxmemory-samples 5 lfu-log-factor 10 lfu-decay-time 1 hz 10 slowlog-max-len 128 repl-timeout 1",
            "client-output-buffer-limit replica",
            "requirepass secret",
        ]),
        "config|get" => rng.pick(&[
            "maxmemory",
            "*-entries",
            "databases",
            "notify-keyspace-events",
            "x",
            "",
        ]),
        "client|kill" => rng.pick(&[
            "TYPE replica",
            "TYPE normal",
            "TYPE nosuch",
            "ADDR 127.0.0.1:1",
            "127.0.0.1:1",
            "ID 999999999",
            "ID 999999999 TYPE normal USER default SKIPME no ADDR 127.0.0.1:1",
            "ID x",
            "ID 0",
            "TYPE master",
            "USER nobody",
            "USER default",
            "SKIPME no",
            "SKIPME x",
            "NOSUCH 1",
            "",
        ]),
        "client|list" => rng.pick(&["", "TYPE normal", "ID 1 2 3", "TYPE nosuch"]),
        "hello" => rng.pick(&[
            "",
            "2",
            "2",
            "3",
            "3",
            "3 SETNAME name",
            "4",
            "x",
            "3 AUTH default any",
            "3 AUTH nobody x",
        ]),
        "auth" => rng.pick(&["x", "default x", "nobody x", ""]),
        "select" => rng.pick(&["0", "0", "0", "0", "0", "1", "2", "15", "16", "-1", "x", ""]),
        "command|getkeys" | "command|getkeysandflags" => rng.pick(&[
            "SET a b",
            "MSET a b c d",
            "EVAL x 2 a b c",
            "XREAD STREAMS a b 0 0",
            "GET",
            "PING",
            "NOSUCH a",
            "ZUNIONSTORE a 2 b c",
            "SORT a BY b STORE c",
        ]),
        "migrate" => "127.0.0.1 1 s:0 0 10",
        "acl|setuser" => rng.pick(&[
            "alice on nopass ~* +@all",
            "alice >pw -@all",
            "alice x",
            "default on",
            "",
        ]),
        "acl|deluser" => rng.pick(&[
            "alice",
            "alice nobody",
            "alice default",
            "alice a b c d e f g h",
            "alice a b c d e f g h default",
            "",
        ]),
        "acl|dryrun" => rng.pick(&["default get a", "nobody get a", "default nosuch", "default get"]),
        "module|load" | "module|loadex" => "/nosuch.so",
        "module|unload" => "nosuch",
        "shutdown" => rng.pick(&["", "NOSAVE", "SAVE", "ABORT"]),
        // No variant may wait for long. The reference server, which runs without a proxy, has no replica that could end the wait.
        "wait" => rng.pick(&["0 0", "0 10", "-1 0", "x 1", "0 x", "0 -1", "1"]),
        "replicaof" | "slaveof" => rng.pick(&["NO ONE", "127.0.0.1 1"]),
        "client|tracking" => return Some(tracking(rng)),
        "client|unblock" => {
            let mut args = vec![any_id(rng)];
            args.extend(split(rng.pick(&["", "TIMEOUT", "ERROR", "x"])));
            return Some(args);
        }
        "debug" | "pfdebug" => {
            let word = if command == "debug" {
                rng.pick(&[
                    "OBJECT",
                    "DIGEST",
                    "DIGEST-VALUE",
                    "SLEEP 0",
                    "STRINGMATCH-LEN 9 *",
                    "POPULATE 1",
                    "RELOAD",
                    "HELP",
                    "",
                ])
            } else {
                rng.pick(&["ENCODING", "GETREG", "DECODE", "TODENSE", "x"])
            };
            let mut args = split(word);
            if ["OBJECT", "DIGEST-VALUE"].contains(&word) || command == "pfdebug" {
                args.push(values::key(
                    rng,
                    if command == "debug" {
                        "generic"
                    } else {
                        "hyperloglog"
                    },
                ));
            }
            return Some(args);
        }
        _ => return None,
    };
    Some(split(words))
}

fn split(words: &str) -> Vec<Vec<u8>> {
    words.split_whitespace().map(|w| w.as_bytes().to_vec()).collect()
}

/// Returns arguments for `CLIENT TRACKING`. It omits BCAST, whose invalidations come once per iteration of the server's loop and so depend
/// on timing.
fn tracking(rng: &mut Random) -> Vec<Vec<u8>> {
    let mut args = split(rng.pick(&["ON", "ON", "OFF", "x"]));
    if rng.percent(40) {
        args.push(b"REDIRECT".to_vec());
        args.push(if rng.percent(80) {
            id_placeholder(rng.index(CONNECTIONS))
        } else {
            b"999999".to_vec()
        });
    }
    args.extend(split(rng.pick(&[
        "",
        "",
        "OPTIN",
        "OPTOUT",
        "NOLOOP",
        "OPTIN OPTOUT",
        "PREFIX s:",
    ])));
    args
}

/// Sets the timeout of a blocking command, in seconds.
pub(crate) fn set_timeout(args: &mut [Vec<u8>], seconds: &str) {
    let name = String::from_utf8_lossy(&args[0]).to_ascii_lowercase();
    if args.len() < 3 {
        return;
    }
    let at = match name.as_str() {
        "blmpop" | "bzmpop" => 1,
        "xread" | "xreadgroup" => {
            let Some(block) = args.iter().position(|a| a.eq_ignore_ascii_case(b"block")) else {
                return;
            };
            if let Some(ms) = args.get_mut(block + 1) {
                *ms = if seconds == "0" {
                    b"0".to_vec()
                } else {
                    b"20".to_vec()
                };
            }
            return;
        }
        _ => args.len() - 1,
    };
    args[at] = seconds.as_bytes().to_vec();
}

/// Gives an XADD an entry id that is the same on both servers. The id is never `*`, because each server would derive that id from its own
/// clock. The stream usually accepts the new id.
pub(crate) fn fix_entry_id(rng: &mut Random, n: u64, args: &mut [Vec<u8>]) {
    let mut at = 2;
    while let Some(arg) = args.get(at) {
        let word = String::from_utf8_lossy(arg).to_ascii_lowercase();
        at += match word.as_str() {
            "nomkstream" | "=" | "~" => 1,
            "maxlen" | "minid" | "limit" => {
                let exactness = args.get(at + 1).is_some_and(|a| a == b"=" || a == b"~");
                2 + usize::from(exactness)
            }
            _ => break,
        };
    }
    if let Some(id) = args.get_mut(at)
        && (id == b"*" || rng.percent(60))
    {
        *id = format!("{}-{}", 60 + n, rng.pick(&["0", "1", "*"])).into_bytes();
    }
}

/// Changes arguments that would leave the two servers with different data. Both are masters, so no mend of the stream makes them agree.
pub(crate) fn make_deterministic(rng: &mut Random, command: &str, args: &mut Vec<Vec<u8>>) {
    // If scores differ, a lexicographic range depends on the skip list's random levels. So these commands get their own keys, in which all
    // scores are equal.
    let by_lex = args.iter().any(|a| a.eq_ignore_ascii_case(b"bylex"));
    if command.contains("lex") || by_lex {
        let key = 1 + usize::from(command == "zrangestore");
        args[key] = format!("y:{}", rng.index(3)).into_bytes();
    }
    // With BY and ALPHA, each server stores elements of equal weight in its own order, so remove the STORE option.
    let at = |word: &[u8], args: &[Vec<u8>]| args.iter().position(|a| a.eq_ignore_ascii_case(word));
    if command == "sort"
        && at(b"by", args).and(at(b"alpha", args)).is_some()
        && let Some(store) = at(b"store", args)
    {
        args.truncate(store);
    }
}
