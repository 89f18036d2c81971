//! Finds where `redoubt tail` starts in a journal, waits for the journal's events, and writes the output.

use crate::args::Window;
use crate::failure::Failure;
use redoubt_client::{Client, Description, TailError, TailEvent, Tailer};
use redoubt_env::Env;
use redoubt_types::limits::ENTRY_PAYLOAD_BYTES_ACCEPTED;
use redoubt_types::{Offset, WallTime};
use std::io::{self, Write};
use std::time::Duration;

/// The time limit for the journal to report its position.
const DESCRIBE_WAIT: Duration = Duration::from_secs(10);

/// Returns the journal's description, and the offset from which commands are printed. If `window` names no start, that is the journal's
/// tail with `follow`, and its beginning without.
///
/// # Errors
/// When no quorum confirms the tail, or the window starts outside the journal.
pub(super) async fn start(client: &Client, window: Window) -> Result<(Description, Offset), Failure> {
    let journal = describe(client, DESCRIBE_WAIT).await?;
    let (beginning, tail) = (journal.beginning, journal.position.tail);
    let from = match (window.from, window.since) {
        (Some(from), _) => from,
        (None, Some(since)) => search_start(client, since, beginning).await?,
        (None, None) if window.follow => tail,
        (None, None) => beginning,
    };
    if from > tail {
        return Err(Failure::failed(format!(
            "offset {from} lies beyond the journal's confirmed tail {tail}"
        )));
    }
    if from < beginning {
        return Err(Failure::failed(format!(
            "offset {from} lies before the journal's beginning {beginning}"
        )));
    }
    Ok((journal, from))
}

/// Waits for the next event. With `follow`, it waits through any outage.
pub(crate) async fn next_event(
    env: &Env,
    client: &Client,
    events: &mut Tailer,
    follow: bool,
) -> Result<TailEvent, Failure> {
    match follow {
        true => events.next().await.map_err(|e| failure(&e)),
        false => next_or_give_up(env, client, events, DESCRIBE_WAIT).await,
    }
}

async fn describe(client: &Client, wait: Duration) -> Result<Description, Failure> {
    let journal = client.describe(wait).await;
    journal.map_err(|e| Failure::from_client_error("no quorum confirms the journal's tail", &e))
}

/// Waits for the next event while a quorum answers. The tailer alone would retry for ever, even after the nodes have revoked this
/// program's certificate.
async fn next_or_give_up(
    env: &Env,
    client: &Client,
    events: &mut Tailer,
    wait: Duration,
) -> Result<TailEvent, Failure> {
    loop {
        match env.timeout(wait, events.next()).await {
            Ok(event) => return event.map_err(|e| failure(&e)),
            Err(_) => describe(client, wait).await?,
        };
    }
}

/// Returns the offset at which the search for the time `since` starts. This is the offset of the last base (RDB snapshot) that was captured
/// before that time. If there is no such base, returns `beginning`.
async fn search_start(client: &Client, since: WallTime, beginning: Offset) -> Result<Offset, Failure> {
    let bases = client.bases().await;
    let (bases, _) = bases.map_err(|e| Failure::from_client_error("can't list the journal's bases", &e))?;
    let bases = bases
        .iter()
        .filter(|base| base.at() >= beginning)
        .take_while(|base| base.captured < since);
    Ok(bases.map(|base| base.at()).max().unwrap_or(beginning))
}

/// Returns the offset at which reading starts, which is `from` minus the maximum size of an entry. The entry that contains `from` then
/// arrives whole. The printer needs the whole entry to find where each command begins.
pub(crate) fn read_from(from: Offset, beginning: Offset) -> Offset {
    let step = ENTRY_PAYLOAD_BYTES_ACCEPTED as u64;
    beginning.max(Offset::new(from.get().saturating_sub(step)))
}

/// Prints `lines`. Returns `false` if the reader has closed the pipe, as in `| head`.
pub(super) fn print(lines: &str) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(lines.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(Failure::io("write to stdout", &e)),
    }
}

fn failure(error: &TailError) -> Failure {
    Failure::failed(format!("can't read the rest of the journal: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_ends_when_every_node_closes_its_connections() {
        let env = Env::real();
        let mut node = env.net().listen("127.0.0.1:0").await.unwrap();
        let config = redoubt_client::ClientConfig {
            endpoints: vec![node.local_addr()],
            journal: redoubt_types::JournalName::default(),
            cluster: None,
        };
        let _closes = env.spawn(async move { while node.accept().await.is_ok() {} });
        let client = Client::new(env.clone(), config);
        let mut events = client.tail(Offset::ZERO, false);
        let next = next_or_give_up(&env, &client, &mut events, Duration::from_millis(100)).await;
        let message = next.unwrap_err().to_string();
        assert!(message.starts_with("no quorum confirms"), "{message}");
    }

    #[test]
    fn reading_begins_an_entry_earlier() {
        let at = Offset::new;
        assert_eq!(read_from(at(5_000_000), at(0)), at(5_000_000 - 1024 * 1024));
        assert_eq!(read_from(at(10), at(0)), at(0));
        assert_eq!(read_from(at(5_000_000), at(4_999_000)), at(4_999_000));
    }
}
