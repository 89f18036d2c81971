//! Reads the operator's records of its instances. With them, `status`, `health` and the page give the same verdict as the operator.

use redoubt_client::{Client, ListedJournal, Recovery};
use redoubt_dataset::{Listing, Needs};
use redoubt_env::Env;
use redoubt_store::Reader;
use redoubt_types::JournalName;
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
    /// Returns the needs of a declared instance. Any other journal needs `standbys`.
    pub(crate) fn needs(&self, journal: &JournalName, standbys: usize) -> Needs<'_> {
        match self.0.get(journal.as_str()) {
            Some(instance) => Needs::Declared(instance.containers.values().sum(), &instance.replay),
            None => Needs::Standbys(standbys),
        }
    }

    pub(crate) fn virtual_ips(&self, journal: &str) -> Vec<IpAddr> {
        let instance = self.0.get(journal);
        let addresses = instance.iter().flat_map(|instance| &instance.server.addresses);
        addresses.map(|address| address.ip).collect()
    }
}

/// Follows the operator's journal. A later read fetches only the changes.
#[derive(Default)]
pub(crate) struct DeclaredReader {
    /// The reader, with the recovery whose old nodes it avoids.
    store: Option<(Reader, Option<Recovery>)>,
    latest: Declared,
}

impl DeclaredReader {
    /// Returns the declared instances. If the operator's journal can't be read, returns the result of the last read.
    pub(crate) async fn read(&mut self, env: &Env, nodes: &Client, listing: &Listing) -> &Declared {
        self.store.take_if(|(_, avoided)| *avoided != listing.recovery);
        let (store, _) = self.store.get_or_insert_with(|| {
            let recovered = listing.recovery.as_ref().map(|it| nodes.without_old_nodes(it));
            (
                Reader::new(env, recovered.as_ref().unwrap_or(nodes)),
                listing.recovery.clone(),
            )
        });
        let is_readable = |journal: &ListedJournal| {
            journal.name.as_str() == redoubt_store::JOURNAL && journal.leader().is_some()
        };
        if listing.journals().iter().any(is_readable)
            && let Ok(entries) = store.read(READ_DEADLINE).await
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
