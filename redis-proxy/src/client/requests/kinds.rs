//! Recognizes the commands that change how a dedicated connection is served.

use redoubt_resp::request::RequestHead;

/// Whether the client asks for messages.
pub(super) fn subscribes(head: &RequestHead) -> bool {
    ["subscribe", "psubscribe", "ssubscribe", "monitor"]
        .iter()
        .any(|name| head.is(0, name))
}

/// Whether the command changes the server's functions.
pub(super) fn changes_functions(head: &RequestHead) -> bool {
    head.is(0, "function")
        && ["load", "delete", "flush", "restore"]
            .iter()
            .any(|name| head.is(1, name))
}

/// Whether the command makes the client receive invalidations.
pub(super) fn begins_to_cache(head: &RequestHead) -> bool {
    let to_channel = || {
        head.args
            .iter()
            .skip(1)
            .any(|channel| &channel[..] == b"__redis__:invalidate")
    };
    (head.is(0, "client") && head.is(1, "tracking")) || (head.is(0, "subscribe") && to_channel())
}

/// How a command is answered.
pub(super) enum Answering {
    /// Once, when the server executes it.
    AtOnce,
    /// Once, possibly after blocking.
    MayWait,
    /// Never, or several times.
    Otherwise,
}

pub(super) fn answering(head: &RequestHead) -> Answering {
    const WAIT: &[&str] = &[
        "blmove",
        "blmpop",
        "blpop",
        "brpop",
        "brpoplpush",
        "bzmpop",
        "bzpopmax",
        "bzpopmin",
        "wait",
        "waitaof",
        "xread",
        "xreadgroup",
    ];
    const OTHERWISE: &[&str] = &[
        "monitor",
        "psubscribe",
        "punsubscribe",
        "ssubscribe",
        "subscribe",
        "sunsubscribe",
        "unsubscribe",
    ];
    let is = |word: &&str| head.is(0, word);
    match () {
        () if WAIT.iter().any(is) => Answering::MayWait,
        () if OTHERWISE.iter().any(is) => Answering::Otherwise,
        () if is(&"client") && head.is(1, "reply") => Answering::Otherwise,
        // The Lua debugger has its own protocol.
        () if is(&"script") && head.is(1, "debug") => Answering::Otherwise,
        () => Answering::AtOnce,
    }
}
