//! The readers that act like a connection of a pool. Each mixes reads with transactions and blocking pops, so it keeps moving between a
//! shared and a dedicated connection. Most of their users lack the right to one command of a transaction.

use super::clients::{Client, KnownVersions, Reads};
use super::shapes::Shape;
use super::wire::{Closed, Connection, Reply, encode_args};
use bytes::BytesMut;

/// Each of these commands is denied to a user of the same name.
pub const DENIED_COMMANDS: [&str; 3] = ["multi", "exec", "time"];

/// Commands, each with whether the server refuses it.
type Commands = &'static [(&'static str, bool)];

/// Returns the flags that create the users on a server.
pub fn user_flags() -> String {
    String::from_iter(DENIED_COMMANDS.map(|denied| format!(" --user {denied} on nopass ~* +@all -{denied}")))
}

impl Client {
    /// Reads each register right after a write, as the user who may not run `denied`.
    pub async fn read_in_pool(mut self, denied: &str) {
        let mut known = KnownVersions::default();
        while let Some(mut conn) = self.connect().await {
            if self.read_in_pool_on(&mut conn, denied, &mut known).await.is_err() {
                self.on_closed().await;
            }
        }
    }

    async fn read_in_pool_on(
        &mut self,
        conn: &mut Connection,
        denied: &str,
        known: &mut KnownVersions,
    ) -> Result<(), Closed> {
        let mut login = BytesMut::new();
        encode_args(&["AUTH", denied, "any"], &mut login);
        conn.send(&mut login).await?;
        self.expect_errors(conn, &[false]).await?;
        while !self.state.ended() {
            let Some(register) = self.state.next_write(true).await else {
                continue;
            };
            // The commands before and after the reads.
            let (before, after): (Commands, Commands) = match (self.rng.below(100), denied) {
                (0, _) => (&[("BLPOP no-list 0.001", false)], &[]),
                (30.., _) => (&[], &[]),
                // The server runs the reads at once.
                (_, "multi") => (&[("MULTI", true)], &[("EXEC", true)]),
                (_, "exec") => (&[("MULTI", false), ("TIME", false), ("EXEC", true)], &[]),
                _ => (&[("MULTI", false), ("TIME", true), ("EXEC", true)], &[]),
            };
            let encode = |commands: Commands, out: &mut BytesMut| {
                for (line, _) in commands {
                    encode_args(&Vec::from_iter(line.split(' ')), out);
                }
                Vec::from_iter(commands.iter().map(|(_, is_refused)| *is_refused))
            };
            let mut reads = Reads::default();
            let before = encode(before, &mut reads.out);
            let mut builder = reads.builder(true);
            if denied == "time" && matches!(register.shape, Shape::Text | Shape::Count) {
                builder.read_several(std::slice::from_ref(&register), true);
            }
            builder.read_shareable(&register);
            builder.read_shareable(&self.rng.pick(&self.state.current()));
            let after = encode(after, &mut reads.out);
            conn.send(&mut reads.out).await?;
            self.expect_errors(conn, &before).await?;
            self.check_replies(conn, &reads, known).await?;
            self.expect_errors(conn, &after).await?;
        }
        Ok(())
    }

    /// Keeps reading more keys than a clean read may name, each time before a clean read. `WATCH` keeps the client on a dedicated connection.
    pub async fn read_before_clean_reads(mut self) {
        let mut known = KnownVersions::default();
        while let Some(mut conn) = self.connect().await {
            while !self.state.ended() && self.read_before_clean_read(&mut conn, &mut known).await.is_ok() {}
            self.on_closed().await;
        }
    }

    async fn read_before_clean_read(
        &self,
        conn: &mut Connection,
        known: &mut KnownVersions,
    ) -> Result<(), Closed> {
        let mut registers = self.state.current();
        registers.retain(|register| matches!(register.shape, Shape::Text | Shape::Count));
        registers.extend_from_within(..);
        let mut reads = Reads::default();
        encode_args(&["WATCH", "no-key"], &mut reads.out);
        reads.builder(false).read_several(&registers, false);
        encode_args(&["GET", "no-key"], &mut reads.out);
        conn.send(&mut reads.out).await?;
        self.expect_errors(conn, &[false]).await?;
        self.check_replies(conn, &reads, known).await?;
        self.expect_errors(conn, &[false]).await
    }

    /// Receives one reply for each flag. The flag says whether that reply must be an error.
    async fn expect_errors(&self, conn: &mut Connection, are_errors: &[bool]) -> Result<(), Closed> {
        let mut reply = Reply::default();
        for is_error in are_errors {
            conn.read_reply(&mut reply).await?;
            if reply.error.is_some() != *is_error && !reply.is_out_of_memory() {
                let (name, error) = (&self.name, &reply.error);
                self.state
                    .fail(format!("{name} got {} and the error {error:?}", reply.show()));
            }
        }
        Ok(())
    }
}
