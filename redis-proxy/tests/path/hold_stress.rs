//! Checks under load that the proxy holds each reply long enough. Everything that a reply depends on must be committed before the client
//! gets the reply. The test uses the server's replication stream to find the offset of each write.

use crate::fake_journal::{Client, Lab, TIMEOUT, eval_command};
use redoubt_types::Offset;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::AsyncReadExt;

const CLIENTS: usize = 6;
const ROUNDS: usize = 120;

/// The tokens that the clients wrote or read. A token is a unique value. As soon as a client gets the reply for a token, the client looks
/// up the current committed offset, and stores that offset here with the token.
type Observations = Arc<Mutex<Vec<(String, Offset)>>>;

/// Simulates the capture and the journal. Reads the server's stream, starting before the first write, and commits the stream slowly in
/// small steps.
async fn journal(lab: Arc<Lab>, from: Offset, stream: Arc<Mutex<Vec<u8>>>, done: Arc<AtomicBool>) {
    let mut replica = lab.stream(from).await;
    // Read about one effect at a time, so that some commits cover only part of the effects of a batch.
    let mut chunk = vec![0; 90];
    while !done.load(Ordering::Relaxed) {
        lab.env.sleep(Duration::from_micros(100)).await;
        // The stream may be idle, so the read has a short timeout.
        let read = lab
            .env
            .timeout(Duration::from_millis(2), replica.read(&mut chunk));
        if let Ok(read) = read.await {
            let n = read.unwrap();
            let mut stream = stream.lock().unwrap();
            stream.extend_from_slice(&chunk[..n]);
            lab.commit(from.advance(stream.len() as u64));
        }
    }
}

/// Writes this client's tokens and reads the tokens of other clients. Records each token as soon as its reply arrives.
async fn client(lab: Arc<Lab>, number: usize, observations: Observations) {
    let mut client = lab.client().await;
    for round in 0..ROUNDS {
        let token = format!("<{number}:{round}>");
        match round % 4 {
            0 => write(&mut client, &format!("SET last {token}\r\n"), "+OK").await,
            1 => write(&mut client, &format!("LPUSH list{number} {token}\r\n"), ":").await,
            2 => {
                let script = format!("return redis.call('SET','last','{token}')");
                let eval = eval_command(&script);
                write(&mut client, &eval, "+OK").await;
            }
            _ => {
                client
                    .send(format!("MULTI\r\nSET last {token}\r\nEXEC\r\n"))
                    .await;
                client.expect("+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n").await;
            }
        }
        record_observation(&lab, &observations, token);
        client.send("GET last\r\n").await;
        if client.read_line().await != "$-1" {
            let seen = client.read_line().await;
            record_observation(&lab, &observations, seen);
        }
    }
}

async fn write(client: &mut Client, command: &str, reply_prefix: &str) {
    client.send(command).await;
    let line = client.read_line().await;
    assert!(line.starts_with(reply_prefix), "{line} to {command}");
}

fn record_observation(lab: &Lab, observations: &Observations, token: String) {
    observations
        .lock()
        .unwrap()
        .push((token, lab.session.hold.committed()));
}

async fn no_client_sees_a_write_before_it_is_committed() {
    let mut lab = Lab::with_threads().await;
    lab.begin_capture().await;
    let lab = Arc::new(lab);
    let base = lab.offset().await;
    let (stream, observations) = (Arc::new(Mutex::new(Vec::new())), Observations::default());
    let done = Arc::new(AtomicBool::new(false));
    let journal = lab
        .env
        .spawn(journal(lab.clone(), base, stream.clone(), done.clone()));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|n| lab.env.spawn(client(lab.clone(), n, observations.clone())))
        .collect();
    for client in clients {
        assert!(
            lab.env.timeout(6 * TIMEOUT, client).await.unwrap().is_some(),
            "a client failed"
        );
    }
    done.store(true, Ordering::Relaxed);
    journal.await.unwrap();

    // Find where each token first appears in the stream. The command that wrote the token can't end before the token's closing `>`.
    let stream = stream.lock().unwrap();
    let mut ends: BTreeMap<String, u64> = BTreeMap::new();
    for (at, byte) in stream.iter().enumerate() {
        if *byte == b'>'
            && let Some(begin) = stream[..at].iter().rposition(|b| *b == b'<')
        {
            let token = String::from_utf8_lossy(&stream[begin..=at]).into_owned();
            ends.entry(token).or_insert(at as u64 + 1);
        }
    }
    let observations = observations.lock().unwrap();
    assert!(observations.len() > CLIENTS * ROUNDS);
    for (token, committed) in observations.iter() {
        let end = ends.get(token).map(|end| base.advance(*end));
        assert!(
            end.is_some_and(|end| end <= *committed),
            "a client was told of {token}, which ends at {end:?}, when {committed} was committed"
        );
    }
}

crate::mode::in_both_modes! {
    no_client_sees_a_write_before_it_is_committed,
}
