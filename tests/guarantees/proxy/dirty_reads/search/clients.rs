//! The writers and readers that search for dirty reads. A *register* is one key, or several keys that are written together. Each write
//! gives the register its next version number.

use super::reads::{ReadBuilder, SentRead};
use super::shapes::Shape;
use super::shared_state::{Register, SharedState, count};
use super::wire::{Closed, Connection, Reply, encode_args};
use bytes::BytesMut;
use redoubt_tests::Random;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a client waits before it tries to connect again.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// The same for a standby's reader, which is refused for as long as its cell is the master.
const STANDBY_RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// One client of the search for dirty reads.
pub struct Client {
    pub state: Arc<SharedState>,
    pub port: u16,
    /// Whether `port` is a stale-reads port. It may refuse any command with `STALE`.
    pub is_standby_reader: bool,
    pub rng: Random,
    pub name: String,
}

impl Client {
    /// Retries until it has a connection. Returns `None` when the run has ended.
    pub async fn connect(&mut self) -> Option<Connection> {
        while !self.state.ended() {
            if let Ok(conn) = Connection::open(self.port).await {
                return Some(conn);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
        None
    }

    /// Counts a closed connection and waits a moment.
    pub async fn on_closed(&self) {
        if self.is_standby_reader {
            return tokio::time::sleep(STANDBY_RECONNECT_DELAY).await;
        }
        count(&self.state.closed);
        tokio::time::sleep(RECONNECT_DELAY).await;
    }

    fn report_failure(&self, register: &Register, action: &str, reason: &str) {
        let (id, shape) = (register.id, register.shape);
        self.state.fail(format!(
            "{}, {action} (register {id}, {shape:?}): {reason}",
            self.name
        ));
    }

    /// Writes registers of these shapes, with a pause of up to `pause_ms_max` between writes. A *busy* writer passes 0 and never pauses.
    pub async fn write(mut self, shapes: Vec<Shape>, pause_ms_max: u64) {
        let open = |state: &SharedState| {
            shapes
                .iter()
                .map(|shape| state.open_register(*shape, None))
                .collect()
        };
        let mut registers: Vec<Arc<Register>> = open(&self.state);
        while let Some(mut conn) = self.connect().await {
            if self.write_on(&mut conn, &registers, pause_ms_max).await.is_ok() {
                return;
            }
            self.on_closed().await;
            // The server may or may not execute the writes that were in flight, so the writer does not know which version comes next.
            // Abandon these registers.
            let replacements = registers
                .iter()
                .map(|old| self.state.open_register(old.shape, Some(old)));
            registers = replacements.collect();
        }
    }

    /// Writes on one connection until the run ends.
    async fn write_on(
        &mut self,
        conn: &mut Connection,
        registers: &[Arc<Register>],
        pause_ms_max: u64,
    ) -> Result<(), Closed> {
        let mut out = BytesMut::new();
        let mut reply_count: usize = registers.iter().map(|register| register.prepare(&mut out)).sum();
        let mut versions = vec![0; registers.len()];
        let is_busy_writer = pause_ms_max == 0;
        // Each pair is a number of replies and a version. The version is acknowledged once that many replies have arrived.
        let mut sent: Vec<(usize, u64)> = Vec::new();
        let mut reply = Reply::default();
        // Each write of these shapes is one command, so it can be repeated after a refusal.
        let writes_when_full = registers
            .iter()
            .all(|it| matches!(it.shape, Shape::Stream | Shape::Count));
        let state = Arc::clone(&self.state);
        while !self.state.ended() {
            let has_memory = match writes_when_full && reply_count == 0 {
                true => state.memory.try_read().ok(),
                false => Some(state.memory.read().await),
            };
            let index = self.rng.below(registers.len() as u64) as usize;
            let register = &registers[index];
            let write_count = if is_busy_writer && has_memory.is_some() {
                1 + self.rng.below(12)
            } else {
                1
            };
            let mut expiring = false;
            for _ in 0..write_count {
                versions[index] += 1;
                let n = versions[index];
                reply_count += register.write(n, &mut out);
                sent.push((reply_count, n));
                expiring = register.shape.expires(n);
                // The key's expiry counts as the next version, although no client writes it.
                register.issue(n + u64::from(expiring));
                if expiring {
                    break;
                }
            }
            conn.send(&mut out).await?;
            self.state.announce_write(register, is_busy_writer);
            let mut ended = sent.drain(..).peekable();
            for reply_number in 1..=reply_count {
                conn.read_reply(&mut reply).await?;
                if has_memory.is_none() && reply.is_out_of_memory() {
                    versions[index] -= 1;
                    break;
                }
                if let Some(error) = &reply.error {
                    self.report_failure(register, "a write", error);
                    return Ok(());
                }
                while let Some((_, n)) = ended.next_if(|(end, _)| *end == reply_number) {
                    register.ack(n);
                    count(&self.state.writes);
                }
            }
            drop((ended, has_memory));
            reply_count = 0;
            if expiring {
                versions[index] += 1;
                self.wait_for_expiry(conn, register, versions[index]).await?;
            }
            if pause_ms_max > 0 {
                self.rng.pause(0, pause_ms_max).await;
            }
        }
        Ok(())
    }

    /// Waits until the key has expired. The expiry counts as version `n`.
    async fn wait_for_expiry(
        &mut self,
        conn: &mut Connection,
        register: &Arc<Register>,
        n: u64,
    ) -> Result<(), Closed> {
        let (mut out, mut reply) = (BytesMut::new(), Reply::default());
        while !self.state.ended() {
            tokio::time::sleep(Duration::from_millis(10)).await;
            encode_args(&["GET", &register.key("k")], &mut out);
            conn.send(&mut out).await?;
            conn.read_reply(&mut reply).await?;
            if reply.error.is_none() && reply.leaf(0).is_none() {
                register.ack(n);
                count(&self.state.writes);
                return Ok(());
            }
        }
        Ok(())
    }

    /// Reads without a pause, in pipelines of up to `pipeline_len_max` commands.
    pub async fn read(mut self, pipeline_len_max: u64, resp3: bool) {
        let mut known = KnownVersions::default();
        while let Some(mut conn) = self.connect().await {
            if resp3 && hello(&mut conn).await.is_err() {
                self.on_closed().await;
                continue;
            }
            while !self.state.ended() {
                // Make most pipelines short. In a long pipeline, a reply that the proxy could release early would wait behind a reply that
                // the proxy must hold.
                let len_limit = 1 + self.rng.below(pipeline_len_max);
                let pipeline_len = 1 + self.rng.below(len_limit);
                let current = self.state.current();
                let all = self.state.all();
                let mut reads = Reads::default();
                let mut builder = reads.builder(!self.is_standby_reader);
                for _ in 0..pipeline_len {
                    match self.rng.below(16) {
                        // Read abandoned registers too. The version of such a register may still rise, but must never fall.
                        0 => builder.read(&all[self.rng.below(all.len() as u64) as usize], &mut self.rng),
                        1 => self.read_several(&mut builder, &current),
                        _ => builder.read(&self.rng.pick(&current), &mut self.rng),
                    }
                }
                if self.run(&mut conn, &mut reads, &mut known).await.is_err() {
                    break;
                }
                // All clients share one thread, so let the others run.
                tokio::task::yield_now().await;
            }
            if self.state.ended() {
                return;
            }
            self.on_closed().await;
        }
    }

    /// Reads each register right after another client has written it, before the write can be committed. With `shareable_only`, it uses
    /// only commands that keep this client on a shared connection.
    pub async fn read_after_each_write(mut self, is_busy_writer: bool, shareable_only: bool) {
        let mut known = KnownVersions::default();
        while let Some(mut conn) = self.connect().await {
            while !self.state.ended() {
                let Some(register) = self.state.next_write(is_busy_writer).await else {
                    continue;
                };
                let mut reads = Reads::default();
                let mut builder = reads.builder(!self.is_standby_reader);
                for _ in 0..=self.rng.below(3) {
                    if shareable_only {
                        builder.read_shareable(&register);
                    } else {
                        builder.read(&register, &mut self.rng);
                    }
                }
                if self.run(&mut conn, &mut reads, &mut known).await.is_err() {
                    break;
                }
            }
            if self.state.ended() {
                return;
            }
            self.on_closed().await;
        }
    }

    /// Reads several single-value registers atomically.
    fn read_several(&mut self, builder: &mut ReadBuilder<'_>, current: &[Arc<Register>]) {
        let simple =
            |register: &&Arc<Register>| matches!(register.shape, Shape::Text | Shape::Count | Shape::Moved);
        let simple: Vec<Arc<Register>> = current.iter().filter(simple).cloned().collect();
        let chosen: Vec<Arc<Register>> = (0..=self.rng.below(4)).map(|_| self.rng.pick(&simple)).collect();
        let in_transaction = self.rng.below(3) == 0 && builder.allows_transactions;
        builder.read_several(&chosen, in_transaction);
    }

    async fn run(
        &self,
        conn: &mut Connection,
        reads: &mut Reads,
        known: &mut KnownVersions,
    ) -> Result<(), Closed> {
        conn.send(&mut reads.out).await?;
        self.check_replies(conn, reads, known).await
    }

    /// Receives and checks the replies to `reads`.
    pub async fn check_replies(
        &self,
        conn: &mut Connection,
        reads: &Reads,
        known: &mut KnownVersions,
    ) -> Result<(), Closed> {
        let mut reply = Reply::default();
        for sent_read in &reads.sent_reads {
            for n in 0..=sent_read.before + sent_read.after {
                conn.read_reply(&mut reply).await?;
                if self.is_standby_reader && reply.error.as_ref().is_some_and(|e| e.starts_with("STALE ")) {
                    // After a refused SELECT, the next replies would come from the wrong database.
                    return Err(Closed);
                }
                // A full server refuses to queue even a read. The other replies of that transaction show no data.
                if reply.is_out_of_memory() && sent_read.before > 0 {
                    return Err(Closed);
                }
                if n == sent_read.before {
                    self.check(sent_read, &reply, known);
                } else if let Some(error) = &reply.error {
                    self.state.fail(format!("{}, {sent_read}: {error}", self.name));
                }
            }
            count(&self.state.reads);
        }
        Ok(())
    }

    fn check(&self, sent_read: &SentRead, reply: &Reply, known: &mut KnownVersions) {
        let shown = match &reply.error {
            Some(error) => Err(error.clone()),
            None => sent_read.observations(reply),
        };
        let shown = match shown {
            Ok(shown) => shown,
            Err(reason) => {
                return self
                    .state
                    .fail(format!("{}, {sent_read}: {reason}: {}", self.name, reply.show()));
            }
        };
        for seen in shown {
            // The server executes this client's commands in order, even across reconnections. So a read must not show an older version than
            // an earlier read of this client.
            let known_version = known.version_mut(seen.register.id);
            match seen
                .register
                .check_read(seen.claim, seen.floor_before.max(*known_version))
            {
                Ok(n) => *known_version = n,
                Err(reason) => {
                    let known_version = *known_version;
                    let reason = format!(
                        "{reason}; this client itself knew {known_version}: {}",
                        reply.show()
                    );
                    return self.report_failure(&seen.register, &sent_read.to_string(), &reason);
                }
            }
            self.state.versions_shown.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn hello(conn: &mut Connection) -> Result<(), Closed> {
    let (mut out, mut reply) = (BytesMut::new(), Reply::default());
    encode_args(&["HELLO", "3"], &mut out);
    conn.send(&mut out).await?;
    conn.read_reply(&mut reply).await
}

/// A pipeline of reads.
#[derive(Default)]
pub struct Reads {
    pub out: BytesMut,
    sent_reads: Vec<SentRead>,
}

impl Reads {
    pub fn builder(&mut self, allows_transactions: bool) -> ReadBuilder<'_> {
        ReadBuilder {
            out: &mut self.out,
            sent_reads: &mut self.sent_reads,
            allows_transactions,
        }
    }
}

/// The latest version that a client has read itself, by register.
#[derive(Default)]
pub struct KnownVersions(Vec<u64>);

impl KnownVersions {
    fn version_mut(&mut self, id: usize) -> &mut u64 {
        if self.0.len() <= id {
            self.0.resize(id + 1, 0);
        }
        &mut self.0[id]
    }
}
