//! Recognizes the commands whose kind depends on more than their [`Name`] or a [`Fact`].

use redoubt_env::planted;
use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::request::{Name, RequestHead};

/// The commands that begin and end each kind of subscription: to channels, patterns and shard channels.
pub(crate) const SUBSCRIPTIONS: [[Name; 2]; 3] = [
    [Name::Subscribe, Name::Unsubscribe],
    [Name::Psubscribe, Name::Punsubscribe],
    [Name::Ssubscribe, Name::Sunsubscribe],
];

/// Whether the command may block before it replies, by its facts or by the server's `commands`.
pub(crate) fn may_block(head: &RequestHead, commands: Option<&CommandTable>) -> bool {
    let listed = commands.and_then(|table| table.find(head.name(), head.arg(1)));
    head.facts().has(Fact::Blocks)
        || (listed.is_some_and(|it| it.is_blocking) && !planted::on("only_listed_commands_block"))
}

/// Whether the command switches the Lua debugger, which has its own protocol, on or off.
pub(crate) fn debugs_scripts(head: &RequestHead) -> bool {
    head.is_subcommand(Name::Script, "debug")
}

/// Whether the command changes the server's functions.
pub(crate) fn changes_functions(head: &RequestHead, commands: Option<&CommandTable>) -> bool {
    let listed = || commands?.find(head.name(), head.arg(1));
    head.command == Name::Function
        && (head.facts().has(Fact::ChangesFunctions) || listed().is_some_and(|it| it.is_write))
}

/// Whether the command makes the client receive invalidations.
pub(crate) fn begins_to_cache(head: &RequestHead) -> bool {
    let to_channel = || head.args.iter().skip(1).any(|arg| arg == "__redis__:invalidate");
    head.is_subcommand(Name::Client, "tracking") || (head.command == Name::Subscribe && to_channel())
}
