//! Recognizes the commands that block, or that change how a connection's replies arrive.

use redoubt_env::planted;
use redoubt_resp::command_table::{CommandInfo, CommandTable};
use redoubt_resp::request::RequestHead;

/// Whether the argument at `position` is one of `words`, in any letter case.
pub(crate) fn is_any(head: &RequestHead, position: usize, words: &[&str]) -> bool {
    words.iter().any(|word| head.is(position, word))
}

/// Whether the command may block before it replies, by the server's `commands`. The list decides until the server has listed them.
pub(crate) fn may_block(head: &RequestHead, commands: Option<&CommandTable>) -> bool {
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
    is_any(head, 0, BLOCKING)
        || (has_flag(head, commands, |it| it.is_blocking) && !planted::on("only_listed_commands_block"))
}

fn has_flag(head: &RequestHead, commands: Option<&CommandTable>, flag: fn(&CommandInfo) -> bool) -> bool {
    commands
        .and_then(|table| table.find(head.name(), head.arg(1)))
        .is_some_and(flag)
}

/// Whether the command switches the Lua debugger, which has its own protocol, on or off.
pub(crate) fn debugs_scripts(head: &RequestHead) -> bool {
    head.is(0, "script") && head.is(1, "debug")
}

/// Whether the command makes the server push messages to the client, as a subscription or MONITOR does.
pub(crate) fn subscribes(head: &RequestHead) -> bool {
    is_any(head, 0, &["subscribe", "psubscribe", "ssubscribe", "monitor"])
}

/// Whether the command changes the server's functions.
pub(crate) fn changes_functions(head: &RequestHead, commands: Option<&CommandTable>) -> bool {
    head.is(0, "function")
        && (is_any(head, 1, &["load", "delete", "flush", "restore"])
            || has_flag(head, commands, |it| it.is_write))
}

/// Whether the command makes the client receive invalidations.
pub(crate) fn begins_to_cache(head: &RequestHead) -> bool {
    let to_channel = || head.args.iter().skip(1).any(|arg| arg == "__redis__:invalidate");
    (head.is(0, "client") && head.is(1, "tracking")) || (head.is(0, "subscribe") && to_channel())
}

/// Whether the server answers the command never, or several times.
pub(crate) fn has_uncountable_replies(head: &RequestHead) -> bool {
    subscribes(head)
        || is_any(head, 0, &["unsubscribe", "punsubscribe", "sunsubscribe"])
        || debugs_scripts(head)
        || (head.is(0, "client") && head.is(1, "reply"))
}
