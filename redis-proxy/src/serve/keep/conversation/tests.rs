use super::super::budget::KeptBytes;
use super::*;
use crate::test_support::{at, encoded};
use proptest::prelude::*;

const WAIT_MAX: Duration = Duration::from_secs(15);
const SHA: &str = "b858cb282617fb0956d960215c8e84d1ccf909c6";

/// A conversation with a clock. Semicolons separate commands, and spaces separate replies.
struct Script {
    conversation: Conversation,
    now_ms: u64,
}

fn pipeline(commands: &str) -> Vec<u8> {
    let commands = commands.split("; ").filter(|command| !command.is_empty());
    commands.flat_map(encoded).collect()
}

impl Script {
    fn new() -> Self {
        Self::with(Arc::default(), 1 << 20)
    }

    fn with(store: Arc<ScriptStore>, bytes_max: usize) -> Self {
        let conversation = Conversation::new(BytesMut::new(), store, KeptBytes::new(bytes_max).share());
        Script {
            conversation,
            now_ms: 0,
        }
    }

    fn passed(&mut self) -> Vec<u8> {
        let mut passed = Vec::new();
        while self
            .conversation
            .pass(7, || at(self.now_ms), |bytes| passed.extend(bytes))
        {}
        passed
    }

    #[track_caller]
    fn master_gets(&mut self, commands: &str) -> &mut Self {
        let passed = self.passed();
        assert_eq!(String::from_utf8(passed), String::from_utf8(pipeline(commands)));
        self
    }

    fn client_sends(&mut self, commands: &str) -> &mut Self {
        self.conversation.receive(&pipeline(commands));
        self
    }

    /// Gives the conversation the master's replies, byte by byte.
    fn master_says(&mut self, replies: &str) -> &mut Self {
        for byte in (replies.replace(' ', "\r\n") + "\r\n").bytes() {
            match self.conversation.hides_replies() {
                true => drop(self.conversation.take_hidden(&[byte])),
                false => self.conversation.on_delivered(&[byte], at(self.now_ms)),
            }
        }
        self
    }

    #[track_caller]
    fn runs(&mut self, commands: &str, replies: &str) -> &mut Self {
        self.client_sends(commands)
            .master_gets(commands)
            .master_says(replies)
    }

    fn is_kept(&self, ending: Ending) -> bool {
        self.conversation
            .obstacle(ending, at(self.now_ms), WAIT_MAX)
            .is_none()
    }

    #[track_caller]
    fn moves(&mut self, ending: Ending) -> &mut Self {
        assert_eq!(
            self.conversation.obstacle(ending, at(self.now_ms), WAIT_MAX),
            None
        );
        self.conversation.rewind(ending);
        self
    }
}

#[test]
fn the_next_master_gets_the_state_and_then_the_unanswered_commands() {
    let mut script = Script::new();
    script.runs("AUTH app pw; SELECT 2; INCR a; SELECT 3; INCR b", "+OK +OK :1");
    script.moves(Ending::Drained).master_gets("AUTH app pw; SELECT 2");
    script.client_sends("GET c").master_says("+OK").master_gets("");
    // A second handover may come before the first is complete.
    script.moves(Ending::Drained).master_gets("AUTH app pw; SELECT 2");
    script
        .master_says("+OK +OK")
        .master_gets("SELECT 3; INCR b; GET c")
        .master_says("+OK :1 $-1");
    script
        .moves(Ending::Interrupted)
        .master_gets("AUTH app pw; SELECT 3");
}

#[test]
fn h31_a_refused_login_closes_the_client_before_its_next_command() {
    let mut script = Script::new();
    script.runs("AUTH app pw; MULTI; INCR a; EXEC", "+OK +OK +QUEUED");
    script.moves(Ending::Drained).master_gets("AUTH app pw");
    script.master_says("-WRONGPASS").master_gets("");
    assert!(script.conversation.may_be_refused() && !script.is_kept(Ending::Drained));
}

#[test]
fn the_caller_gets_the_login_only_if_the_client_has_no_other_state() {
    for (commands, replies, first) in [
        ("HELLO 3; INCR a", "+OK", "HELLO 3"),
        ("AUTH app pw; MULTI; INCR a", "+OK +OK", "AUTH app pw"),
    ] {
        let mut script = Script::new();
        script.runs(commands, replies).moves(Ending::Drained);
        assert!(
            script.conversation.take_login(Epoch::FIRST).is_none(),
            "{commands}"
        );
        script.master_gets(first);
    }
    let mut script = Script::new();
    script.runs("AUTH app pw; INCR a", "+OK").moves(Ending::Drained);
    assert!(script.conversation.take_login(Epoch::FIRST).is_some());
    assert!(script.master_gets("INCR a").conversation.may_be_refused());
    assert!(!script.master_says(":1").conversation.may_be_refused());
    // The master after that one needs the login too.
    script.moves(Ending::Drained).master_gets("AUTH app pw");
}

#[test]
fn queued_commands_follow_only_an_accepted_multi() {
    for (reply, next) in [("+OK", "INCR a"), ("-NOPERM", "")] {
        let mut script = Script::new();
        script.runs("MULTI; INCR a; INCR b", "+OK +QUEUED");
        script.moves(Ending::Interrupted).master_gets("MULTI");
        script.master_says(reply).master_gets(next);
    }
}

#[test]
fn after_a_failure_only_reads_are_repeated_and_only_once() {
    let mut script = Script::new();
    script
        .runs("INCR a; GET a", ":1")
        .moves(Ending::Interrupted)
        .master_gets("GET a");
    assert!(!script.is_kept(Ending::Interrupted) && script.is_kept(Ending::Drained));
    script.master_says("$-1").runs("GET a; GET b", "$-1");
    assert!(script.is_kept(Ending::Interrupted) && !script.is_kept(Ending::Closed));
    script.now_ms = 15_000;
    assert!(!script.is_kept(Ending::Interrupted));

    // No master has got this write.
    let mut script = Script::new();
    script
        .client_sends("INCR a")
        .moves(Ending::Interrupted)
        .master_gets("INCR a");
    assert!(!script.is_kept(Ending::Interrupted));
}

#[test]
fn state_that_cannot_be_repeated_closes_the_client() {
    for (commands, replies, is_kept) in [
        ("GET a", "$5 ab", false),
        ("MONITOR", "+OK", false),
        ("CLIENT REPLY SKIP; PING", "+PONG", false),
        ("CLIENT TRACKING on", "+OK", false),
        ("CLIENT MAINT_NOTIFICATIONS on; CLIENT ID", "-ERR :7", true),
        ("MYMODULE.LOGIN x", "+OK", false),
        ("JSON.GET a; NOSUCHCOMMAND", "$-1 -ERR", true),
        ("PING; XREAD BLOCK 0 STREAMS s +", "+PONG", false),
        ("PING; XREAD BLOCK 0 STREAMS s 5-0", "+PONG", true),
        ("PING", "+PONG -ERR", false),
        ("QUIT", "+OK", false),
    ] {
        assert_eq!(
            Script::new().runs(commands, replies).is_kept(Ending::Drained),
            is_kept,
            "{commands}"
        );
    }
}

#[test]
fn a_blocked_command_waits_only_for_the_rest_of_its_timeout() {
    let mut script = Script::new();
    script.runs("PING; BLPOP a 5; BLPOP b 5", "+PONG");
    for (now_ms, timeout) in [(1000, "4.000"), (4500, "0.500")] {
        script.now_ms = now_ms;
        script
            .moves(Ending::Drained)
            .master_gets(&format!("BLPOP a {timeout}; BLPOP b 5"));
    }
}

#[test]
fn a_transaction_after_a_lost_watch_does_not_run() {
    let mut script = Script::new();
    script.runs("WATCH a", "+OK").moves(Ending::Drained);
    script
        .client_sends("MULTI; INCR a; EXEC; WATCH a; MULTI; EXEC")
        .master_gets("MULTI; INCR a");
    script.master_says("+OK +QUEUED").master_gets("DISCARD");
    assert_eq!(script.conversation.own_reply, b"*-1\r\n"[..]);
    script.master_says("+OK").master_gets("WATCH a; MULTI; EXEC");

    let mut script = Script::new();
    script.runs("WATCH a", "+OK").moves(Ending::Drained);
    script
        .client_sends("UNWATCH; MULTI; EXEC")
        .master_gets("UNWATCH; MULTI");
    script.moves(Ending::Drained).master_gets("UNWATCH; MULTI");
    script.master_says("+OK +OK").master_gets("EXEC");

    let mut script = Script::new();
    script.runs("WATCH a", "+OK").moves(Ending::Drained);
    script
        .runs("CLIENT TRACKING on", "+OK")
        .client_sends("MULTI; EXEC; INCR a");
    assert!(script.master_gets("MULTI").conversation.is_cut);
}

#[test]
fn missing_scripts_are_loaded_before_the_clients_commands() {
    let (store, call) = (Arc::<ScriptStore>::default(), format!("EVALSHA {SHA} 0"));
    let exists = format!("SCRIPT EXISTS {SHA}");
    let load = crate::test_support::command(&[b"SCRIPT", b"LOAD", b" "]);
    let caller = |commands: &str, replies| {
        let mut script = Script::with(Arc::clone(&store), 1 << 20);
        script.runs(commands, replies).client_sends("PING");
        script
            .moves(Ending::Drained)
            .master_gets(&exists)
            .master_says("*1 :0");
        script
    };
    // This proxy has not seen the body. A lone call may get NOSCRIPT, but a transaction must not.
    caller(&call, ":1").master_gets("PING");
    for (commands, replies) in [(&call[..], ":1"), (&exists, "*1 :1")] {
        let mut script = caller(commands, replies);
        script.master_gets("PING").master_says("+PONG");
        script
            .client_sends(&format!("MULTI; DECR a; {call}; EXEC"))
            .master_gets("MULTI; DECR a");
        assert!(script.conversation.is_cut);
    }

    let mut asker = Script::new();
    asker.runs(&exists, "*1 :0").client_sends("PING");
    asker.moves(Ending::Drained).master_gets("PING");

    // This user may run EVAL, but not SCRIPT.
    let (mut user, sha) = (Script::new(), "11f6ad8ec52a2984abaafd7c3b516503785c2072");
    user.runs("EVAL x 0", ":1")
        .client_sends("PING")
        .moves(Ending::Drained);
    user.master_gets(&format!("SCRIPT EXISTS {sha}"))
        .master_says("-NOPERM");
    user.master_gets("SCRIPT LOAD x")
        .master_says("-NOPERM")
        .master_gets("");
    assert!(user.conversation.may_be_refused());

    let mut failing = Script::new();
    failing.runs("EVAL x 0", "-NOFUNDS").moves(Ending::Drained);
    failing.master_gets(&format!("SCRIPT EXISTS {sha}"));

    let mut loader = Script::with(Arc::clone(&store), 1 << 20);
    loader.conversation.receive(&load);
    assert_eq!(loader.passed(), load);
    loader
        .master_says(&format!("$40 {SHA}"))
        .client_sends("PING")
        .moves(Ending::Drained);
    loader
        .master_gets(&exists)
        .master_says("*1 :1")
        .master_gets("PING");

    let mut other = caller(&call, ":1");
    assert_eq!(other.passed(), load);
    other.master_says(&format!("$40 {SHA}")).master_gets("PING");
}

#[test]
fn a_client_beyond_the_budget_is_kept_again_once_it_has_its_replies() {
    let mut script = Script::with(Arc::default(), 0);
    let set = format!("SET a {}", "x".repeat(100_000));
    script.runs(&format!("PING; {set}"), "+PONG");
    script.client_sends("PING").master_gets("PING");
    assert!(!script.is_kept(Ending::Drained));
    script
        .master_says("+OK")
        .moves(Ending::Drained)
        .master_gets("PING")
        .master_says("+PONG");
    script.runs(&format!("MULTI; {set}"), "+OK +QUEUED");
    assert!(!script.is_kept(Ending::Drained));
    assert!(script.runs("EXEC", "*1 +OK").is_kept(Ending::Drained));
}

#[test]
fn a_client_with_more_scripts_than_the_proxy_records_is_closed() {
    let mut script = Script::new();
    for number in 0..=500 {
        assert!(script.is_kept(Ending::Drained));
        script.runs(&format!("EVAL {number} 0"), ":1");
    }
    assert!(!script.is_kept(Ending::Drained));
}

#[test]
fn a_subscriber_is_kept_only_with_all_messages_and_confirmations() {
    let mut script = Script::new();
    script.runs("SUBSCRIBE a b", "*3 $9 subscribe $1 a :1");
    assert!(!script.is_kept(Ending::Drained));
    script.master_says("*3 $9 subscribe $1 b :2 *3 $7 message $1 a");
    assert!(!script.is_kept(Ending::Drained));
    assert!(!script.master_says("$2 hi").is_kept(Ending::Interrupted));
    script
        .runs("UNSUBSCRIBE a; PING", "*3 $11 unsubscribe $1 a :1")
        .moves(Ending::Drained);
    let login = script.conversation.take_login(Epoch::FIRST).unwrap();
    let repeated = login.subscriber.unwrap().subscriptions.commands();
    assert_eq!(Repeated::pipeline(&repeated), pipeline("subscribe b"));
    script.master_gets("PING");
}

#[test]
fn a_read_at_a_streams_end_names_the_last_entry() {
    let mut script = Script::new();
    script.client_sends("XREAD BLOCK 0 STREAMS s t u $ 7-0 $");
    script.master_gets("XREVRANGE s + - COUNT 1; XREVRANGE u + - COUNT 1");
    let read = "XREAD BLOCK 0 STREAMS s t u 5-1 7-0 0-0";
    script
        .master_says("*1 *2 $3 5-1 *2 $1 f $1 v *0")
        .master_gets(read);
    script.moves(Ending::Drained).master_gets(read);

    let (mut refused, read) = (Script::new(), "XREAD BLOCK 0 STREAMS s $");
    refused.client_sends(read).master_gets("XREVRANGE s + - COUNT 1");
    assert!(
        !refused
            .master_says("-NOPERM")
            .master_gets(read)
            .is_kept(Ending::Drained)
    );
}

proptest! {
    /// Each step lets the client send some bytes, lets the master answer some commands, and may end with a handover.
    #[test]
    fn each_command_runs_once_and_in_order_wherever_a_handover_cuts_it(
        sizes in prop::collection::vec(prop_oneof![9 => 0..40_usize, 1 => 60_000..70_000_usize], 1..8),
        steps in prop::collection::vec((0..50_000_usize, 0..3_usize, any::<bool>()), 0..12),
    ) {
        let commands = Vec::from_iter(sizes.iter().enumerate().map(|(at, size)| encoded(&format!("SET {at} {}", "x".repeat(*size)))));
        let (all, mut script) = (commands.concat(), Script::with(Arc::default(), 1 << 30));
        let (mut rest, mut at_master, mut answered) = (&all[..], Vec::<u8>::new(), 0);
        for (bytes, answers, hands_over) in steps.into_iter().chain([(usize::MAX, usize::MAX, false)]) {
            let sent;
            (sent, rest) = rest.split_at(bytes.min(rest.len()));
            script.conversation.receive(sent);
            script.conversation.pass(bytes.min(1 << 30), || at(0), |bytes| at_master.extend(bytes));
            for command in commands[answered..].iter().take(answers) {
                if at_master.len() < command.len() {
                    break;
                }
                prop_assert!(at_master.drain(..command.len()).eq(command.iter().copied()));
                script.master_says("+OK");
                answered += 1;
            }
            if hands_over {
                script.moves(Ending::Drained);
                at_master.clear();
            }
        }
        prop_assert_eq!((answered, at_master.len()), (commands.len(), 0));
    }
}

#[test]
fn the_command_after_an_aborted_exec_keeps_its_timeout() {
    let mut script = Script::new();
    script.runs("WATCH k; MULTI; EXEC", "+OK +OK");
    script
        .moves(Ending::Drained)
        .master_gets("MULTI")
        .master_says("+OK");
    script.master_gets("DISCARD").master_says("+OK").now_ms = 4000;
    script.client_sends("BLPOP empty 3").master_gets("BLPOP empty 3");
}

#[test]
fn the_next_master_gets_a_long_name_whole_and_the_modes_that_are_on() {
    let (mut script, name) = (Script::new(), format!("CLIENT SETNAME {}", "n".repeat(2000)));
    script.runs(&name, "+OK");
    script.runs(
        "CLIENT NO-EVICT on; CLIENT NO-TOUCH ON; CLIENT NO-EVICT off",
        "+OK +OK +OK",
    );
    script
        .moves(Ending::Drained)
        .master_gets(&format!("{name}; CLIENT NO-TOUCH on"));
}

#[test]
fn a_subscriber_of_forty_thousand_names_is_kept() {
    let mut script = Script::new();
    for n in 1..=40_000 {
        script.client_sends(&format!("SUBSCRIBE {n:055}"));
        script.conversation.pass(usize::MAX, BootTime::default, |_| ());
        let confirmation = format!("*3\r\n$9\r\nsubscribe\r\n$55\r\n{n:055}\r\n:{n}\r\n");
        script.conversation.on_delivered(confirmation.as_bytes(), at(0));
    }
    let login = script
        .moves(Ending::Drained)
        .conversation
        .take_login(Epoch::FIRST)
        .unwrap();
    assert_eq!(login.subscriber.unwrap().subscriptions.commands().len(), 40_000);
}
