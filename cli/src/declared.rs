//! Reads the operator's records of its instances. With them, `status`, `health` and the page give the same verdict as the operator.

use redoubt_client::{Client, ListedJournal};
use redoubt_env::Env;
use redoubt_store::Reader;
use redoubt_verdict::Facts;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const RECORDS: &str = "instance/";
const READ_DEADLINE: Duration = Duration::from_secs(2);

/// The declared instances, by the name of their journal.
#[derive(Clone, Default)]
pub(crate) struct Declared(BTreeMap<String, Instance>);

#[derive(Deserialize)]
struct Record {
    instance: Instance,
}

#[derive(Clone, Deserialize)]
struct Instance {
    name: String,
    journal: bool,
    /// The number of containers in each cluster.
    containers: BTreeMap<String, usize>,
    server: Server,
    replay: BTreeMap<String, String>,
}

#[derive(Clone, Deserialize)]
struct Server {
    addresses: Vec<Address>,
}

#[derive(Clone, Deserialize)]
struct Address {
    ip: IpAddr,
}

impl Declared {
    /// Adds a declared instance's needs to `facts`. They replace `--standbys`.
    pub(crate) fn add_needs(&self, facts: &mut Facts<'_>) {
        if let Some(instance) = self.0.get(facts.journal.as_str()) {
            facts.declare(instance.containers.values().sum(), &instance.replay);
        }
    }

    pub(crate) fn virtual_ips(&self, journal: &str) -> Vec<IpAddr> {
        let instance = self.0.get(journal);
        let addresses = instance.iter().flat_map(|instance| &instance.server.addresses);
        addresses.map(|address| address.ip).collect()
    }
}

/// Follows the operator's journal. A later read fetches only the changes.
pub(crate) struct DeclaredReader {
    store: Reader,
    latest: Declared,
}

impl DeclaredReader {
    pub(crate) fn new(env: &Env, nodes: &Client) -> DeclaredReader {
        DeclaredReader {
            store: Reader::new(env, nodes),
            latest: Declared::default(),
        }
    }

    /// Returns the declared instances. If the operator's journal can't be read, returns the result of the last read.
    pub(crate) async fn read(&mut self, listed: &[ListedJournal]) -> &Declared {
        let is_readable = |journal: &ListedJournal| {
            journal.name.as_str() == redoubt_store::JOURNAL && journal.leader().is_some()
        };
        if listed.iter().any(is_readable)
            && let Ok(entries) = self.store.read(READ_DEADLINE).await
        {
            let records = entries.iter().filter(|(key, _)| key.starts_with(RECORDS));
            let instances =
                records.filter_map(|(_, value)| Some(serde_json::from_str::<Record>(value).ok()?.instance));
            let journaled = instances.filter(|found| found.journal);
            self.latest = Declared(journaled.map(|found| (found.name.clone(), found)).collect());
        }
        &self.latest
    }
}
