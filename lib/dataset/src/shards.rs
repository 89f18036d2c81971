//! Creates, adds and removes shards, and assigns slots that have two owners or none.

use crate::moves::Report;
use crate::{Dataset, Error, Progress, check};
use redoubt_client::{Client, ClientError, JournalList, Reason, leader_among};
use redoubt_shards::{Change, SlotMap, Slots};
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_types::{JournalName, Offset, Quota};
use redoubt_verdict::{Facts, archived_end};

impl Dataset {
    /// Creates one shard for each item of `slots`, numbered from 1: see [`crate::plan::even_split`]. Returns whether any shard was missing.
    /// A journal that exists keeps its quota.
    ///
    /// # Errors
    /// Changes nothing when a slot would have two owners or none, when the dataset exists with other slots, or when a journal is in use.
    pub async fn create(&self, slots: &[Slots], quota: Quota) -> Result<bool, Error> {
        self.create_all(slots, quota, false).await
    }

    /// Like [`Dataset::create`], for a restore or an adoption. No new cell serves these shards before that command ends (S18).
    ///
    /// # Errors
    /// The same as for [`Dataset::create`].
    pub async fn create_loading(&self, slots: &[Slots]) -> Result<bool, Error> {
        self.create_all(slots, Quota::default(), true).await
    }

    /// Lets cells serve a restored dataset. All shards MUST have their keys.
    ///
    /// # Errors
    /// When a shard's journal has no quorum.
    pub async fn finish_loading(&self) -> Result<(), Error> {
        while let Some(shard) = self
            .map()
            .await?
            .shards
            .iter()
            .find(|shard| shard.record.is_loading)
        {
            self.change(shard, &Change::Loaded).await?;
        }
        Ok(())
    }

    async fn create_all(&self, slots: &[Slots], quota: Quota, is_loading: bool) -> Result<bool, Error> {
        let mut wanted = Vec::new();
        for (number, slots) in (1..).zip(slots) {
            wanted.push((self.shard_name(number)?, slots.clone()));
        }
        let map = self.map().await?;
        check::creation(&map, &wanted, is_loading)?;
        wanted.retain(|(journal, _)| map.record(journal).is_none());
        let missing = Vec::from_iter(wanted.iter().map(|(journal, _)| journal.clone()));
        self.check_unused(&missing).await?;
        for (journal, slots) in &wanted {
            let client = self.create_journal(journal, quota).await?;
            self.create_shard(&client, slots, is_loading).await?;
        }
        Ok(!wanted.is_empty())
    }

    /// Adds a shard without slots, unless it exists. It gets the first shard's quota, users and parameters.
    ///
    /// # Errors
    /// When the dataset does not exist, the shard is being removed, or the journal is in use.
    pub async fn add(&self, number: u32) -> Result<JournalName, Error> {
        let (journal, map) = (self.shard_name(number)?, self.map().await?);
        check::not_loading(&map)?;
        if map.record(&journal).is_some() {
            check::target(&map, &journal)?;
            return Ok(journal);
        }
        let first = map
            .shards
            .iter()
            .find(|shard| !shard.record.is_retired)
            .ok_or_else(|| self.unknown())?;
        if self.is_mirror(&map).await? {
            return Err(self.mirror_refusal());
        }
        self.check_unused(std::slice::from_ref(&journal)).await?;
        let quota = self
            .journals()
            .await?
            .get(&first.journal)
            .map(|listed| listed.quota);
        let model = self.client(first).settings(self.patience).await?;
        let client = self.create_journal(&journal, quota.unwrap_or_default()).await?;
        // The settings come first, so that no cell ever serves the shard without them.
        let copy = client.change_settings(None, self.patience, |settings| {
            let differs = (settings.is_on, &settings.entries) != (model.is_on, &model.entries);
            (settings.is_on, settings.entries) = (model.is_on, model.entries.clone());
            // A proxy turns on the settings of a journal that has never stored any.
            differs || (settings.revision == 0 && model.revision > 0)
        });
        copy.await?;
        self.create_shard(&client, &Slots::default(), false).await?;
        Ok(journal)
    }

    /// Makes a shard without slots refuse all later moves, and waits until no record's move names it. Its journal may then be deleted.
    ///
    /// # Errors
    /// When the journal is no shard, owns slots, or takes part in a move that does not end.
    pub async fn retire(&self, journal: &JournalName) -> Result<(), Error> {
        let since = self.env.now();
        loop {
            let map = self.snapshot().await?;
            let shard = check::shard(&map, journal)?;
            if check::is_in_move(&map, journal) {
                self.pause(
                    since,
                    format!("{journal} is still sending or receiving slots: see `redoubt shards list`"),
                )
                .await?;
            } else if shard.record.slots.is_empty() && !self.is_source(shard).await? {
                // Only its source can change a mirror's record.
                return Ok(());
            } else if shard.record.is_retired {
                return self.wait_for_mirrors(&[shard], &|_| ()).await;
            } else {
                self.change(shard, &Change::Retire).await?;
            }
        }
    }

    /// Waits until the shard's archive has the present tail. A restore to an earlier moment needs those writes after the shard is removed.
    /// Unless `needs_archive`, the wait also ends if no replay reports an archive.
    ///
    /// # Errors
    /// When the patience ends.
    pub async fn wait_for_archive(
        &self,
        journal: &JournalName,
        needs_archive: bool,
        report: Report<'_>,
    ) -> Result<(), Error> {
        let tail = check::shard(&self.map().await?, journal)?.tail;
        let why = format!("the archive of {journal} lacks the last writes");
        self.poll(|| async {
            let responses = self.nodes.survey(journal).await.responses;
            // Only the leader has the replays' reports.
            let has_leader = leader_among(&responses).is_some();
            let is_done = match archived_end(&Facts::new(journal, &responses, &[])) {
                Some(end) => end >= tail,
                None => tail == Offset::ZERO || (has_leader && !needs_archive),
            };
            if is_done {
                return Ok(());
            }
            report(Progress::Waiting(why.clone()));
            Err(Error::Unavailable(why.clone()))
        })
        .await
    }

    /// Retires a shard and deletes its journal, if that exists. The shard's cells stop serving. Archives are kept.
    ///
    /// # Errors
    /// The same as for [`Dataset::retire`].
    pub async fn remove(&self, journal: &JournalName) -> Result<(), Error> {
        // Read the number first, so that a later journal of the same name is never deleted.
        let Some(number) = self.journals().await?.get(journal).map(|listed| listed.number) else {
            return Ok(());
        };
        self.retire(journal).await?;
        Ok(self.nodes.delete_journal(journal, number, self.patience).await?)
    }

    /// Makes `journal` the owner of slots that have two owners or none. No keys move, and another owner gives these slots up.
    ///
    /// # Errors
    /// The same as for [`Dataset::check_assignment`], or when another shard has gained some of the slots since the snapshot `planned`.
    pub async fn assign(&self, slots: &Slots, journal: &JournalName, planned: &SlotMap) -> Result<(), Error> {
        while let Some(map) = self.check_assignment(slots, journal).await? {
            check::no_later_owner(&map, planned, slots, journal)?;
            let shard = check::shard(&map, journal)?;
            let change = Change::Assign(slots.clone(), map.next_generation());
            self.change(shard, &change).await?;
        }
        Ok(())
    }

    /// Returns the snapshot that allows [`Dataset::assign`], or `None` if `journal` serves the slots already.
    ///
    /// # Errors
    /// When a slot has one owner or is moving, or when the assignment would discard keys without need.
    pub async fn check_assignment(
        &self,
        slots: &Slots,
        journal: &JournalName,
    ) -> Result<Option<SlotMap>, Error> {
        let map = self.snapshot().await?;
        if map.served_by(journal).covers(slots) {
            return Ok(None);
        }
        check::assignment(&map, slots, journal)?;
        self.check_copied_keys(&map, slots, journal).await?;
        Ok(Some(map))
    }

    /// Checks that all these journals can become shards.
    ///
    /// # Errors
    /// When a journal has had a writer, or the nodes would carry too many journals.
    pub async fn check_unused(&self, journals: &[JournalName]) -> Result<(), Error> {
        let list = self.journals().await?;
        let mut count = list
            .journals
            .iter()
            .filter(|listed| !listed.name.is_default())
            .count();
        for journal in journals {
            if list.get(journal).is_none() {
                count += 1;
            } else if self
                .nodes
                .of_journal(journal)
                .describe(self.patience)
                .await?
                .writer
                .epoch
                .is_some()
            {
                return Err(Error::Refused(format!(
                    "journal {journal} has had a writer (a proxy has served it), and only an unused journal can become a shard"
                )));
            }
        }
        match count > JOURNALS_MAX {
            true => Err(Error::Refused(format!(
                "with the new shards, the nodes would exceed their limit of {JOURNALS_MAX} journals"
            ))),
            false => Ok(()),
        }
    }

    pub(crate) fn unknown(&self) -> Error {
        Error::Refused(format!(
            "there is no dataset {}: see `redoubt shards list`",
            self.name
        ))
    }

    async fn journals(&self) -> Result<JournalList, Error> {
        let list = Some(self.nodes.journals(self.patience).await?).filter(|list| list.confirmed);
        list.ok_or_else(|| Error::Unavailable("no quorum confirms the list of journals".to_owned()))
    }

    async fn create_journal(&self, journal: &JournalName, quota: Quota) -> Result<Client, Error> {
        self.nodes.create_journal(journal, quota, self.patience).await?;
        let client = self.nodes.of_journal(journal);
        self.poll(|| async {
            match client.describe(self.patience).await {
                // The nodes have not created their copies yet.
                Err(ClientError::Refused {
                    reason: Reason::UnknownJournal,
                    ..
                }) => Err(Error::Unavailable(format!(
                    "journal {journal} was created, but is not ready yet"
                ))),
                described => Ok(described?),
            }
        })
        .await?;
        Ok(client)
    }

    async fn create_shard(&self, client: &Client, slots: &Slots, is_loading: bool) -> Result<(), Error> {
        let create = if is_loading {
            Change::CreateLoading
        } else {
            Change::Create
        };
        let shard = client
            .change_shard(None, 0, &create(slots.clone()), self.patience)
            .await?;
        match shard.record.slots == *slots && shard.record.is_loading == is_loading {
            true => Ok(()),
            false => Err(Error::Refused(format!(
                "another command has meanwhile created the shard {} differently: see `redoubt shards list`",
                shard.journal
            ))),
        }
    }
}
