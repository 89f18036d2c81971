//! The writers and readers that search for dirty reads. A *register* is a key, or several keys that are written together, with numbered
//! versions.

use super::board::{Board, Slot, count};
use super::reads::{Ask, Asking};
use super::shapes::Shape;
use super::wire::{Answer, Closed, Line, put};
use bytes::BytesMut;
use redoubt_tests::Dice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a client waits before it tries to connect again.
const AGAIN: Duration = Duration::from_millis(20);

/// One client of the search for dirty reads.
pub struct Client {
    pub board: Arc<Board>,
    pub port: u16,
    pub dice: Dice,
    pub name: String,
}

impl Client {
    /// Retries until it has a connection. Returns `None` when the run has ended.
    pub async fn connect(&mut self) -> Option<Line> {
        while !self.board.ended() {
            if let Ok(line) = Line::open(self.port).await {
                return Some(line);
            }
            tokio::time::sleep(AGAIN).await;
        }
        None
    }

    /// Counts a closed connection and waits a moment.
    pub async fn closed(&self) {
        count(&self.board.closed);
        tokio::time::sleep(AGAIN).await;
    }

    fn wrong(&self, slot: &Slot, what: &str, why: &str) {
        let (id, shape) = (slot.id, slot.shape);
        self.board
            .fail(format!("{}, {what} (register {id}, {shape:?}): {why}", self.name));
    }

    /// Writes registers of these shapes, with a pause of up to `pause_ms_max` between writes. A *busy* writer passes 0 and never pauses.
    pub async fn write(mut self, shapes: Vec<Shape>, pause_ms_max: u64) {
        let open = |board: &Board| shapes.iter().map(|shape| board.open(*shape, None)).collect();
        let mut slots: Vec<Arc<Slot>> = open(&self.board);
        while let Some(mut line) = self.connect().await {
            if self.write_on(&mut line, &slots, pause_ms_max).await.is_ok() {
                return;
            }
            self.closed().await;
            // Writes in flight may still be executed, so abandon these registers.
            let anew = slots.iter().map(|old| self.board.open(old.shape, Some(old)));
            slots = anew.collect();
        }
    }

    /// Writes on one connection until the run ends.
    async fn write_on(
        &mut self,
        line: &mut Line,
        slots: &[Arc<Slot>],
        pause_ms_max: u64,
    ) -> Result<(), Closed> {
        let mut out = BytesMut::new();
        let mut answers: usize = slots.iter().map(|slot| slot.prepare(&mut out)).sum();
        let mut versions = vec![0; slots.len()];
        let busily = pause_ms_max == 0;
        // For each version, the number of replies after which it is acknowledged.
        let mut sent: Vec<(usize, u64)> = Vec::new();
        let mut answer = Answer::default();
        while !self.board.ended() {
            let which = self.dice.roll(slots.len() as u64) as usize;
            let slot = &slots[which];
            let several = if busily { 1 + self.dice.roll(12) } else { 1 };
            let mut expiring = false;
            for _ in 0..several {
                versions[which] += 1;
                let n = versions[which];
                answers += slot.write(n, &mut out);
                sent.push((answers, n));
                expiring = slot.shape.expires(n);
                // The key's expiry counts as the next version, although no client writes it.
                slot.issue(n + u64::from(expiring));
                if expiring {
                    break;
                }
            }
            line.send(&mut out).await?;
            self.board.sent(slot, busily);
            let mut ended = sent.drain(..).peekable();
            for answered in 1..=answers {
                line.answer(&mut answer).await?;
                if let Some(error) = &answer.error {
                    self.wrong(slot, "a write", error);
                    return Ok(());
                }
                while let Some((_, n)) = ended.next_if(|(end, _)| *end == answered) {
                    slot.ack(n);
                    count(&self.board.writes);
                }
            }
            drop(ended);
            answers = 0;
            if expiring {
                versions[which] += 1;
                self.until_gone(line, slot, versions[which]).await?;
            }
            if pause_ms_max > 0 {
                self.dice.pause(0, pause_ms_max).await;
            }
        }
        Ok(())
    }

    /// Waits until the key has expired. The expiry counts as version `n`.
    async fn until_gone(&mut self, line: &mut Line, slot: &Arc<Slot>, n: u64) -> Result<(), Closed> {
        let (mut out, mut answer) = (BytesMut::new(), Answer::default());
        while !self.board.ended() {
            tokio::time::sleep(Duration::from_millis(10)).await;
            put(&["GET", &slot.key("k")], &mut out);
            line.send(&mut out).await?;
            line.answer(&mut answer).await?;
            if answer.error.is_none() && answer.leaf(0).is_none() {
                slot.ack(n);
                count(&self.board.writes);
                return Ok(());
            }
        }
        Ok(())
    }

    /// Reads without a pause, in pipelines of up to `at_once_max` commands.
    pub async fn read(mut self, at_once_max: u64, resp3: bool) {
        let mut known = Known::default();
        while let Some(mut line) = self.connect().await {
            if resp3 && hello(&mut line).await.is_err() {
                self.closed().await;
                continue;
            }
            while !self.board.ended() {
                // Most pipelines are short. In a long pipeline, a reply that the proxy could release early would wait behind a reply that
                // it must hold.
                let most = 1 + self.dice.roll(at_once_max);
                let many = 1 + self.dice.roll(most);
                let current = self.board.current();
                let all = self.board.all();
                let mut reads = Reads::default();
                let mut asking = reads.asking();
                for _ in 0..many {
                    match self.dice.roll(16) {
                        // An abandoned register may still advance, but never go back.
                        0 => asking.read(&all[self.dice.roll(all.len() as u64) as usize], &mut self.dice),
                        1 => self.together(&mut asking, &current),
                        _ => asking.read(&self.dice.pick(&current), &mut self.dice),
                    }
                }
                if self.run(&mut line, &mut reads, &mut known).await.is_err() {
                    break;
                }
                // All clients share one thread, so let the others run.
                tokio::task::yield_now().await;
            }
            if self.board.ended() {
                return;
            }
            self.closed().await;
        }
    }

    /// Reads each register right after another client has written it, before the write can be committed. With `plainly`, it uses only
    /// commands that keep this client on a shared connection.
    pub async fn read_at_once(mut self, busily: bool, plainly: bool) {
        let mut known = Known::default();
        while let Some(mut line) = self.connect().await {
            while !self.board.ended() {
                let Some(slot) = self.board.just_written(busily).await else {
                    continue;
                };
                let mut reads = Reads::default();
                let mut asking = reads.asking();
                for _ in 0..=self.dice.roll(3) {
                    if plainly {
                        asking.plainly(&slot);
                    } else {
                        asking.read(&slot, &mut self.dice);
                    }
                }
                if self.run(&mut line, &mut reads, &mut known).await.is_err() {
                    break;
                }
            }
            if self.board.ended() {
                return;
            }
            self.closed().await;
        }
    }

    /// Reads several single-value registers atomically.
    fn together(&mut self, asking: &mut Asking<'_>, current: &[Arc<Slot>]) {
        let simple = |slot: &&Arc<Slot>| matches!(slot.shape, Shape::Text | Shape::Count | Shape::Away);
        let simple: Vec<Arc<Slot>> = current.iter().filter(simple).cloned().collect();
        let some: Vec<Arc<Slot>> = (0..=self.dice.roll(4)).map(|_| self.dice.pick(&simple)).collect();
        let in_transaction = self.dice.roll(3) == 0;
        asking.together(&some, in_transaction);
    }

    async fn run(&self, line: &mut Line, reads: &mut Reads, known: &mut Known) -> Result<(), Closed> {
        line.send(&mut reads.out).await?;
        let mut answer = Answer::default();
        for ask in &reads.asks {
            for n in 0..=ask.before + ask.behind {
                line.answer(&mut answer).await?;
                if n == ask.before {
                    self.check(ask, &answer, known);
                } else if let Some(error) = &answer.error {
                    self.board.fail(format!("{}, {ask}: {error}", self.name));
                }
            }
            count(&self.board.reads);
        }
        Ok(())
    }

    fn check(&self, ask: &Ask, answer: &Answer, known: &mut Known) {
        let shown = match &answer.error {
            Some(error) => Err(error.clone()),
            None => ask.shown(answer),
        };
        let shown = match shown {
            Ok(shown) => shown,
            Err(why) => {
                return self
                    .board
                    .fail(format!("{}, {ask}: {why}: {}", self.name, answer.show()));
            }
        };
        for seen in shown {
            // The server executes this client's commands in order, also across reconnections. So a read must not go back behind an earlier
            // read of this client.
            let own = known.of(seen.slot.id);
            match seen.slot.saw(seen.claim, seen.low.max(*own)) {
                Ok(n) => *own = n,
                Err(why) => {
                    let own = *own;
                    let why = format!("{why}; this client itself knew {own}: {}", answer.show());
                    return self.wrong(&seen.slot, &ask.to_string(), &why);
                }
            }
            self.board.shown.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn hello(line: &mut Line) -> Result<(), Closed> {
    let (mut out, mut answer) = (BytesMut::new(), Answer::default());
    put(&["HELLO", "3"], &mut out);
    line.send(&mut out).await?;
    line.answer(&mut answer).await
}

/// A pipeline of reads.
#[derive(Default)]
struct Reads {
    out: BytesMut,
    asks: Vec<Ask>,
}

impl Reads {
    fn asking(&mut self) -> Asking<'_> {
        Asking {
            out: &mut self.out,
            asks: &mut self.asks,
        }
    }
}

/// The latest version that a client has read itself, by register.
#[derive(Default)]
struct Known(Vec<u64>);

impl Known {
    fn of(&mut self, id: usize) -> &mut u64 {
        if self.0.len() <= id {
            self.0.resize(id + 1, 0);
        }
        &mut self.0[id]
    }
}
