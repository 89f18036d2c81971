use super::*;
use bytes::Bytes;
use proptest::prelude::*;

const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";

fn head(words: &str) -> RequestHead {
    let args: Vec<Bytes> = words
        .split(' ')
        .map(|w| Bytes::copy_from_slice(w.as_bytes()))
        .collect();
    let arg_count = args.len();
    RequestHead { args, arg_count }
}

fn commands() -> ServerCommands {
    let command = |name: &'static str, flag: &'static str| {
        Value::Array(vec![
            Value::Bulk(name.into()),
            Value::Int(2),
            Value::Array(vec![Value::Simple(flag.into())]),
        ])
    };
    ServerCommands::of(&Value::Array(vec![
        command("get", "readonly"),
        command("set", "write"),
        command("eval", "noscript"),
        command("fcall", "noscript"),
        command("bf.add", "module"),
    ]))
}

#[test]
fn only_built_in_commands_have_trusted_replies() {
    let commands = commands();
    for (words, kind) in [
        ("GET k", RequestKind::Read),
        ("SET k v", RequestKind::Command),
        ("EVAL x 0", RequestKind::Anything),
        ("fcall f 0", RequestKind::Anything),
        ("BF.ADD k v", RequestKind::Anything),
        ("NOSUCH", RequestKind::Anything),
        ("script kill", RequestKind::NoData),
        ("SCRIPT FLUSH", RequestKind::Anything),
        ("FUNCTION STATS", RequestKind::NoData),
        ("FUNCTION LIST", RequestKind::Anything),
        ("HELLO 3", RequestKind::NoData),
        ("RESET", RequestKind::Discard),
    ] {
        assert_eq!(commands.kind_of(&head(words)), kind, "{words}");
    }
    assert_eq!(
        ServerCommands::default().kind_of(&head("GET k")),
        RequestKind::Anything
    );
}

#[test]
fn h25_a_script_that_says_busy_is_not_believed() {
    let mut expected = ExpectedReplies::default();
    expected.ask(RequestKind::Anything);
    expected.ask(RequestKind::Command);
    assert!(!expected.classify_reply(BUSY.as_bytes()).reveals_nothing);
    assert!(expected.classify_reply(BUSY.as_bytes()).reveals_nothing);
    let unexpected = expected.classify_reply(BUSY.as_bytes());
    assert!(!unexpected.reveals_nothing, "nobody asked");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_script_that_is_believed() {
    planted::assert_catches(
        "hold::early_release::tests::h25_a_script_that_says_busy_is_not_believed",
        "h25_any_busy_is_the_servers",
    );
}

/// A model of a server: its replies, and whether they depend on data.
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
            RequestKind::NoData => ("+OK\r\n".to_owned(), false),
            RequestKind::Multi if !self.may_multi => ("-NOPERM no\r\n".to_owned(), false),
            RequestKind::Multi if self.queued.is_some() => {
                ("-ERR MULTI calls can not be nested\r\n".to_owned(), false)
            }
            RequestKind::Multi => {
                (self.queued, self.dirty) = (Some(0), false);
                ("+OK\r\n".to_owned(), false)
            }
            RequestKind::Discard => {
                let was = self.queued.take();
                (
                    was.map_or("-ERR DISCARD without MULTI\r\n", |_| "+OK\r\n")
                        .to_owned(),
                    false,
                )
            }
            RequestKind::Exec => match self.queued.take() {
                None => ("-ERR EXEC without MULTI\r\n".to_owned(), false),
                Some(_) if self.busy || self.dirty => {
                    (format!("-EXECABORT because of: {}", &BUSY[1..]), false)
                }
                Some(n) => (format!("*{n}\r\n{}", script_reply.repeat(n)), true),
            },
            RequestKind::Read | RequestKind::Command | RequestKind::Anything if self.busy => {
                self.dirty = true;
                (BUSY.to_owned(), false)
            }
            RequestKind::Read | RequestKind::Command | RequestKind::Anything => match &mut self.queued {
                Some(n) => {
                    *n += 1;
                    ("+QUEUED\r\n".to_owned(), false)
                }
                None if kind == RequestKind::Command => ("$1\r\nv\r\n".to_owned(), true),
                None => (script_reply.to_owned(), true),
            },
        }
    }
}

fn kind() -> impl Strategy<Value = RequestKind> {
    prop_oneof![
        Just(RequestKind::NoData),
        Just(RequestKind::Command),
        Just(RequestKind::Anything),
        Just(RequestKind::Multi),
        Just(RequestKind::Exec),
        Just(RequestKind::Discard),
    ]
}

proptest! {
    /// If a reply counts as revealing nothing, its command was not executed. This holds for every script result, and for a busy or free
    /// server. All replies of a busy server count as revealing nothing, except the replies to scripts outside a transaction.
    #[test]
    fn a_reply_that_reveals_nothing_belongs_to_no_executed_command(
        steps in prop::collection::vec((kind(), any::<bool>(), any::<bool>(), 0usize..5, 0usize..4), 1..60),
    ) {
        let script_reply = [BUSY, "+QUEUED\r\n", "+OK\r\n", "-EXECABORT x\r\n", "-ERR unknown command\r\n"];
        let (mut server, mut expected, mut unread) = (Server::default(), ExpectedReplies::default(), VecDeque::new());
        for (kind, busy, may_multi, script_reply_index, read) in steps {
            (server.busy, server.may_multi) = (busy, may_multi);
            expected.ask(kind);
            let was_in_multi = server.queued.is_some();
            let (reply, executed) = server.execute(kind, script_reply[script_reply_index]);
            unread.push_back((reply, executed, busy && (kind != RequestKind::Anything || was_in_multi)));
            for (reply, executed, must_reveal_nothing) in unread.drain(..read.min(unread.len())) {
                let ReplyClass { reveals_nothing, changes } = expected.classify_reply(reply.as_bytes());
                prop_assert!(!(reveals_nothing && executed), "{reply}");
                prop_assert!(changes || !executed, "{reply}");
                prop_assert!(reveals_nothing || !must_reveal_nothing, "{reply}");
            }
        }
    }
}
