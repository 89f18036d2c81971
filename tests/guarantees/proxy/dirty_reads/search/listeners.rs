//! The clients that wait for events: subscribers to messages and keyspace notifications, and blocked stream readers.

use super::clients::Client;
use super::reads::entry_version;
use super::shapes::{Claim, Shape};
use super::shared_state::{Register, count};
use super::wire::{Closed, Connection, Reply, encode_args};
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a listener checks whether the run has ended.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Splits a name of the form `hunt:NUMBER:PART` into the register's number and the part.
pub fn parse_key_name(name: &[u8]) -> Option<(usize, &str)> {
    let name = std::str::from_utf8(name).ok()?;
    let (id, part) = name.strip_prefix("hunt:")?.split_once(':')?;
    Some((id.parse().ok()?, part))
}

impl Client {
    /// Receives the messages that announce writes, and the server's keyspace notifications.
    pub async fn listen(mut self, resp3: bool) {
        while let Some(mut conn) = self.connect().await {
            match self.listen_on(&mut conn, resp3).await {
                Ok(()) => return,
                Err(Closed) => self.on_closed().await,
            }
        }
    }

    async fn listen_on(&mut self, conn: &mut Connection, resp3: bool) -> Result<(), Closed> {
        let mut out = BytesMut::new();
        if resp3 {
            encode_args(&["HELLO", "3"], &mut out);
        }
        encode_args(
            &["PSUBSCRIBE", "hunt:*:news", "__keyspace@0__:hunt:*:n*"],
            &mut out,
        );
        conn.send(&mut out).await?;
        // The last version received on this connection. The map's key is the register's number, and whether the version came in a keyspace
        // notification.
        let mut last = BTreeMap::new();
        let mut reply = Reply::default();
        while !self.state.ended() {
            match tokio::time::timeout(STOP_CHECK_INTERVAL, conn.read_without_timeout(&mut reply)).await {
                Ok(result) => result?,
                Err(_) => continue,
            }
            if let Some(error) = &reply.error {
                self.state.fail(format!("{}: {error}", self.name));
            }
            if reply.len() != 4 || reply.leaf(0) != Some(b"pmessage") {
                continue;
            }
            count(&self.state.messages);
            if let Err(reason) = self.check_message(&reply, &mut last) {
                self.state
                    .fail(format!("{} hears {}: {reason}", self.name, reply.show()));
            }
        }
        Ok(())
    }

    fn check_message(&self, reply: &Reply, last: &mut BTreeMap<(usize, bool), u64>) -> Result<(), String> {
        let (channel, text) = (
            reply.leaf(2).unwrap_or_default(),
            reply.leaf(3).unwrap_or_default(),
        );
        let notified_key = channel.strip_prefix(b"__keyspace@0__:");
        let (id, part) = parse_key_name(notified_key.unwrap_or(channel)).ok_or("it names no register")?;
        let register = self.state.register(id).ok_or("there is no such register")?;
        let number = match notified_key {
            Some(_) => part.strip_prefix('n'),
            None => std::str::from_utf8(text).ok(),
        };
        let n: u64 = number.and_then(|n| n.parse().ok()).ok_or("it tells no version")?;
        if notified_key.is_some() && text == b"expired" {
            self.state.ended.lock().unwrap().insert((id, n));
            return Ok(());
        }
        if notified_key.is_some() && text != b"set" {
            return Ok(());
        }
        let before = last.insert((id, notified_key.is_some()), n);
        if before.is_some_and(|before| n <= before) {
            return Err(format!("{before:?} came before"));
        }
        // The announced write must be durable. But the message may arrive after a newer version is already known, so pass 0 as the lowest
        // allowed version.
        register.check_read(Claim::Is(n), 0).map(drop)
    }

    /// Waits for new stream entries with `XREAD BLOCK`.
    pub async fn wait_for_entries(mut self) {
        while let Some(mut conn) = self.connect().await {
            match self.wait_for_entries_on(&mut conn).await {
                Ok(()) => return,
                Err(Closed) => self.on_closed().await,
            }
        }
    }

    async fn wait_for_entries_on(&mut self, conn: &mut Connection) -> Result<(), Closed> {
        let (mut out, mut reply) = (BytesMut::new(), Reply::default());
        let mut last: BTreeMap<usize, u64> = BTreeMap::new();
        while !self.state.ended() {
            let mut streams: Vec<Arc<Register>> = self.state.current();
            streams.retain(|register| register.shape == Shape::Stream);
            let keys: Vec<String> = streams.iter().map(|register| register.key("k")).collect();
            let after: Vec<String> = streams
                .iter()
                .map(|register| format!("{}-1", last.get(&register.id).unwrap_or(&0)))
                .collect();
            let mut args = vec!["XREAD", "BLOCK", "100", "STREAMS"];
            args.extend(keys.iter().chain(&after).map(|arg| &**arg));
            encode_args(&args, &mut out);
            let floors: BTreeMap<usize, u64> = streams
                .iter()
                .map(|register| (register.id, register.floor()))
                .collect();
            conn.send(&mut out).await?;
            conn.read_reply(&mut reply).await?;
            count(&self.state.reads);
            if let Err(reason) = self.check_entries(&reply, &floors, &mut last) {
                self.state.fail(format!(
                    "{} waits for entries: {reason}: {}",
                    self.name,
                    reply.show()
                ));
            }
        }
        Ok(())
    }

    fn check_entries(
        &self,
        reply: &Reply,
        floors: &BTreeMap<usize, u64>,
        last: &mut BTreeMap<usize, u64>,
    ) -> Result<(), String> {
        if let Some(error) = &reply.error {
            return Err(error.clone());
        }
        let mut newest = BTreeMap::new();
        let (mut at, mut current_register) = (0, None);
        while at < reply.len() {
            if let Some((id, _)) = reply.leaf(at).and_then(parse_key_name) {
                current_register = Some(id);
                at += 1;
                continue;
            }
            let Some(id) = current_register else {
                // The read timed out.
                return Ok(());
            };
            let n = entry_version(reply.leaf(at))?;
            if n <= *last.get(&id).unwrap_or(&0) {
                return Err(format!("{n} of register {id} came before"));
            }
            last.insert(id, n);
            newest.insert(id, n);
            at += 3;
        }
        for (id, n) in newest {
            let register = self.state.register(id).ok_or("there is no such register")?;
            register.check_read(Claim::Is(n), *floors.get(&id).unwrap_or(&0))?;
        }
        Ok(())
    }
}
