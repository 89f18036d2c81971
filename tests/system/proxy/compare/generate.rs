//! Generates random test programs. It chooses each command, its arguments, and the connection that sends it.

use super::grammar::{Argument, ArgumentKind, Command};
use super::rules;
use super::special;
use super::values::{self, ServerValues};
use redoubt_tests::{Random, words_of};
use std::collections::BTreeMap;

/// One command as it is sent.
#[derive(Clone, Debug)]
pub(crate) struct SentCommand {
    /// The command's name in the server's table. It is empty for malformed input.
    pub(crate) name: String,
    pub(crate) args: Vec<Vec<u8>>,
    /// If the proxy refuses this command, this is the command's name in the proxy's error message.
    pub(crate) refused: Option<&'static str>,
    /// Whether CLIENT REPLY suppresses its reply.
    pub(crate) silent: bool,
    /// Malformed bytes to send instead of a command.
    pub(crate) raw: Option<&'static str>,
    /// Whether it is sent as an inline command instead of an array.
    pub(crate) inline: bool,
    /// Whether it only marks the end of a step. Such a command is not counted.
    pub(crate) sentinel: bool,
}

impl SentCommand {
    pub(crate) fn new(name: &str, args: Vec<Vec<u8>>) -> SentCommand {
        SentCommand {
            name: name.to_owned(),
            refused: rules::refused(&args),
            args,
            silent: false,
            raw: None,
            inline: false,
            sentinel: false,
        }
    }

    /// Formats the command for display.
    pub(crate) fn show(&self) -> String {
        let args: Vec<String> = self
            .args
            .iter()
            .map(|a| format!("{:?}", String::from_utf8_lossy(a)))
            .collect();
        args.join(" ")
    }

    /// Builds a command from literal words.
    pub(crate) fn from_words(words: &[&str]) -> SentCommand {
        let args = words.iter().map(|w| w.as_bytes().to_vec()).collect();
        let words: Vec<String> = words.iter().map(|w| w.to_ascii_lowercase()).collect();
        let container = ["client", "xgroup"].contains(&words[0].as_str());
        let name = words[..1 + usize::from(container)].join("|");
        SentCommand::new(&name, args)
    }
}

/// Commands that one connection sends at once.
pub(crate) struct Step {
    pub(crate) connection: usize,
    pub(crate) commands: Vec<SentCommand>,
    /// Whether the step waits for a blocking command to time out.
    pub(crate) waits_for_timeout: bool,
}

impl Step {
    /// Returns a step in which the first connection unblocks the connection `blocked`. `state` is the first connection's state. If that
    /// connection has an open transaction, the step first sends DISCARD. Otherwise the server would only queue the CLIENT UNBLOCK.
    pub(crate) fn unblock(blocked: usize, state: ConnectionState) -> Step {
        let args = vec![
            b"CLIENT".to_vec(),
            b"UNBLOCK".to_vec(),
            special::id_placeholder(blocked),
        ];
        let mut commands = vec![SentCommand::new("client|unblock", args)];
        if state.in_multi {
            commands.insert(0, SentCommand::from_words(&["DISCARD"]));
        }
        Step {
            connection: 0,
            commands,
            waits_for_timeout: false,
        }
    }
}

impl Generator {
    /// Returns a `CLIENT KILL` whose target is another client, the sender itself, a client that does not exist, or all subscribers.
    pub(crate) fn kill(&mut self) -> Step {
        let mut args: Vec<Vec<u8>> = ["CLIENT", "KILL"].map(|w| w.as_bytes().to_vec()).into();
        let mut push_words = |words: &str| args.extend(words.split(' ').map(|w| w.as_bytes().to_vec()));
        if self.rng.percent(20) {
            push_words("TYPE pubsub");
        } else {
            push_words(self.rng.pick(&[
                "ID",
                "ID",
                "ID",
                "TYPE normal ID",
                "USER default ID",
                "SKIPME no ID",
            ]));
            args.push(special::any_id(&mut self.rng));
        }
        Step {
            connection: 0,
            commands: vec![SentCommand::new("client|kill", args)],
            waits_for_timeout: false,
        }
    }
}

/// The part of a connection's state that affects which commands are sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionState {
    pub(crate) in_multi: bool,
    pub(crate) subscribed: bool,
}

/// The number of connections. Connections 0 and 1 neither subscribe nor stay blocked. Connections 2 and 3 may subscribe. The rest may
/// subscribe, and may also block without a timeout.
pub(crate) const CONNECTIONS: usize = 8;
const SUBSCRIBERS: usize = 2;
const BLOCKERS: usize = 4;

/// Malformed requests. The server replies with an error and closes the connection.
const MALFORMED_REQUESTS: &[&str] = &[
    "*x\r\n",
    "*1\r\n+oops\r\n",
    "*1\r\n$x\r\n",
    "GET \"k\r\n",
    "*1\r\n$-4\r\n",
];

/// A generator of random programs.
pub(crate) struct Generator {
    pub(crate) rng: Random,
    pub(crate) learned: ServerValues,
    /// The commands, each with its weight.
    commands: Vec<(Command, usize)>,
    total_weight: usize,
    numkeys: Option<usize>,
    /// The common length of two argument lists that belong together.
    paired_list_len: Option<usize>,
    entries: u64,
}

impl Generator {
    pub(crate) fn new(seed: u64, commands: Vec<Command>) -> Generator {
        let commands: Vec<(Command, usize)> = commands
            .into_iter()
            .filter(|c| rules::reason_to_skip(&c.name).is_none())
            .map(|c| {
                let weight = weight(&c);
                (c, weight)
            })
            .collect();
        Generator {
            total_weight: commands.iter().map(|(_, w)| w).sum(),
            commands,
            rng: Random::new(seed, 0),
            learned: ServerValues::default(),
            numkeys: None,
            paired_list_len: None,
            entries: 0,
        }
    }

    /// Returns the names of all commands that are sent, and whether each has subcommands.
    pub(crate) fn names(&self) -> BTreeMap<String, bool> {
        self.commands
            .iter()
            .map(|(c, _)| (c.name.clone(), c.container))
            .collect()
    }

    /// Returns the next step, for a connection that `may_send` allows.
    pub(crate) fn step(&mut self, states: &[ConnectionState], may_send: impl Fn(usize) -> bool) -> Step {
        let connection = loop {
            let c = if self.rng.percent(50) {
                self.rng.index(SUBSCRIBERS)
            } else {
                self.rng.index(CONNECTIONS)
            };
            if may_send(c) {
                break c;
            }
        };
        let mut step = Step {
            connection,
            commands: Vec::new(),
            waits_for_timeout: false,
        };
        let mut state = states[connection];
        // A RESP2 subscriber gets an error for most commands.
        if state.subscribed && self.rng.percent(50) {
            step.commands.push(SentCommand::from_words(&["RESET"]));
            state = ConnectionState::default();
        }
        if !state.in_multi && !state.subscribed && self.rng.percent(2) {
            self.add_silent_pipeline(&mut step);
            return step;
        }
        let length = match self.rng.index(10) {
            0..2 => 1 + self.rng.index(3),
            2..6 => 5 + self.rng.index(25),
            _ => 20 + self.rng.index(60),
        };
        while step.commands.len() < length {
            if self.rng.index(500) == 0 {
                let mut bad = SentCommand::new("", Vec::new());
                bad.raw = Some(MALFORMED_REQUESTS[self.rng.index(MALFORMED_REQUESTS.len())]);
                step.commands.push(bad);
                break;
            }
            if self.rng.percent(4) {
                self.add_key_setup(&mut step.commands);
                continue;
            }
            if !state.in_multi && self.rng.percent(2) {
                self.add_transaction(&mut step.commands);
                continue;
            }
            let last = self.add_random_command(&mut step, &mut state);
            if last {
                break;
            }
        }
        step
    }

    /// Adds one random command. Returns whether it must be the step's last.
    fn add_random_command(&mut self, step: &mut Step, state: &mut ConnectionState) -> bool {
        let command = self.pick_command(if state.in_multi { 0 } else { step.connection });
        let mut sent = self.with_random_arguments(&command);
        let word = sent.args[0].to_ascii_lowercase();
        match word.as_slice() {
            b"multi" if sent.args.len() == 1 => state.in_multi = true,
            b"discard" | b"reset" if sent.args.len() == 1 => state.in_multi = false,
            b"exec" => state.in_multi = false,
            _ => {}
        }
        let plain = |arg: &Vec<u8>| {
            !arg.is_empty()
                && arg
                    .iter()
                    .all(|b| b.is_ascii_alphanumeric() || b":-*.".contains(b))
        };
        sent.inline = sent.args.iter().all(plain) && self.rng.percent(5);
        let blocks = command.blocking && !state.in_multi;
        if blocks {
            let forever = step.connection >= BLOCKERS && self.rng.percent(50);
            special::set_timeout(&mut sent.args, if forever { "0" } else { "0.02" });
            step.waits_for_timeout = !forever;
        }
        let ends = word == b"quit";
        push(sent, &mut step.commands);
        blocks || ends
    }

    fn pick_command(&mut self, connection: usize) -> Command {
        loop {
            let mut at = self.rng.index(self.total_weight);
            let found = self.commands.iter().find(|(_, weight)| {
                let here = at < *weight;
                at = at.wrapping_sub(*weight);
                here
            });
            let (command, _) = found.expect("weights add up");
            // Only the connections from index `SUBSCRIBERS` on may subscribe. No connection may subscribe in a transaction, because one
            // command can yield several confirmations.
            let subscribes = command.category == "pubsub" && command.name.ends_with("subscribe");
            if !(subscribes && connection < SUBSCRIBERS) {
                return command.clone();
            }
        }
    }

    /// Builds `command` with random arguments, which are well-formed most of the time.
    pub(crate) fn with_random_arguments(&mut self, command: &Command) -> SentCommand {
        let mut args: Vec<Vec<u8>> = command.name.split('|').map(|w| w.as_bytes().to_vec()).collect();
        let words = args.len();
        if self.rng.percent(40) {
            args.iter_mut().for_each(|w| w.make_ascii_uppercase());
        }
        if let Some(special) = special::arguments(self, &command.name) {
            args.extend(special);
            return SentCommand::new(&command.name, args);
        }
        (self.numkeys, self.paired_list_len) = (None, None);
        self.arguments(command, &command.arguments, &mut args);
        if command.name == "xadd" {
            self.entries += 1;
            special::fix_entry_id(&mut self.rng, self.entries, &mut args);
        }
        special::make_deterministic(&mut self.rng, &command.name, &mut args);
        if self.rng.percent(5) {
            self.make_malformed(command, &mut args, words);
        }
        SentCommand::new(&command.name, args)
    }

    fn arguments(&mut self, command: &Command, all: &[Argument], out: &mut Vec<Vec<u8>>) {
        for argument in all {
            let wanted = self.numkeys.is_some() && argument.kind == ArgumentKind::Key;
            if argument.optional && !wanted && self.rng.percent(60) {
                continue;
            }
            let mut times = if argument.multiple {
                1 + self.rng.index(3)
            } else {
                1
            };
            if argument.multiple && command.name.starts_with("xread") && argument.token.is_none() {
                times = *self.paired_list_len.get_or_insert(times);
            } else if argument.kind == ArgumentKind::Key && argument.multiple {
                times = self.numkeys.take().unwrap_or(times);
            }
            for i in 0..times {
                if let Some(token) = &argument.token
                    && (i == 0 || argument.multiple_token)
                {
                    let lower = self.rng.percent(30);
                    out.push(
                        if lower {
                            token.to_ascii_lowercase()
                        } else {
                            token.clone()
                        }
                        .into_bytes(),
                    );
                }
                match argument.kind {
                    ArgumentKind::Token => {}
                    ArgumentKind::OneOf => {
                        let chosen = &argument.inner[self.rng.index(argument.inner.len())];
                        let chosen = Argument {
                            optional: false,
                            ..chosen.clone()
                        };
                        self.arguments(command, std::slice::from_ref(&chosen), out);
                    }
                    ArgumentKind::Block => self.arguments(command, &argument.inner, out),
                    ArgumentKind::Integer if argument.name == "numkeys" => {
                        let n = self.rng.index(3) + usize::from(!command.name.contains("eval"));
                        let numkeys_text = if self.rng.percent(3) {
                            "-1".to_owned()
                        } else {
                            n.to_string()
                        };
                        self.numkeys = Some(n);
                        out.push(numkeys_text.into_bytes());
                    }
                    _ => out.push(values::value(&mut self.rng, &self.learned, command, argument)),
                }
            }
        }
    }

    /// Makes a command malformed. A blocking command loses all arguments, so it can't block with a wrong timeout.
    fn make_malformed(&mut self, command: &Command, args: &mut Vec<Vec<u8>>, words: usize) {
        if command.blocking {
            args.truncate(words);
            return;
        }
        let at = words + self.rng.index(args.len() - words + 1);
        match self.rng.index(4) {
            0 => args.truncate(at),
            1 if at < args.len() => drop(args.remove(at)),
            2 if at < args.len() => args.insert(at, args[at].clone()),
            _ => args.push(self.rng.pick(&["extra", "-1", "NX", ""]).into()),
        }
    }

    /// Adds commands that recreate a key with some data.
    pub(crate) fn add_key_setup(&mut self, out: &mut Vec<SentCommand>) {
        let n = self.rng.index(3);
        let key = |kind: &str| format!("{kind}:{n}");
        let setup: &[&str] = match self.rng.index(10) {
            0 => &["SET s 10", "APPEND s 1"],
            1 => &["RPUSH l a b c 10 7 a"],
            2 => &["HSET h f0 1 f1 two f2 3.5"],
            3 => &["SADD e a b c 7 m1"],
            4 => &["ZADD z 1 a 2 b 2 m1 3.5 c 10 m3"],
            5 => &[
                "XADD x 1-1 f0 a",
                "XADD x 5-1 f0 b f1 c",
                "XGROUP CREATE x g0 0",
                "XGROUP CREATE x g1 $ MKSTREAM",
                "XREADGROUP GROUP g0 c0 COUNT 1 STREAMS x >",
            ],
            6 => &["GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania"],
            7 => &["ZADD y 0 a 0 b 0 c 0 m1 0 m2 0 z"],
            8 => &["SETBIT b 7 1", "SETBIT b 100 1"],
            _ => &["PFADD p a b c d"],
        };
        let is_key = |word: &str| word.len() == 1 && "slhezxgbpy".contains(word);
        let keyed = |line: &str| -> Vec<String> {
            let words = words_of(line);
            // Only the first match is the key, because elements can look like keys.
            let at = words.iter().position(|w| is_key(w)).expect("each has a key");
            let expand_key = |(i, w): (usize, &&str)| if i == at { key(w) } else { (*w).to_owned() };
            words.iter().enumerate().map(expand_key).collect()
        };
        let first = keyed(setup[0]);
        let name = first
            .iter()
            .find(|w| w.contains(':'))
            .expect("each has a key")
            .clone();
        out.push(SentCommand::from_words(&["DEL", &name]));
        for words in setup {
            let words = keyed(words);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            out.push(SentCommand::from_words(&words));
        }
    }

    /// Adds a whole transaction, sometimes with a watched key.
    fn add_transaction(&mut self, out: &mut Vec<SentCommand>) {
        if self.rng.percent(50) {
            let key = values::key(&mut self.rng, "generic");
            out.push(SentCommand::new("watch", vec![b"WATCH".to_vec(), key]));
        }
        out.push(SentCommand::from_words(&["MULTI"]));
        for _ in 0..1 + self.rng.index(6) {
            let command = self.pick_command(0);
            if command.category == "transactions"
                || ["quit", "reset", "hello"].contains(&command.name.as_str())
            {
                continue;
            }
            let mut sent = self.with_random_arguments(&command);
            if command.blocking {
                special::set_timeout(&mut sent.args, "0.02");
            }
            push(sent, out);
        }
        out.push(SentCommand::from_words(&[self
            .rng
            .pick(&["EXEC", "EXEC", "EXEC", "DISCARD"])]));
    }

    /// Adds a pipeline in which some replies are suppressed.
    fn add_silent_pipeline(&mut self, step: &mut Step) {
        // The step may begin with a `RESET`, which gets its reply.
        let first = step.commands.len();
        let off = self.rng.percent(50);
        step.commands.push(SentCommand::from_words(&[
            "CLIENT",
            "REPLY",
            if off { "OFF" } else { "SKIP" },
        ]));
        let wanted = if off { 1 + self.rng.index(20) } else { 1 };
        for _ in 0..wanted {
            let command = loop {
                let command = self.pick_command(0);
                let quiet = !["connection", "pubsub", "transactions"].contains(&command.category.as_str());
                if quiet && !command.blocking && command.name != "spop" {
                    break command;
                }
            };
            let sent = self.with_random_arguments(&command);
            push(sent, &mut step.commands);
        }
        let silent_end = if off { step.commands.len() } else { first + 2 };
        step.commands[first..silent_end]
            .iter_mut()
            .for_each(|sent| sent.silent = true);
        step.commands
            .push(SentCommand::from_words(&["CLIENT", "REPLY", "ON"]));
    }
}

/// Adds a command. `SPOP` removes random members, so the two compared servers may differ afterwards. This function therefore adds a `DEL`
/// of the key after each `SPOP`.
///
/// `SET` with a past time stores an expired key. `RANDOMKEY` and `SCAN` remove such a key only if they happen to visit it, so `DBSIZE` could
/// differ. An `EXISTS` after the `SET` removes the key on both servers.
fn push(sent: SentCommand, out: &mut Vec<SentCommand>) {
    let drawn_from = (sent.name == "spop").then(|| sent.args.get(1).cloned()).flatten();
    let is_time = |arg: &Vec<u8>| arg.eq_ignore_ascii_case(b"exat") || arg.eq_ignore_ascii_case(b"pxat");
    let may_be_expired = (sent.name == "set" && sent.args.iter().any(is_time)).then(|| sent.args[1].clone());
    out.push(sent);
    out.extend(may_be_expired.map(|key| SentCommand::new("exists", vec![b"EXISTS".to_vec(), key])));
    if let Some(key) = drawn_from {
        out.push(SentCommand::new("del", vec![b"DEL".to_vec(), key]));
    }
}

/// Returns a command's relative frequency.
fn weight(command: &Command) -> usize {
    match command.name.as_str() {
        "flushall" | "flushdb" | "swapdb" | "function|flush" | "script|flush" | "save" | "quit" => 1,
        "client|reply" => 0,
        "multi" | "exec" | "discard" | "watch" => 10,
        name if name.ends_with("|help") => 1,
        _ if command.container => 1,
        _ => match command.category.as_str() {
            "cluster" => 1,
            "server" => 3,
            "connection" | "scripting" => 8,
            "pubsub" => 5,
            _ => 20,
        },
    }
}
