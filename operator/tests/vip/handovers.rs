//! Tests that no client of the virtual IP hangs in a planned handover, and that every command that ran is answered. `VIP_HANDOVERS` sets the
//! number of handovers.

use super::cells::{start_cell, wait_for_writer};
use super::*;
use crate::lab::{A1, A2, number_from_env};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const WRITERS_PER_ADDRESS: usize = 8;
/// The test's clients have no timeout. A client counts as hung if it makes no progress for this long.
const HANG: Duration = Duration::from_secs(20);
/// The target for the longest pause. The report counts the pauses that exceed it.
const GOAL: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// The longest time between two replies to a client. It covers the period since the test last read and reset this value.
type LongestPause = watch::Sender<Duration>;

/// Starts a client that reconnects whenever its connection breaks. It sends `request` on each connection, and again after each reply if
/// `repeats` is set.
fn start_client(address: &'static str, request: &'static str, repeats: bool) -> LongestPause {
    let pause = LongestPause::default();
    let longest = pause.clone();
    tokio::spawn(async move {
        let mut last = Instant::now();
        loop {
            let _broken: io::Result<()> = async {
                let mut stream = BufReader::new(CLIENT.tcp(address).await?);
                stream.write_all(request.as_bytes()).await?;
                let mut line = String::new();
                while stream.read_line(&mut line).await? > 0 {
                    if line == "hello\r\n" || (repeats && line.starts_with(':')) {
                        longest.send_modify(|longest| *longest = last.elapsed().max(*longest));
                        last = Instant::now();
                    }
                    if repeats {
                        stream.write_all(request.as_bytes()).await?;
                    }
                    line.clear();
                }
                Ok(())
            }
            .await;
            sleep(RECONNECT_PAUSE).await;
        }
    });
    pause
}

/// A client that counts its replies. It reconnects whenever its connection breaks.
struct CountingClient {
    replies: Arc<AtomicU64>,
    stops: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl CountingClient {
    /// Starts a client that keeps `window` copies of `request` in flight. Each reply must be a number, or end with the element `job`.
    fn start(address: &'static str, request: &'static str, window: usize) -> CountingClient {
        let (replies, stops) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counted, stopped) = (Arc::clone(&replies), Arc::clone(&stops));
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::SeqCst) {
                let _broken: io::Result<()> = async {
                    let mut stream = BufReader::new(CLIENT.tcp(address).await?);
                    stream.write_all(request.repeat(window).as_bytes()).await?;
                    let (mut line, mut in_flight) = (String::new(), window);
                    while in_flight > 0 && stream.read_line(&mut line).await? > 0 {
                        if line.starts_with(':') || line == "job\r\n" {
                            counted.fetch_add(1, Ordering::SeqCst);
                            match stopped.load(Ordering::SeqCst) {
                                true => in_flight -= 1,
                                false => stream.write_all(request.as_bytes()).await?,
                            }
                        }
                        line.clear();
                    }
                    Ok(())
                }
                .await;
                sleep(RECONNECT_PAUSE).await;
            }
        });
        CountingClient { replies, stops, task }
    }

    fn replies(&self) -> u64 {
        self.replies.load(Ordering::SeqCst)
    }

    /// Waits for the outstanding replies, and returns the number of all replies.
    async fn stop(mut self) -> u64 {
        self.stops.store(true, Ordering::SeqCst);
        let stopped = timeout(HANG, &mut self.task).await;
        stopped.expect("a client hangs").unwrap();
        self.replies()
    }
}

/// Waits for each client's next reply, and returns the longest pause.
async fn longest_pause(clients: &[LongestPause]) -> Duration {
    let mut longest = Duration::ZERO;
    for client in clients {
        let next_reply = timeout(HANG, client.subscribe().changed()).await;
        next_reply.expect("a client hangs").unwrap();
        longest = longest.max(client.send_replace(Duration::ZERO));
    }
    longest
}

/// Takes about 10 s. The test starts a cluster, and before each further handover it waits until the former master is ready to take over
/// again.
#[tokio::test]
async fn no_client_hangs_in_a_planned_handover() {
    let Some(lab) = Lab::enter() else { return };
    raise_priority();
    start_journal(&lab).await;
    start_cell(&lab, A1, &[]).await;
    start_cell(&lab, A2, &[]).await;
    wait_until_held_by(&[A1], "the start").await;
    let writers = ADDRESSES.repeat(WRITERS_PER_ADDRESS).into_iter();
    let writers = Vec::from_iter(writers.map(|address| start_client(address, "INCR count\r\n", true)));
    // Subscribers send nothing, so they notice a lost connection only if the old host resets it.
    let subscribers = ADDRESSES.map(|address| start_client(address, "SUBSCRIBE news\r\n", false));
    let pipeliner = CountingClient::start(ADDRESSES[0], "INCR pipelined\r\n", 16);
    let producer = CountingClient::start(ADDRESSES[0], "LPUSH jobs job\r\n", 1);
    let workers = ADDRESSES.map(|address| CountingClient::start(address, "BRPOP jobs 0\r\n", 1));
    longest_pause(&writers).await;

    let (client, mut pauses) = (client(), Vec::new());
    let count = number_from_env("VIP_HANDOVERS", 3) as usize;
    for next in [A2, A1].into_iter().cycle().take(count) {
        eventually("a fit standby", WAIT_TIMEOUT, || {
            client.hand_over(Some(next.name), WAIT_TIMEOUT)
        })
        .await;
        wait_for_writer(next).await;
        wait_until_held_by(&[next], "a handover").await;
        let publish = async {
            let mut publisher = CLIENT.connect(&next.address(6379)).await.unwrap();
            while call(&mut publisher, "PUBLISH news hello").await.is_ok() {
                sleep(RECONNECT_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            _ = longest_pause(&subscribers) => {}
            () = publish => panic!("the new master closed a connection"),
        }
        pauses.push(longest_pause(&writers).await);
    }
    let (acknowledged, pushed) = (pipeliner.stop().await, producer.stop().await);
    let written = reply(ADDRESSES[0], "GET pipelined").await;
    assert_eq!(written, acknowledged.to_string(), "a write ran without a reply");
    eventually("the delivery of each job", HANG, || async {
        let delivered: u64 = workers.iter().map(CountingClient::replies).sum();
        ensure(
            pushed > 0 && delivered == pushed,
            format!("{delivered} of {pushed}"),
        )
    })
    .await;
    let writes = reply(ADDRESSES[0], "GET count").await;
    pauses.sort();
    println!(
        "{} handovers, {} writers, {writes} writes. The longest pause of a writer: median {:.2?}, maximum {:.2?}, above {GOAL:?} in {}",
        pauses.len(),
        writers.len(),
        pauses[pauses.len() / 2],
        pauses[pauses.len() - 1],
        pauses.iter().filter(|pause| **pause > GOAL).count()
    );
}
