use super::*;
use crate::test_support::{head, short_entry};
use RequestKind::{Anything, Command, Discard, Exec, Multi, NoData, Read};
use proptest::prelude::*;

const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";

fn commands() -> ServerCommands {
    ServerCommands::of(&Value::Array(vec![
        short_entry("get", "readonly"),
        short_entry("set", "write"),
        short_entry("eval", "noscript"),
        short_entry("fcall", "noscript"),
        short_entry("bf.add", "module"),
    ]))
}

#[test]
fn only_built_in_commands_have_trusted_replies() {
    let commands = commands();
    for (words, kind) in [
        ("GET k", Read),
        ("SET k v", Command),
        ("EVAL x 0", Anything),
        ("fcall f 0", Anything),
        ("BF.ADD k v", Anything),
        ("NOSUCH", Anything),
        ("script kill", NoData),
        ("SCRIPT FLUSH", Anything),
        ("FUNCTION STATS", NoData),
        ("FUNCTION LIST", Anything),
        ("HELLO 3", NoData),
        ("RESET", Discard),
    ] {
        assert_eq!(commands.kind_of(&head(words)), kind, "{words}");
    }
    assert_eq!(ServerCommands::default().kind_of(&head("GET k")), Anything);
}

#[test]
fn h25_a_script_that_says_busy_is_not_believed() {
    assert!(!Anything.classify(false, BUSY.as_bytes()).reveals_nothing);
    assert!(Command.classify(false, BUSY.as_bytes()).reveals_nothing);
}

#[test]
fn an_exec_with_conditions_reveals_data_unless_the_server_is_busy() {
    let class = |command: &str, reason: &str| {
        let reply = format!("-EXECABORT Transaction discarded because of: {reason}");
        commands()
            .kind_of(&head(command))
            .classify(true, reply.as_bytes())
    };
    let wrong_type = class("EXEC IFEQ k v", "WRONGTYPE Operation against a key\r\n");
    assert_eq!(wrong_type, ReplyClass::ANYTHING);
    assert!(class("EXEC IFEQ k v", &BUSY[1..]).reveals_nothing);
    assert!(class("EXEC", "OOM command not allowed\r\n").reveals_nothing);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_script_that_is_believed() {
    planted::assert_catches(
        "session::hold::early_release::tests::h25_a_script_that_says_busy_is_not_believed",
        "h25_any_busy_is_the_servers",
    );
}

/// A model of a server. It produces the reply to each command, and reports whether the command was executed and so may have read data.
#[derive(Default)]
struct Server {
    busy: bool,
    may_multi: bool,
    queued: Option<usize>,
    dirty: bool,
}

impl Server {
    /// Returns the reply, and whether anything was executed.
    fn execute(&mut self, kind: RequestKind, script_reply: &'static str) -> (String, bool) {
        match kind {
            NoData => ("+OK\r\n".to_owned(), false),
            Multi if !self.may_multi => ("-NOPERM no\r\n".to_owned(), false),
            Multi if self.queued.is_some() => ("-ERR MULTI calls can not be nested\r\n".to_owned(), false),
            Multi => {
                (self.queued, self.dirty) = (Some(0), false);
                ("+OK\r\n".to_owned(), false)
            }
            Discard => {
                let reply = self
                    .queued
                    .take()
                    .map_or("-ERR DISCARD without MULTI\r\n", |_| "+OK\r\n");
                (reply.to_owned(), false)
            }
            Exec | RequestKind::ConditionalExec => match self.queued.take() {
                None => ("-ERR EXEC without MULTI\r\n".to_owned(), false),
                Some(_) if self.busy || self.dirty => {
                    (format!("-EXECABORT because of: {}", &BUSY[1..]), false)
                }
                Some(n) => (format!("*{n}\r\n{}", script_reply.repeat(n)), true),
            },
            Read | Command | Anything if self.busy => {
                self.dirty = true;
                (BUSY.to_owned(), false)
            }
            Read | Command | Anything => match &mut self.queued {
                Some(n) => {
                    *n += 1;
                    ("+QUEUED\r\n".to_owned(), false)
                }
                None if kind == Command => ("$1\r\nv\r\n".to_owned(), true),
                None => (script_reply.to_owned(), true),
            },
        }
    }
}

fn kind() -> impl Strategy<Value = RequestKind> {
    prop::sample::select(vec![NoData, Command, Anything, Multi, Exec, Discard])
}

proptest! {
    /// If a reply is classified as revealing nothing about the data, its command was not executed. This holds whatever a script returns,
    /// and whether or not the server is busy. All replies of a busy server must be classified as revealing nothing, except the replies to
    /// scripts outside a transaction.
    #[test]
    fn a_reply_that_reveals_nothing_belongs_to_no_executed_command(
        steps in prop::collection::vec((kind(), any::<bool>(), any::<bool>(), 0usize..5), 1..60),
    ) {
        let script_reply = [BUSY, "+QUEUED\r\n", "+OK\r\n", "-EXECABORT x\r\n", "-ERR unknown command\r\n"];
        let mut server = Server::default();
        for (kind, busy, may_multi, script_reply_index) in steps {
            (server.busy, server.may_multi) = (busy, may_multi);
            let was_in_multi = server.queued.is_some();
            let (reply, executed) = server.execute(kind, script_reply[script_reply_index]);
            let ReplyClass { reveals_nothing, changes } = kind.classify(was_in_multi, reply.as_bytes());
            prop_assert!(!(reveals_nothing && executed), "{reply}");
            prop_assert!(changes || !executed, "{reply}");
            prop_assert!(reveals_nothing || !(busy && (kind != Anything || was_in_multi)), "{reply}");
        }
    }
}
