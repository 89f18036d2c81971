//! Tracks the channels and patterns that one client subscribes to. This module does no I/O.

use super::events::Event;
use crate::protocol::glob;
use crate::protocol::reply::{Reply, bulk};
use bytes::Bytes;
use redoubt_types::limits::HANDSHAKE_REQUEST_BYTES_MAX;
use std::collections::BTreeSet;
use std::io;

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    pub(super) channels: BTreeSet<Bytes>,
    pub(super) patterns: BTreeSet<Bytes>,
}

impl Subscriptions {
    pub(super) fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Fails if the names of all subscribed channels and patterns together exceed the size limit for one request. That limit is generous,
    /// because Sentinel has only a few dozen kinds of event.
    pub(super) fn check_size(&self) -> io::Result<()> {
        let bytes: usize = self.channels.iter().chain(&self.patterns).map(Bytes::len).sum();
        match bytes > HANDSHAKE_REQUEST_BYTES_MAX {
            true => Err(io::Error::other("too many subscriptions")),
            false => Ok(()),
        }
    }

    fn set_for(&mut self, command: &str) -> &mut BTreeSet<Bytes> {
        match command.starts_with('p') {
            true => &mut self.patterns,
            false => &mut self.channels,
        }
    }

    /// Executes `subscribe`, `psubscribe`, `unsubscribe` or `punsubscribe`. Each confirmation reports how many subscriptions exist after
    /// that change.
    pub(super) fn change(&mut self, command: &str, names: &[Bytes]) -> Vec<Reply> {
        let names = match names {
            [] => self.set_for(command).iter().cloned().collect(),
            names => names.to_vec(),
        };
        let confirm = |name, count| Reply::Push(vec![bulk(command), name, Reply::Int(count as i64)]);
        if names.is_empty() {
            return vec![confirm(Reply::NullBulk, self.count())];
        }
        let change = |name: Bytes| {
            match command.ends_with("unsubscribe") {
                true => self.set_for(command).remove(&name),
                false => self.set_for(command).insert(name.clone()),
            };
            confirm(Reply::Bulk(name), self.count())
        };
        names.into_iter().map(change).collect()
    }

    /// Returns the messages to send to this client for an event. The client gets one message if it subscribes to the event's channel, and
    /// one for each of its patterns that matches the channel.
    pub(super) fn messages(&self, event: &Event) -> Vec<Reply> {
        let channel = event.channel.as_bytes();
        let direct = self.channels.contains(channel).then(|| vec![bulk("message")]);
        let is_match = |pattern: &&Bytes| glob::matches(pattern, channel);
        let patterns = self.patterns.iter().filter(is_match);
        let patterns = patterns.map(|pattern| vec![bulk("pmessage"), Reply::Bulk(pattern.clone())]);
        let complete = |head| Reply::Push([head, vec![bulk(event.channel), bulk(&event.message)]].concat());
        direct.into_iter().chain(patterns).map(complete).collect()
    }
}
