//! Runs one client of the load generator.

use super::commands::Requests;
use super::login::{Command, Login};
use super::{LatencyRecorder, Load, Target, Test};
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::{Conn, Net};
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_resp::stream::encode_command;
use std::io;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The minimum free space in the buffer before a read.
const READ_BYTES: usize = 16 << 10;
/// `fill` sends about this many bytes of values before it reads the replies. Every system under test accepts this many bytes without
/// blocking.
const FILL_BYTES: usize = 64 << 10;

static ENV: LazyLock<Env> = LazyLock::new(Env::real);

/// The schedule of a client that sends at a fixed rate.
pub(super) struct SendSchedule {
    pub(super) next: Instant,
    pub(super) interval: Duration,
}

/// A connection, and a source of random numbers.
pub(super) struct Client {
    stream: Box<dyn Conn>,
    random: u64,
    /// Whether the client takes the jobs that other clients add.
    is_worker: bool,
    input: Vec<u8>,
    out: Vec<u8>,
}

impl Client {
    /// Connects, greets or logs in, and checks that a `PING` gets its reply. A client that logs in sends three, because the proxy lets it
    /// share a connection only after a few plain commands.
    pub(super) async fn connect(target: Target, seed: u64) -> Self {
        let net: &dyn Net = match target.tls {
            Some(tls) => tls,
            None => &**ENV.net(),
        };
        let stream = net.connect(&target.address.to_string()).await;
        let mut stream = stream.unwrap_or_else(|e| panic!("client {seed} can't connect: {e}"));
        let mut pipelines = match target.greets {
            true => target.login.greeting(),
            false => Vec::from_iter(target.login.commands().iter().map(|words| vec![*words])),
        };
        if target.sends_readonly {
            pipelines.push(vec![&["READONLY"]]);
        }
        pipelines.push(vec![&["PING"]]);
        if target.login != Login::Anonymous {
            pipelines.extend([vec![&["PING"][..]], vec![&["PING"]]]);
        }
        for pipeline in pipelines {
            let served = run_pipeline(&mut stream, &pipeline).await;
            served.unwrap_or_else(|e| panic!("client {seed} is not served: {e}"));
        }
        Client {
            stream,
            // The state must not be zero, because xorshift would stay at zero.
            random: (seed + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15),
            is_worker: seed % 2 == 1,
            input: Vec::new(),
            out: Vec::new(),
        }
    }

    /// Runs `load` until `end`, and returns the client with its connection still open. A client with a fixed rate may finish well before
    /// `end`. If hundreds of such clients closed their connections early, that would delay the requests of the clients that still run.
    pub(super) async fn run_load(
        mut self,
        load: Load,
        target: Target,
        mut schedule: Option<SendSchedule>,
        end: Instant,
        recorder: Arc<Mutex<LatencyRecorder>>,
    ) -> Self {
        let mut requests = Requests::new(load.bytes, target.waits);
        if let Some(schedule) = &mut schedule
            && load.is_random
        {
            schedule.next = Instant::now() + self.random_interval(schedule.interval);
        }
        while !recorder.lock().expect("no client has failed").is_over {
            let mut began = Instant::now();
            if let Some(schedule) = &mut schedule {
                if schedule.next >= end {
                    break;
                }
                // If the previous reply made this request late, the system under test caused the delay, so it counts as latency. If the
                // client itself woke up too late, the delay does not count.
                if began < schedule.next {
                    tokio::time::sleep_until(schedule.next.into()).await;
                    began = Instant::now();
                } else {
                    began = schedule.next;
                }
                schedule.next += match load.is_random {
                    true => self.random_interval(schedule.interval),
                    false => schedule.interval,
                };
            } else if began >= end {
                break;
            }
            for _ in 0..load.pipeline {
                match load.test.draw(self.random(), target.keys + target.missing_keys) {
                    _ if load.test == Test::Jobs && self.is_worker => requests.take_job(&mut self.out),
                    (_, key) if load.test == Test::Jobs => requests.add_job(key, &mut self.out),
                    (true, key) if matches!(load.test, Test::Transaction | Test::Pool) => {
                        requests.count(key, &mut self.out);
                    }
                    (true, key) => requests.set(target.key_number(key), &mut self.out),
                    (false, key) if key >= target.keys => requests.get_missing(key, &mut self.out),
                    (false, key) => requests.get(target.key_number(key), &mut self.out),
                }
            }
            requests.end_pipeline(&mut self.out);
            if let Err(error) = self.exchange(&mut requests, began, Some(&recorder)).await {
                recorder.lock().expect("no client has failed").wrong(error);
                break;
            }
        }
        self
    }

    /// Writes every key of `target`.
    pub(super) async fn fill(&mut self, target: Target, bytes: usize) -> Result<(), String> {
        let mut requests = Requests::new(bytes, false);
        let at_once = (FILL_BYTES / bytes).max(1);
        for first in (0..target.keys).step_by(at_once) {
            (first..target.keys)
                .take(at_once)
                .for_each(|key| requests.set(target.key_number(key), &mut self.out));
            self.exchange(&mut requests, Instant::now(), None).await?;
        }
        Ok(())
    }

    /// Sends the buffered requests and waits for all their replies.
    async fn exchange(
        &mut self,
        requests: &mut Requests,
        began: Instant,
        recorder: Option<&Mutex<LatencyRecorder>>,
    ) -> Result<(), String> {
        let sent = self.stream.write_all(&self.out).await;
        let sent = sent.and(self.stream.flush().await);
        sent.map_err(|e| format!("a request can't be sent: {e}"))?;
        self.out.clear();
        while !requests.is_done() {
            self.input.reserve(READ_BYTES);
            match self.stream.read_buf(&mut self.input).await {
                Ok(0) => return Err("the connection was closed".to_owned()),
                Ok(_) => {}
                Err(e) => return Err(format!("an answer can't be read: {e}")),
            }
            let took = began.elapsed();
            let mut recorder = recorder.map(|t| t.lock().expect("no client has failed"));
            let taken = requests.consume_replies(&self.input, |kind| {
                if let Some(recorder) = &mut recorder {
                    recorder.record_latency(kind, took);
                }
            })?;
            self.input.drain(..taken);
        }
        Ok(())
    }

    /// Draws from the exponential distribution with this mean.
    fn random_interval(&mut self, mean: Duration) -> Duration {
        let uniform = (self.random() >> 11) as f64 / (1_u64 << 53) as f64;
        mean.mul_f64((1.0 - uniform).ln().abs())
    }

    /// Returns the next number of xorshift64*.
    fn random(&mut self) -> u64 {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
}

/// Sends the commands of a greeting or a login in one write, and checks their replies.
async fn run_pipeline(stream: &mut Box<dyn Conn>, pipeline: &[Command]) -> io::Result<()> {
    let (mut request, mut input) = (BytesMut::new(), Vec::new());
    for words in pipeline {
        encode_command(
            &Vec::from_iter(words.iter().map(|word| word.as_bytes())),
            &mut request,
        );
    }
    stream.write_all(&request).await?;
    stream.flush().await?;
    for words in pipeline {
        let (reply, length) = loop {
            match parse_frame(&input).map_err(io::Error::other)? {
                Some(frame) => break frame,
                None if stream.read_buf(&mut input).await? == 0 => {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                None => {}
            }
        };
        input.drain(..length);
        let is_right = match (words[0], reply.as_error()) {
            ("HELLO", None) => reply.field("proto") == Some(&Value::Int(3)),
            ("PING", None) => reply.as_str() == Some("PONG"),
            ("CLIENT", Some(error)) => error.starts_with("ERR unknown subcommand"),
            _ => reply.as_str() == Some("OK"),
        };
        if !is_right {
            return Err(io::Error::other(format!(
                "the reply to {} is {reply:?}",
                words[0]
            )));
        }
    }
    Ok(())
}
