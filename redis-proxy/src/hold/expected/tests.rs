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
fn a_command_may_say_anything_unless_the_server_says_whose_it_is() {
    let commands = commands();
    for (words, asked) in [
        ("GET k", Asked::Read),
        ("SET k v", Asked::Command),
        ("EVAL x 0", Asked::Anything),
        ("fcall f 0", Asked::Anything),
        ("BF.ADD k v", Asked::Anything),
        ("NOSUCH", Asked::Anything),
        ("script kill", Asked::NoData),
        ("SCRIPT FLUSH", Asked::Anything),
        ("FUNCTION STATS", Asked::NoData),
        ("FUNCTION LIST", Asked::Anything),
        ("HELLO 3", Asked::NoData),
        ("RESET", Asked::Discard),
    ] {
        assert_eq!(commands.asked(&head(words)), asked, "{words}");
    }
    assert_eq!(ServerCommands::default().asked(&head("GET k")), Asked::Anything);
}

#[test]
fn h25_a_script_that_says_busy_is_not_believed() {
    let mut expected = Expected::default();
    expected.ask(Asked::Anything);
    expected.ask(Asked::Command);
    assert!(!expected.answered(BUSY.as_bytes()).reveals_nothing);
    assert!(expected.answered(BUSY.as_bytes()).reveals_nothing);
    let unasked = expected.answered(BUSY.as_bytes());
    assert!(!unasked.reveals_nothing, "nobody asked");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_script_that_is_believed() {
    planted::assert_catches(
        "hold::expected::tests::h25_a_script_that_says_busy_is_not_believed",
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
    fn answer(&mut self, asked: Asked, says: &'static str) -> (String, bool) {
        match asked {
            Asked::NoData => ("+OK\r\n".to_owned(), false),
            Asked::Multi if !self.may_multi => ("-NOPERM no\r\n".to_owned(), false),
            Asked::Multi if self.queued.is_some() => {
                ("-ERR MULTI calls can not be nested\r\n".to_owned(), false)
            }
            Asked::Multi => {
                (self.queued, self.dirty) = (Some(0), false);
                ("+OK\r\n".to_owned(), false)
            }
            Asked::Discard => {
                let was = self.queued.take();
                (
                    was.map_or("-ERR DISCARD without MULTI\r\n", |_| "+OK\r\n")
                        .to_owned(),
                    false,
                )
            }
            Asked::Exec => match self.queued.take() {
                None => ("-ERR EXEC without MULTI\r\n".to_owned(), false),
                Some(_) if self.busy || self.dirty => {
                    (format!("-EXECABORT because of: {}", &BUSY[1..]), false)
                }
                Some(n) => (format!("*{n}\r\n{}", says.repeat(n)), true),
            },
            Asked::Read | Asked::Command | Asked::Anything if self.busy => {
                self.dirty = true;
                (BUSY.to_owned(), false)
            }
            Asked::Read | Asked::Command | Asked::Anything => match &mut self.queued {
                Some(n) => {
                    *n += 1;
                    ("+QUEUED\r\n".to_owned(), false)
                }
                None if asked == Asked::Command => ("$1\r\nv\r\n".to_owned(), true),
                None => (says.to_owned(), true),
            },
        }
    }
}

fn asked() -> impl Strategy<Value = Asked> {
    prop_oneof![
        Just(Asked::NoData),
        Just(Asked::Command),
        Just(Asked::Anything),
        Just(Asked::Multi),
        Just(Asked::Exec),
        Just(Asked::Discard),
    ]
}

proptest! {
    /// If a reply counts as revealing nothing, its command was not executed. This holds for every script result, and for a busy or free
    /// server. All replies of a busy server count as revealing nothing, except the replies to scripts outside a transaction.
    #[test]
    fn what_reveals_nothing_was_not_executed(
        steps in prop::collection::vec((asked(), any::<bool>(), any::<bool>(), 0usize..5, 0usize..4), 1..60),
    ) {
        let says = [BUSY, "+QUEUED\r\n", "+OK\r\n", "-EXECABORT x\r\n", "-ERR unknown command\r\n"];
        let (mut server, mut expected, mut unread) = (Server::default(), Expected::default(), VecDeque::new());
        for (asked, busy, may_multi, says_nth, read) in steps {
            (server.busy, server.may_multi) = (busy, may_multi);
            expected.ask(asked);
            let was_in_multi = server.queued.is_some();
            let (answer, executed) = server.answer(asked, says[says_nth]);
            unread.push_back((answer, executed, busy && (asked != Asked::Anything || was_in_multi)));
            for (answer, executed, is_free) in unread.drain(..read.min(unread.len())) {
                let Answered { reveals_nothing, changes } = expected.answered(answer.as_bytes());
                prop_assert!(!(reveals_nothing && executed), "{answer}");
                prop_assert!(changes || !executed, "{answer}");
                prop_assert!(reveals_nothing || !is_free, "{answer}");
            }
        }
    }
}
