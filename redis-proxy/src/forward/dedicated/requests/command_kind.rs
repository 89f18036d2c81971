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
pub(super) enum ReplyPattern {
    /// Once, when the server executes it.
    AtOnce,
    /// Once, possibly after blocking.
    MayBlock,
    /// Never, or several times.
    NoneOrMany,
}

pub(super) fn reply_pattern(head: &RequestHead) -> ReplyPattern {
    const BLOCKING: &[&str] = &[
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
    const NONE_OR_MANY: &[&str] = &[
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
        () if BLOCKING.iter().any(is) => ReplyPattern::MayBlock,
        () if NONE_OR_MANY.iter().any(is) => ReplyPattern::NoneOrMany,
        () if is(&"client") && head.is(1, "reply") => ReplyPattern::NoneOrMany,
        // The Lua debugger has its own protocol.
        () if is(&"script") && head.is(1, "debug") => ReplyPattern::NoneOrMany,
        () => ReplyPattern::AtOnce,
    }
}
