//! Reads the operators' store while the faults go on. Fails if a task begins twice or ends twice.

use super::Instance;
use crate::cluster::admin::client_of;
use crate::cluster::{Journal, addresses};
use crate::machine;
use crate::simulation::fail;
use redoubt_client::{Client, TailError, TailEvent};
use redoubt_env::Env;
use redoubt_resp::stream::commands;
use redoubt_types::{JournalName, Offset};
use std::collections::BTreeSet;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// The tasks that the director has seen in the store's stream. The director misses a task if a trim removes the task's entries before the
/// director reads them.
#[derive(Default)]
pub(crate) struct Tasks {
    /// The end of the stream that has been read.
    pub(crate) end: Offset,
    pub(crate) begun: BTreeSet<u64>,
    ended: BTreeSet<u64>,
    /// When a task last began or ended.
    pub(crate) changed_at: Duration,
}

impl Tasks {
    fn note(&mut self, key: &str, value: &str) {
        let number = |prefix| key.strip_prefix(prefix)?.parse::<u64>().ok();
        if let Some(task) = number("task/")
            && (self.ended.contains(&task) || !self.begun.insert(task))
        {
            fail(&format!("a task begins twice: {value}"));
        }
        if let Some(task) = number("event/") {
            if !self.ended.insert(task) {
                fail(&format!("a task has two events: {value}"));
            }
            if value.contains("the master belongs in") && value.contains(r#""result":"done""#) {
                machine::count("an operator moves the master");
            }
        }
        if number("task/").or(number("event/")).is_some() {
            self.changed_at = machine::clock::now();
        }
        if key == "redoubt-store:epoch" && !self.begun.is_subset(&self.ended) {
            machine::count("an operator finds an open task");
        }
    }
}

/// Keeps the tasks of `instance` and the order of its operators up to date.
pub(super) async fn follow(env: Env, journal: &Journal, instance: &Instance) {
    let store = JournalName::parse(redoubt_store::JOURNAL).expect("the name is valid");
    loop {
        let endpoints = addresses(journal.members);
        let client = client_of(&env, endpoints.clone(), &store);
        let members_change = async {
            while endpoints == addresses(journal.members) {
                put_holder_first(&client, instance).await;
                env.sleep(RETRY_PAUSE).await;
            }
        };
        let error = tokio::select! {
            biased;
            () = members_change => continue,
            error = read(&client, instance) => error,
        };
        match error {
            TailError::BeforeBeginning { beginning } => instance.tasks.lock().end = beginning,
            TailError::BeyondEnd { .. } | TailError::Forked { .. } => {
                fail(&format!(
                    "the operators' store takes back committed bytes: {error}"
                ));
            }
            _ => env.sleep(RETRY_PAUSE).await,
        }
    }
}

async fn put_holder_first(client: &Client, instance: &Instance) {
    if let Ok(store) = client.describe(RETRY_PAUSE).await {
        let mut operators = instance.operators.lock();
        operators.sort_by_key(|operator| operator.name != store.writer.holder_name);
    }
}

async fn read(client: &Client, instance: &Instance) -> TailError {
    let from = instance.tasks.lock().end;
    let mut tail = client.tail(from, true);
    loop {
        let entry = match tail.next().await {
            Ok(TailEvent::Entry(entry)) => entry,
            Ok(_) => continue,
            Err(error) => return error,
        };
        let mut tasks = instance.tasks.lock();
        tasks.end = entry.start.advance(entry.bytes.len() as u64);
        // The transactions of one small instance need no fragments.
        for command in commands(&entry.bytes) {
            if let [b"SET", key, value] = command.expect("an entry holds whole commands").args[..] {
                tasks.note(&String::from_utf8_lossy(key), &String::from_utf8_lossy(value));
            }
        }
    }
}
