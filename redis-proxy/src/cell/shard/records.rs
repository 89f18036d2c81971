//! Reads the dataset's slot records from the nodes, and changes the shard's own record.

mod follow;

use super::{Failure, ShardCell, announced};
use crate::cell::service::standbys::REPORT_AGE_MAX;
use crate::session::upstream::remedy::REACH_THE_NODES;
use redoubt_client::{Freshness, WriterError};
use redoubt_env::planted;
use redoubt_shards::{Change, Master, SlotMap, SlotRecord};
use redoubt_types::Epoch;
use redoubt_types::warning::{Topic, Warning};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The bounds of the pause between two looks at the standbys. The pause grows, because a shard's cells usually start together.
const STANDBYS_PAUSE_MIN: Duration = Duration::from_millis(200);
const STANDBYS_PAUSE_MAX: Duration = Duration::from_secs(2);
const STANDBYS_MAX: usize = 8;

impl ShardCell {
    /// Reads the slot map, and adds it to the routes.
    pub(super) async fn fetch(&self, freshness: Freshness<'_>) -> Result<SlotMap, WriterError> {
        let map = self.client.slot_map(freshness, DEADLINE).await?;
        self.routes.send_if_modified(|routes| routes.merge(&map, &[]));
        Ok(map)
    }

    /// Returns the newest known record of this shard.
    pub(crate) fn record(&self) -> SlotRecord {
        let routes = self.routes.borrow();
        routes.map().record(self.journal()).cloned().unwrap_or_default()
    }

    /// Returns this shard's record, as a quorum confirms it.
    pub(crate) async fn read_own_record(&self) -> Result<SlotRecord, Failure> {
        let journal = self.journal();
        let no_shard = || {
            Failure::Refused(format!(
                "there is no shard {journal}: check --journal, or run `redoubt shards create` or `add`"
            ))
        };
        match self.fetch(Freshness::Confirmed(journal)).await {
            Ok(map) if map.unavailable.contains(journal) => Err(Failure::Interrupted(
                "no majority of the journal nodes confirms which slots the shard owns".to_owned(),
            )),
            Ok(map) => map.record(journal).cloned().ok_or_else(no_shard),
            Err(WriterError::Refused {
                reason: redoubt_client::Reason::UnknownJournal,
                ..
            }) => Err(no_shard()),
            Err(error) => Err(error.into()),
        }
    }

    /// Commits changes until `next` returns none for the record. Waits for an unavailable journal, because a change may have been committed.
    pub(super) async fn commit(
        &self,
        epoch: Epoch,
        next: impl Fn(&SlotRecord) -> Option<Change>,
    ) -> Result<(), WriterError> {
        loop {
            let record = self.record();
            let Some(change) = next(&record) else {
                return Ok(());
            };
            match self
                .client
                .change_shard(Some(epoch), record.revision, &change, DEADLINE)
                .await
            {
                Ok(shard) => drop(self.routes.send_if_modified(|routes| routes.insert(shard))),
                Err(WriterError::Unavailable(_)) => self.env.sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Records this cell as the master, and returns the secret of its links.
    pub(crate) async fn begin(&self, epoch: Epoch) -> Result<String, Failure> {
        let record = self.read_own_record().await?;
        let cluster = self.client.cluster().ok_or_else(|| {
            Failure::Interrupted("no journal node has told the proxy its cluster id yet".to_owned())
        })?;
        let may_be_outdated = match record.master {
            Some(master) => master.cluster != cluster,
            None => {
                record.revision > 1
                    && !matches!(self.client.describe_with_region(DEADLINE).await, Ok((_, None)))
            }
        };
        if may_be_outdated {
            // A recovery may have taken this record back to a time when it had slots that another shard has now (S16). A former mirror
            // may have such slots too (R9).
            if let Some(journal) = self.fetch(Freshness::AllConfirmed).await?.unavailable.first() {
                return Err(Failure::Interrupted(format!(
                    "after a recovery or a change of regions, every shard must confirm its slots, but no quorum answers for journal {journal}"
                )));
            }
        }
        self.disown_superseded(epoch).await?;
        let secret = String::from_iter(self.env.random_bytes::<32>().map(|byte| format!("{byte:02x}")));
        let master = Master {
            epoch,
            cluster,
            cell: self.address.clone(),
            link_address: self.link_address.clone(),
            secret,
        };
        self.commit(epoch, |record| {
            (record.master.as_ref() != Some(&master)).then(|| Change::Begin(master.clone()))
        })
        .await?;
        Ok(master.secret)
    }

    /// Gives up the slots that have had a later owner.
    pub(super) async fn disown_superseded(&self, epoch: Epoch) -> Result<(), WriterError> {
        self.commit(epoch, |_| {
            let slots = self.routes.borrow().map().superseded(self.journal());
            (!slots.is_empty() && !planted::on("s16_earlier_owner_keeps_its_slots"))
                .then_some(Change::Disown(slots))
        })
        .await
    }

    /// Keeps the record's list of standbys equal to the cells that report to the leader, for ever.
    pub(super) async fn list_standbys(&self, epoch: Epoch) {
        let (mut pause, mut retry) = (STANDBYS_PAUSE_MIN, self.env.retry());
        loop {
            let reports = self
                .client
                .status()
                .await
                .into_iter()
                .flat_map(|(_, status)| status)
                .flat_map(|status| status.cells);
            let alive = reports.filter(|(cell, age)| *age < REPORT_AGE_MAX && !cell.address.is_empty());
            let mut cells = Vec::from_iter(
                alive.map(|(cell, _)| announced(&cell.name, &cell.address, &cell.tls_address)),
            );
            // A new leader has no reports yet.
            if cells.contains(&self.address) {
                cells.retain(|cell| cell.address != self.address.address);
                cells.sort();
                cells.dedup();
                cells.truncate(STANDBYS_MAX);
                let listed = self.commit(epoch, |record| {
                    (record.standbys != cells).then(|| Change::Standbys(cells.clone()))
                });
                match listed.await {
                    Ok(_) => retry.succeeded(),
                    Err(error) => {
                        let cause =
                            format!("can't update the list of standbys for Redis Cluster clients: {error}");
                        retry.failed(self.env.now(), Warning::new(Topic::Nodes, cause, REACH_THE_NODES));
                    }
                }
            }
            self.env.sleep(pause).await;
            pause = (pause + pause / 4).min(STANDBYS_PAUSE_MAX);
        }
    }
}
