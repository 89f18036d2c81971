//! Sends every command that the server lists to the port and to the stock replica, and then a random program.
//!
//! The random program runs in *rounds*. Each round has new connections, and the masters get writes only between rounds. So no reply
//! depends on the moment at which a write or an invalidation arrives.

use super::conversations::replies_to;
use super::differences::{NO_READ, Place, is_listed};
use super::systems::Systems;
use crate::proxy::compare::drive::Comparison;
use crate::proxy::compare::generate::{CONNECTIONS, Generator, SentCommand, Step};
use crate::proxy::compare::grammar::Command;
use crate::proxy::compare::special;
use crate::proxy::compare::table::Coverage;
use crate::proxy::compare::values::SCRIPTS;
use std::collections::BTreeMap;
use std::time::Instant;

/// How often each command is drawn in each RESP version, before the random program.
const DRAWS: usize = 3;
const ROUND_STEPS: usize = 30;
/// The program ends after this many differences.
const PROBLEMS_MAX: usize = 20;
/// The port refuses these commands, although the server flags them neither `write` nor `admin`.
const REFUSED: [&str; 5] = ["publish", "spublish", "watch", "script|flush", "script|debug"];
/// A stock replica runs a script with this text, and its subscribers get a message. The port refuses it.
const PUBLISHES: &str = "'PUBLISH'";

/// Whether the port must take the command.
fn is_taken(command: &Command) -> bool {
    let has = |flag: &str| command.flags.iter().any(|it| it == flag);
    let may_change = has("write") || has("admin") || (has("module") && !has("readonly"));
    command.name == "client|no-evict" || !(may_change || REFUSED.contains(&command.name.as_str()))
}

/// The comparison of one port.
pub(super) struct Program<'a> {
    commands: BTreeMap<&'a str, &'a Command>,
    generator: Generator,
    place: Place,
    port: u16,
    problems: Vec<String>,
    /// The writes that the generator has drawn since the last round began.
    writes: Vec<SentCommand>,
}

impl<'a> Program<'a> {
    pub(super) fn new(seed: u64, commands: &'a [Command], place: Place, port: u16) -> Self {
        let taken = commands.iter().filter(|command| is_taken(command));
        Program {
            commands: commands.iter().map(|command| (&*command.name, command)).collect(),
            generator: Generator::new(seed, taken.cloned().collect()),
            place,
            port,
            problems: Vec::new(),
            writes: Vec::new(),
        }
    }

    /// Compares every command, and then `wanted` random commands. Returns the differences that the manual lacks.
    pub(super) async fn run(mut self, systems: &Systems, wanted: u64) -> Vec<String> {
        let start = Instant::now();
        self.check_refusals();
        // The master runs the scripts of a client that uses tracking.
        for tracking in ["ON", "OFF"] {
            self.load_scripts(systems, tracking);
        }
        for _ in 0..100 {
            self.generator.add_key_setup(&mut self.writes);
        }
        for version in ["2", "3"] {
            self.compare_every_command(systems, version).await;
        }
        let mut covered = Coverage::default();
        while covered.total() < wanted && self.problems.len() < PROBLEMS_MAX {
            self.compare_round(systems, &mut covered).await;
        }
        println!(
            "{:?}: {} commands in both RESP versions and {} random ones compared in {:.1?}",
            self.place,
            self.generator.names().len(),
            covered.total(),
            start.elapsed()
        );
        Vec::from_iter(
            self.problems
                .iter()
                .map(|problem| format!("{:?}: {problem}", self.place)),
        )
    }

    /// The stock replica gets none of the refused commands, because it would run some of them.
    fn check_refusals(&mut self) {
        for command in self.commands.values().filter(|command| !is_taken(command)) {
            let words = command.name.split('|').chain(std::iter::repeat("x"));
            let line = Vec::from_iter(words.take(command.arity.unsigned_abs() as usize)).join(" ");
            let replies = replies_to(self.port, &line);
            if !replies.contains(NO_READ) {
                self.problems.push(format!("{line} is not refused: {replies}"));
            }
        }
    }

    fn load_scripts(&mut self, systems: &Systems, tracking: &str) {
        let mut both = self.connect(systems);
        both.call_both(&SentCommand::from_words(&["CLIENT", "TRACKING", tracking]).args);
        for script in SCRIPTS
            .iter()
            .filter(|script| !script.contains("set_repl") && !script.contains(PUBLISHES))
        {
            let digest = both.call_both(&SentCommand::from_words(&["SCRIPT", "LOAD", script]).args);
            if !digest.is_error() {
                self.generator.learned.digests.push(digest.bytes().to_vec());
            }
        }
    }

    fn connect(&self, systems: &Systems) -> Comparison {
        let place = self.place;
        // This comparison needs no ids of the port's clients, so it never asks the port's server.
        let mut both =
            Comparison::open_sharing(systems.replica.port, self.port, systems.cells.standby.server);
        both.allow_differences(move |sent, stock, ours| {
            // The servers notice at different moments that a subscriber has left. A fixed conversation compares the counts.
            let counts_subscribers = sent.name.starts_with("pubsub|") && !stock.is_error();
            (counts_subscribers && stock.kind() == ours.kind()) || is_listed(place, sent, stock, ours)
        });
        both
    }

    async fn compare_every_command(&mut self, systems: &Systems, version: &str) {
        systems.write(&std::mem::take(&mut self.writes)).await;
        let (mut both, mut covered) = (self.connect(systems), Coverage::default());
        let taken = Vec::from_iter(
            self.commands
                .values()
                .copied()
                .filter(|command| is_taken(command)),
        );
        for command in &taken {
            let mut commands = vec![
                SentCommand::from_words(&["RESET"]),
                SentCommand::from_words(&["HELLO", version]),
            ];
            let draws = std::iter::repeat_with(|| match command.name.as_str() {
                // The generator's own pipelines have the other modes.
                "client|reply" => SentCommand::from_words(&["CLIENT", "REPLY", "ON"]),
                _ => self.generator.with_random_arguments(command),
            });
            let count = if command.name == "quit" { 1 } else { DRAWS };
            commands.extend(draws.filter(is_comparable).take(count));
            if !self.compare_step(&mut both, 0, commands, &mut covered) {
                both = self.connect(systems);
            }
        }
        let missing = covered.missing(taken.iter().map(|command| &command.name));
        if !missing.is_empty() {
            self.problems
                .push(format!("not compared in RESP{version}: {missing:?}"));
        }
    }

    async fn compare_round(&mut self, systems: &Systems, covered: &mut Coverage) {
        systems.write(&std::mem::take(&mut self.writes)).await;
        let mut both = self.connect(systems);
        let mut is_same = (0..CONNECTIONS).step_by(2).all(|connection| {
            self.compare_step(
                &mut both,
                connection,
                vec![SentCommand::from_words(&["HELLO", "3"])],
                covered,
            )
        });
        for _ in 0..ROUND_STEPS {
            let step = self.generator.step(&both.states(), |_| true);
            is_same = is_same && self.compare_step(&mut both, step.connection, step.commands, covered);
        }
    }

    /// Returns `false` after a difference. The connections are useless then.
    fn compare_step(
        &mut self,
        both: &mut Comparison,
        connection: usize,
        commands: Vec<SentCommand>,
        covered: &mut Coverage,
    ) -> bool {
        let commands = self.restrict(commands, both.states()[connection].subscribed);
        let shown = Vec::from_iter(commands.iter().map(SentCommand::show)).join(" | ");
        let step = Step {
            connection,
            commands,
            waits_for_timeout: true,
        };
        let difference = both.run(step, covered).err();
        let problem = difference.map(|difference| format!("{difference}\n  in the step {shown:.1000}"));
        let is_same = problem.is_none();
        self.problems.extend(problem);
        is_same
    }

    /// Leaves out the commands whose listed difference would change later replies too. Keeps the generator's writes for the next round.
    /// The result leaves no transaction open and no client blocked.
    fn restrict(&mut self, drawn: Vec<SentCommand>, mut is_subscriber: bool) -> Vec<SentCommand> {
        let (mut commands, mut in_multi) = (Vec::new(), false);
        for mut sent in drawn {
            let Some(command) = self.commands.get(sent.name.as_str()) else {
                commands.push(sent);
                continue;
            };
            is_subscriber |= sent.name.ends_with("subscribe");
            let subscriber_tracks = is_subscriber && sent.name == "client|tracking";
            if command.flags.iter().any(|flag| flag == "write") {
                self.writes.push(sent);
                continue;
            } else if !is_taken(command)
                || !is_comparable(&sent)
                || subscriber_tracks
                || (in_multi && !fits_transaction(command))
            {
                // `CLIENT REPLY SKIP` needs a command to skip.
                sent = SentCommand {
                    silent: sent.silent,
                    ..SentCommand::from_words(&["DBSIZE"])
                };
            } else if command.blocking {
                special::set_timeout(&mut sent.args, "0.02");
            }
            match (sent.name.as_str(), sent.args.len()) {
                ("multi", 1) => in_multi = true,
                ("exec", _) | ("discard" | "reset", 1) => in_multi = false,
                _ => {}
            }
            commands.push(sent);
        }
        commands.extend(in_multi.then(|| SentCommand::from_words(&["EXEC"])));
        commands
    }
}

/// Only the examples of the listed differences have a script that publishes or has `set_repl`, tracking with `REDIRECT`, or a wrong login.
fn is_comparable(sent: &SentCommand) -> bool {
    let has = |word: &[u8]| sent.args.iter().any(|arg| arg == word);
    match sent.name.as_str() {
        "client|tracking" => !has(b"REDIRECT"),
        "auth" | "hello" => !has(b"nobody"),
        // The command would convert a sorted set on one server only. That shows in `DUMP`, and in ranges with a negative offset.
        "sort_ro" => sent.args.get(1).is_none_or(|key| key.starts_with(b"l:")),
        _ => {
            sent.refused.is_none()
                && !sent
                    .args
                    .iter()
                    .any(|arg| String::from_utf8_lossy(arg).contains(PUBLISHES))
        }
    }
}

/// Whether both sides queue the command in a transaction of reads. A stock replica refuses a function that may write.
fn fits_transaction(command: &Command) -> bool {
    const OTHERS: &str = "ping echo time eval evalsha eval_ro evalsha_ro exec discard reset quit";
    let is_read = command.flags.iter().any(|flag| flag == "readonly") && command.name != "fcall_ro";
    is_read || OTHERS.split(' ').any(|name| name == command.name)
}
