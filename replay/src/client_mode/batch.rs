//! Builds one batch for the target server, and interprets the replies to the batch.
//!
//! A batch consists of the commands that the target receives between a MULTI and its EXEC. It holds whole transactions of the stream and
//! never splits one. Every batch begins in database 0. Its last command stores the position in a key of database 0. The position is the
//! point in the stream at which the batch's last transaction ends. This module does no I/O.

use super::position::Place;
use super::translate::{Effect, POSITION_DB};
use bytes::BytesMut;
use redoubt_resp::reply::Value;
use redoubt_resp::stream::encode_command;
use redoubt_resp_client::without_arguments;
use redoubt_types::{Db, Offset, WallTime};
use std::collections::BTreeSet;

/// The maximum number of commands in a batch of several transactions. A server executes that many in a millisecond or two.
pub(crate) const BATCH_COMMANDS_MAX: usize = 1000;
/// The most bytes in a batch of several transactions.
pub(crate) const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The codes of temporary errors. Such an error ends by itself, or when another server takes over the address. A batch that is refused with
/// one of these codes has not been applied.
///
/// MISCONF (a full disk) and NOREPLICAS (too few replicas) are listed because the batch does not cause them. A server in either state
/// refuses writes from clients, but would accept the same writes from its master.
const TEMPORARY_ERRORS: [&str; 8] = [
    "LOADING",
    "BUSY",
    "MASTERDOWN",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "READONLY",
    "MISCONF",
    "NOREPLICAS",
];

/// A batch that is being built.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    bytes: BytesMut,
    /// For each command, its name and the end of its transaction.
    queued: Vec<(String, Offset)>,
    /// The database that is selected after the last command.
    db: Db,
    /// All databases that the batch selects.
    selected: BTreeSet<Db>,
    end: Place,
    captured: WallTime,
    transactions: usize,
}

impl Batch {
    /// Creates an empty batch at `place`.
    pub(crate) fn new(place: Place) -> Self {
        Batch {
            db: POSITION_DB,
            end: place,
            ..Batch::default()
        }
    }

    /// Whether the batch has no transaction.
    pub(crate) fn is_empty(&self) -> bool {
        self.transactions == 0
    }

    /// Returns the number of commands so far.
    pub(crate) fn commands(&self) -> usize {
        self.queued.len()
    }

    /// Returns the databases that the batch selects. The caller must check that they exist. A failed SELECT would not abort the batch, so
    /// the following commands would run in the wrong database.
    pub(crate) fn selected(&self) -> &BTreeSet<Db> {
        &self.selected
    }

    /// Returns the end of the batch's last transaction.
    pub(crate) fn end(&self) -> &Place {
        &self.end
    }

    /// Returns the capture time of the batch's last transaction.
    pub(crate) fn captured(&self) -> WallTime {
        self.captured
    }

    /// Whether a transaction of `effects` fits, given a limit of `commands_max` commands.
    pub(crate) fn has_space_for(&self, effects: &[Effect], commands_max: usize) -> bool {
        let bytes: usize = effects.iter().map(|e| e.bytes.len()).sum();
        self.is_empty()
            || (self.queued.len() + effects.len() <= commands_max
                && self.bytes.len() + bytes <= BATCH_BYTES_MAX)
    }

    /// Adds a transaction that ends at `end`.
    pub(crate) fn push(&mut self, effects: &[Effect], end: &Place, captured: WallTime) {
        for effect in effects {
            self.select(effect.db, end.offset);
            self.bytes.extend_from_slice(&effect.bytes);
            self.queued.push((effect.name.clone(), end.offset));
        }
        self.end = end.clone();
        self.captured = captured;
        self.transactions += 1;
    }

    /// Ends the batch with the command that sets the position `key` to `value`.
    pub(crate) fn finish(&mut self, key: &str, value: &str) {
        let at = self.end.offset;
        self.select(POSITION_DB, at);
        encode_command(&[b"SET", key.as_bytes(), value.as_bytes()], &mut self.bytes);
        self.queued.push(("the position's SET".to_owned(), at));
    }

    /// Ends the batch without writing the position. Only a planted bug, which tests enable on purpose, calls this.
    pub(crate) fn finish_without_position(&mut self) {
        self.select(POSITION_DB, self.end.offset);
    }

    fn select(&mut self, db: Db, at: Offset) {
        if self.db != db {
            encode_command(&[b"SELECT", db.to_string().as_bytes()], &mut self.bytes);
            self.queued.push((format!("SELECT {db}"), at));
            self.db = db;
            self.selected.insert(db);
        }
    }

    /// Returns the encoded commands between MULTI and EXEC.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// The outcome of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The whole batch was applied.
    Applied,
    /// Another client has written the position key. If that write came before the batch's EXEC, the batch was not applied. If it came just
    /// after the EXEC, the batch was applied, and the other client then overwrote the position.
    PositionChanged,
    /// Nothing was applied, for a temporary reason.
    RetryLater(String),
    /// A command failed.
    Failed(Failure),
}

/// A command that failed on the target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{command} before offset {offset} failed on the target: {error}. {}", consequence(*.applied))]
pub struct Failure {
    /// The command's name.
    pub command: String,
    /// The end of its transaction in the stream.
    pub offset: Offset,
    /// The server's error reply.
    pub error: String,
    /// Whether the rest of its batch was applied.
    pub applied: bool,
}

const APPLIED: &str =
    "The target differs from the master, where this command succeeded: the target must be emptied";
const NOT_APPLIED: &str = "No command of that transaction was applied, so the target is unchanged";

fn consequence(applied: bool) -> &'static str {
    if applied { APPLIED } else { NOT_APPLIED }
}

/// Interprets the replies to a batch: one for each queued command, and the reply to EXEC.
pub(crate) fn outcome_of(batch: &Batch, queued: &[Value], exec: &Value) -> Outcome {
    let failed = |n: usize, error: &str, applied| {
        let unknown = ("EXEC".to_owned(), batch.end.offset);
        let (command, offset) = batch.queued.get(n).unwrap_or(&unknown).clone();
        Outcome::Failed(Failure {
            command,
            offset,
            error: without_arguments(error).to_owned(),
            applied,
        })
    };
    match exec {
        Value::Null => Outcome::PositionChanged,
        Value::Array(results) if results.len() == batch.queued.len() => {
            first_error(results).map_or(Outcome::Applied, |(n, error)| failed(n, error, true))
        }
        Value::Error(_) => {
            let (n, error) = first_error(queued).unwrap_or((usize::MAX, exec.as_error().unwrap_or_default()));
            if is_temporary(error) {
                Outcome::RetryLater(error.to_owned())
            } else {
                failed(n, error, false)
            }
        }
        // The reply is unexpected, so the outcome is unknown. Assume the worst case.
        other => failed(
            usize::MAX,
            &format!("the target's reply is {}", describe(other)),
            true,
        ),
    }
}

/// Returns the index and text of the first error among `replies`.
fn first_error(replies: &[Value]) -> Option<(usize, &str)> {
    let mut replies = replies.iter().enumerate();
    replies.find_map(|(n, reply)| Some((n, reply.as_error()?)))
}

/// Whether an error is temporary. For EXECABORT, it looks at the reason that follows.
pub(crate) fn is_temporary(error: &str) -> bool {
    let reason = error.rsplit("because of: ").next().unwrap_or(error);
    let code = reason.trim_start_matches('-').split(' ').next();
    code.is_some_and(|code| TEMPORARY_ERRORS.contains(&code))
}

fn describe(value: &Value) -> String {
    match value {
        Value::Array(results) => format!("an unexpected array of {} results", results.len()),
        Value::Simple(text) => format!("+{}", text.escape_ascii()),
        Value::Int(n) => format!(":{n}"),
        _ => "of an unexpected type".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use redoubt_resp::stream::commands;
    use redoubt_types::Chain;

    fn effect(command: &str, db: u32) -> Effect {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        crate::client_mode::translate::effect(&args, Db::new(db))
    }

    fn place(offset: u64) -> Place {
        Place {
            offset: Offset::new(offset),
            chain: Chain::EMPTY,
            db: Db::new(5),
        }
    }

    fn batch() -> Batch {
        let mut batch = Batch::new(place(0));
        batch.push(
            &[effect("SET a 1", 2), effect("SET b 1", 2)],
            &place(10),
            WallTime::default(),
        );
        batch.push(&[], &place(15), WallTime::default());
        batch.push(&[effect("FLUSHALL", 0)], &place(20), WallTime::default());
        batch.finish("pos", "at 20");
        batch
    }

    fn text(value: &str) -> Value {
        Value::Simple(Bytes::copy_from_slice(value.as_bytes()))
    }

    fn error(value: &str) -> Value {
        Value::Error(Bytes::copy_from_slice(value.as_bytes()))
    }

    #[test]
    fn a_failure_quotes_no_key_or_value() {
        let unknown = error("ERR unknown command 'SET', with args beginning with: 'a' '1'");
        let outcome = outcome_of(&batch(), &[unknown], &error("EXECABORT"));
        assert!(matches!(&outcome, Outcome::Failed(f) if f.error == "ERR unknown command 'SET'"));
    }

    #[test]
    fn a_batch_ends_by_writing_the_position_in_database_0() {
        let sent = |batch: &Batch| -> Vec<String> {
            let words = |c: redoubt_resp::stream::Command<'_>| {
                let words: Vec<_> = c.args.iter().map(|a| String::from_utf8_lossy(a)).collect();
                words.join(" ")
            };
            commands(batch.bytes()).map(|c| words(c.unwrap())).collect()
        };
        let batch = batch();
        let all = [
            "SELECT 2",
            "SET a 1",
            "SET b 1",
            "SELECT 0",
            "FLUSHALL",
            "SET pos at 20",
        ];
        assert_eq!(sent(&batch), all);
        assert_eq!(batch.commands(), all.len());
        let mut other_db_batch = Batch::new(place(0));
        other_db_batch.push(&[effect("SET a 1", 2)], &place(10), WallTime::default());
        other_db_batch.finish("pos", "at 10");
        assert_eq!(
            sent(&other_db_batch),
            ["SELECT 2", "SET a 1", "SELECT 0", "SET pos at 10"]
        );
    }

    #[test]
    fn a_transaction_is_never_split_and_a_batch_is_bounded() {
        let many: Vec<Effect> = (0..BATCH_COMMANDS_MAX + 1).map(|_| effect("INCR a", 0)).collect();
        let mut batch = Batch::new(place(0));
        assert!(
            batch.has_space_for(&many, BATCH_COMMANDS_MAX),
            "a large group goes alone"
        );
        batch.push(&many[..1], &place(1), WallTime::default());
        assert!(!batch.has_space_for(&many, BATCH_COMMANDS_MAX));
        assert!(batch.has_space_for(&many[..BATCH_COMMANDS_MAX - 1], BATCH_COMMANDS_MAX));
        let large = effect(&format!("SET a {}", "x".repeat(BATCH_BYTES_MAX)), 0);
        assert!(!batch.has_space_for(&[large], BATCH_COMMANDS_MAX));
    }

    #[test]
    fn any_error_inside_exec_means_that_the_target_differs() {
        let (batch, ok) = (batch(), vec![text("QUEUED"); 6]);
        let results = |n: usize, result: Value| {
            let mut all = vec![text("OK"); 6];
            all[n] = result;
            Value::Array(all)
        };
        assert_eq!(outcome_of(&batch, &ok, &results(0, text("OK"))), Outcome::Applied);
        assert_eq!(
            outcome_of(&batch, &ok, &results(2, Value::Null)),
            Outcome::Applied
        );
        for why in ["WRONGTYPE no", "READONLY no", "OOM no", "BUSY no"] {
            let failure = Failure {
                command: "SET".to_owned(),
                offset: Offset::new(10),
                error: why.to_owned(),
                applied: true,
            };
            assert_eq!(
                outcome_of(&batch, &ok, &results(2, error(why))),
                Outcome::Failed(failure)
            );
        }
        // A reply that belongs to another request.
        let short = Value::Array(vec![text("OK"); 5]);
        assert!(matches!(outcome_of(&batch, &ok, &short), Outcome::Failed(f) if f.applied));
        assert!(matches!(outcome_of(&batch, &ok, &text("OK")), Outcome::Failed(f) if f.applied));
    }

    #[test]
    fn an_aborted_batch_is_retried_only_after_a_temporary_error() {
        let (batch, mut queued) = (batch(), vec![text("QUEUED"); 6]);
        assert_eq!(
            outcome_of(&batch, &queued, &Value::Null),
            Outcome::PositionChanged
        );
        let abort = |why: &str| error(&format!("EXECABORT Transaction discarded because of: {why}"));
        let busy = "BUSY Redis is busy running a script";
        assert_eq!(
            outcome_of(&batch, &queued, &abort(busy)),
            Outcome::RetryLater(abort(busy).as_error().unwrap().to_owned())
        );
        queued[1] = error("LOADING wait");
        let plain = error("EXECABORT Transaction discarded because of previous errors.");
        assert_eq!(
            outcome_of(&batch, &queued, &plain),
            Outcome::RetryLater("LOADING wait".to_owned())
        );
        queued[1] = error("ERR unknown command 'SET'");
        let failed = outcome_of(&batch, &queued, &plain);
        assert!(
            matches!(&failed, Outcome::Failed(f) if !f.applied && f.command == "SET" && f.offset == Offset::new(10)),
            "{failed:?}"
        );
        let oom = abort("OOM command not allowed when used memory > 'maxmemory'.");
        let ok = vec![text("QUEUED"); 6];
        assert!(matches!(outcome_of(&batch, &ok, &oom), Outcome::Failed(f) if !f.applied));
    }
}
