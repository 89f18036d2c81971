//! Finds the commands that fail on a server, in a second feed.
//!
//! A replica only counts its failed commands. The first feed has shown their names, and the ranges of the stream in which the count grew.
//! The second feed stops before and after each transaction that has such a name in such a range, and reads the count there.

use super::Feed;
use super::failed::{FailedCommands, StreamCommand};
use crate::server::{FailedCalls, ServerConnection, ServerError};
use crate::source::{HistoryError, StreamPosition, next_entry};
use bytes::BytesMut;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::stream::{StreamScanner, commands};
use redoubt_types::{Db, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The most transactions at which a feed stops. A stop takes about a millisecond.
const STOPS_MAX: u32 = 50_000;

/// The facts about the failures of a feed.
#[derive(Default)]
pub(super) struct Sightings {
    /// Each failed transaction begins in one of these ranges. They are in order.
    pub(super) ranges: Vec<RangeInclusive<Offset>>,
    pub(super) names: BTreeSet<String>,
}

impl Sightings {
    fn may_have_failed(&self, command: &StreamCommand) -> bool {
        let is_named = self.names.contains(&command.name) || self.names.iter().all(|name| name == "exec");
        let next = self.ranges.partition_point(|range| *range.end() < command.at);
        (is_named || !command.is_known) && self.ranges.get(next).is_some_and(|it| it.contains(&command.at))
    }
}

impl From<HistoryError> for ServerError {
    fn from(error: HistoryError) -> Self {
        ServerError::Unexpected(format!("commands of the journal have failed on it, and {error}"))
    }
}

/// A feed that stops at the transactions that may fail.
pub(super) struct Trace<'a> {
    feed: &'a Feed,
    server: &'a mut ServerConnection,
    seen: Sightings,
    /// The server's entry of each command, by its name in the stream. A renamed command has its former name in the entry.
    known: BTreeMap<Vec<u8>, Option<(String, CommandTable)>>,
    stops: u32,
    /// The number of failures at the stops.
    located: u64,
    failed: FailedCommands,
    /// The commands that may have failed in the first feed.
    candidates: FailedCommands,
}

impl<'a> Trace<'a> {
    /// Feeds `server` up to the goal of `feed`, which must be new. It stops early if the server lacks a command.
    pub(super) async fn run(
        feed: &'a Feed,
        server: &'a mut ServerConnection,
        seen: Sightings,
    ) -> Result<FailedCommands, ServerError> {
        let start = StreamPosition::at_base(feed.base.as_ref());
        let from = seen
            .ranges
            .first()
            .map_or(start.at, |range| *range.start())
            .max(start.at);
        let before = server.failed_calls().await?.total;
        feed.shared.stop_links_at(start.at);
        server.replicate_from(&feed.address).await?;
        let mut trace = Trace {
            feed,
            server,
            seen,
            known: BTreeMap::new(),
            stops: 0,
            located: 0,
            failed: FailedCommands::new(from),
            candidates: FailedCommands::new(from),
        };
        trace.read_stream(start, from).await?;
        if trace.failed.lacking().is_some() {
            return Ok(trace.failed);
        }
        let total = trace.stop_at(feed.goal).await?.total - before;
        // A failure may depend on the server's timing, and may not repeat.
        let mut failed = if trace.failed.is_empty() {
            trace.candidates
        } else {
            trace.failed
        };
        failed.is_partial |= total > trace.located;
        Ok(failed)
    }

    /// Reads the stream from `start`, and examines each transaction from the offset `from` on.
    async fn read_stream(&mut self, start: StreamPosition, from: Offset) -> Result<(), ServerError> {
        let (shared, goal) = (&self.feed.shared, self.feed.goal);
        let (mut tailer, mut scanner) = (
            shared.client.tail(start.at, true),
            StreamScanner::with_db(start.db),
        );
        let (mut at, mut db, mut unread) = (start.at, start.db, BytesMut::new());
        while at < goal {
            let entry = next_entry(&shared.env, &mut tailer, goal).await?;
            let mut ends = Vec::new();
            let scanned = scanner.scan(&entry.bytes, |it| {
                ends.push((entry.start.advance(it.end as u64), it.db))
            });
            scanned.map_err(HistoryError::from)?;
            unread.extend_from_slice(&entry.bytes);
            for (end, db_after) in ends.into_iter().filter(|(end, _)| *end <= goal) {
                let transaction = unread.split_to(end.since(at).unwrap_or(0) as usize);
                if at >= from && !self.examine(&transaction, at, db).await? {
                    return Ok(());
                }
                (at, db) = (end, db_after);
            }
        }
        Ok(())
    }

    /// Examines the `transaction` that begins at offset `at`. Returns whether the trace goes on.
    async fn examine(&mut self, transaction: &[u8], at: Offset, db: Db) -> Result<bool, ServerError> {
        let all = self.parse(transaction, at, db).await?;
        let mut failed = Vec::from_iter(all.iter().filter(|it| self.seen.may_have_failed(it)));
        // `EXEC` counts as failed if a command before it is unknown.
        failed.retain(|command| !Facts::of_name(&command.name).has(Fact::Framing));
        let writes = failed.iter().filter(|command| !command.shows_lack());
        writes.for_each(|command| self.candidates.add(command));
        if !failed.is_empty() && self.stops < STOPS_MAX {
            self.stops += 1;
            let before = self.stop_at(at).await?;
            let after = self.stop_at(at.advance(transaction.len() as u64)).await?;
            let names = after.names_since(&before);
            // The statistics count no unknown command.
            let is_blamed = |command: &&StreamCommand| !command.is_known || names.contains(&command.name);
            match failed.iter().any(is_blamed) {
                true => failed.retain(is_blamed),
                false => failed.retain(|command| !command.shows_lack()),
            }
            if after.total > before.total {
                self.located += after.total - before.total;
                failed.iter().for_each(|command| self.failed.add(command));
                if failed.iter().any(|command| command.shows_lack()) {
                    return Ok(false);
                }
            }
        }
        for command in &all {
            self.failed.follow(command);
            self.candidates.follow(command);
        }
        Ok(true)
    }

    async fn parse(
        &mut self,
        transaction: &[u8],
        at: Offset,
        mut db: Db,
    ) -> Result<Vec<StreamCommand>, ServerError> {
        let mut parsed = Vec::new();
        for command in commands(transaction) {
            let command = command.map_err(HistoryError::from)?;
            if !self.known.contains_key(command.name()) {
                let entry = self.server.command_entry(command.name()).await?;
                self.known.insert(command.name().to_vec(), entry);
            }
            if let [_, number] = command.args[..]
                && command.is("SELECT")
            {
                db = str::from_utf8(number)
                    .ok()
                    .and_then(|it| it.parse().ok())
                    .map_or(db, Db::new);
            }
            let (entry, mut args) = (self.known[command.name()].as_ref(), command.args);
            let keys = entry.and_then(|(name, table)| {
                args[0] = name.as_bytes();
                table.keys_of(&args)
            });
            let keys = keys.unwrap_or_default().into_iter();
            parsed.push(StreamCommand {
                at,
                name: entry.map_or_else(
                    || String::from_utf8_lossy(args[0]).into(),
                    |(name, _)| name.clone(),
                ),
                is_known: entry.is_some(),
                db,
                keys: keys.map(|key| (key.name.to_vec(), key.is_written)).collect(),
            });
        }
        Ok(parsed)
    }

    /// Feeds the server up to `limit`, and returns its counts there.
    async fn stop_at(&mut self, limit: Offset) -> Result<FailedCalls, ServerError> {
        self.feed.shared.stop_links_at(limit);
        self.feed.wait_for(self.server, limit, &mut |_, _| {}).await?;
        self.server.failed_calls().await
    }
}
