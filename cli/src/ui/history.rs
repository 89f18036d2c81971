//! Polls the events and the bases of one journal, for the time line.

use super::poller::Results;
use crate::events::describe_event;
use redoubt_client::{Client, JournalEvent};
use redoubt_env::Env;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Base, Offset};
use serde_json::{Value, json};
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);

/// Polls for ever. A part that no node answers is null.
pub(super) async fn poll(env: Env, journal: Client, results: Results<Value>) {
    loop {
        // Ask for all events each time, because the numbers restart if the journal is created again. A node keeps only a thousand.
        let (mut events, mut last_server) = (Vec::new(), String::new());
        let reading = journal.events(0, false, |event| {
            events.push(event_json(&event, &mut last_server));
            true
        });
        let (read, bases) = tokio::join!(env.timeout(RPC_DEADLINE * 3, reading), journal.bases());
        results.send_replace(Some(json!({
            "events": matches!(read, Ok(Ok(()))).then_some(events),
            "restorable": bases.ok().map(|(bases, beginning)| restorable(&bases, beginning)),
        })));
        env.sleep(PAUSE).await;
    }
}

fn event_json(event: &JournalEvent, last_server: &mut String) -> Value {
    let (kind, cell, message) = describe_event(&event.what, last_server);
    let (at_ms, epoch) = (event.at.ms(), event.epoch.map(|epoch| epoch.get()));
    json!({ "number": event.number, "at_ms": at_ms, "epoch": epoch, "kind": kind, "cell": cell, "message": message })
}

/// A restore starts from the empty journal if nothing is trimmed, or from a base whose following stream still exists.
fn restorable(bases: &[Base], beginning: Offset) -> Value {
    let usable = bases.iter().filter(|base| base.at() >= beginning);
    let usable =
        usable.map(|base| json!({ "at_ms": base.captured.ms(), "bytes": base.bytes, "keys": base.keys }));
    json!({ "from_first_write": beginning == Offset::ZERO, "bases": Vec::from_iter(usable) })
}
