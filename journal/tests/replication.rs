//! Tests that a leader sends entries in Redoubt's own frames, without HTTP/2. The leader uses gRPC for a follower that does not accept
//! these frames.

use crate::cluster::{REPLID, Trio, append, bytes, outcome, send, tail};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn, Listener, Net, RealNet};
use redoubt_journal::compaction::Retention;
use redoubt_types::Chain;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const VALUE_BYTES: usize = 50_000;
const ENTRIES: usize = 40;
/// The number of entries that the test first sends one at a time. The leader uses gRPC for probes and for the first request of a stream.
/// Once a follower has received these entries, that gRPC phase is over.
const FIRST_ENTRIES: usize = 4;

/// The faults and counters of the node-to-node connections that begin with the frame greeting.
#[derive(Default)]
struct Frames {
    /// Whether to corrupt the greeting. The follower then sees a bad HTTP/2 preface, just as an older version of the node does when it gets
    /// the greeting.
    corrupts_greeting: bool,
    /// If this flag is set, a connection breaks in the middle of its next large write.
    cuts_next: AtomicBool,
    sent_bytes: AtomicUsize,
}

struct Tap(Arc<Frames>);

impl Net for Tap {
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::spawn(relay(far, RealNet.connect(addr).await?, self.0.clone()));
            Ok(Box::new(near) as Box<dyn Conn>)
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.listen(addr)
    }
}

async fn relay(caller: impl Conn, callee: impl Conn, frames: Arc<Frames>) -> io::Result<()> {
    let (mut from_caller, mut to_caller) = tokio::io::split(caller);
    let (mut from_callee, mut to_callee) = tokio::io::split(callee);
    let requests = async {
        let first = from_caller.read_u8().await?;
        let is_framed = first == b'r';
        let is_corrupted = is_framed && frames.corrupts_greeting;
        to_callee
            .write_u8(if is_corrupted { b'x' } else { first })
            .await?;
        let mut bytes = vec![0; 1 << 16];
        while let read @ 1.. = from_caller.read(&mut bytes).await? {
            if is_framed && read > 1000 && frames.cuts_next.swap(false, Ordering::Relaxed) {
                return to_callee.write_all(&bytes[..read / 2]).await;
            }
            let framed_bytes = if is_framed { read } else { 0 };
            frames.sent_bytes.fetch_add(framed_bytes, Ordering::Relaxed);
            to_callee.write_all(&bytes[..read]).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ended = tokio::io::copy(&mut from_callee, &mut to_caller) => ended.map(drop),
        ended = requests => ended,
    }
}

/// Appends to three nodes, and checks that each serves the whole stream.
async fn replicate(frames: Frames) -> Arc<Frames> {
    let frames = Arc::new(frames);
    let env = Env::real().with_net_to_nodes(Arc::new(Tap(frames.clone())));
    let mut trio = Trio::start_in(env, Retention::default()).await;
    let (leader, grant) = trio.acquire(7).await;
    let (mut chain, mut stream, mut requests) = (Chain::EMPTY, Vec::<u8>::new(), Vec::new());
    for i in 0..ENTRIES {
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_BYTES}\r\n{i:VALUE_BYTES$}\r\n");
        let start = stream.len() as u64;
        requests.push(append(grant.epoch, REPLID, start, chain, set.as_bytes()));
        chain = chain.extend(set.as_bytes());
        stream.extend(set.as_bytes());
        if i < FIRST_ENTRIES {
            send(&trio.nodes[leader], std::mem::take(&mut requests)).await;
            for node in &trio.nodes {
                assert_eq!(bytes(&tail(node, 0).await).len(), stream.len());
            }
        }
    }
    let responses = send(&trio.nodes[leader], requests).await;
    assert_eq!(
        outcome(responses.last().unwrap()),
        Ok((stream.len() as u64, false))
    );
    trio.assert_all_serve(&stream).await;
    trio.stop_all().await;
    frames
}

#[tokio::test]
async fn both_followers_get_their_entries_in_frames() {
    let frames = replicate(Frames::default()).await;
    let sent = frames.sent_bytes.load(Ordering::Relaxed);
    assert!(
        sent > 2 * (ENTRIES - FIRST_ENTRIES) * VALUE_BYTES,
        "{sent} bytes went in frames"
    );
}

#[tokio::test]
async fn a_follower_that_takes_no_frames_gets_its_entries_by_grpc() {
    let frames = Frames {
        corrupts_greeting: true,
        ..Frames::default()
    };
    let sent = replicate(frames).await.sent_bytes.load(Ordering::Relaxed);
    assert!((1..VALUE_BYTES).contains(&sent), "{sent} bytes went in frames");
}

#[tokio::test]
async fn a_follower_catches_up_after_half_a_frame() {
    let frames = Frames {
        cuts_next: true.into(),
        ..Frames::default()
    };
    assert!(
        !replicate(frames).await.cuts_next.load(Ordering::Relaxed),
        "nothing was cut"
    );
}
