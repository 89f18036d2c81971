//! Holds the state that a replay keeps from one compaction to the next.

use super::candidates::Candidate;
use super::error::CompactionError;
use super::evidence::{Content, Evidence, Stamp};
use super::findings::{Difference, Findings};
use super::live_replica::LiveDataset;
use super::notes::Notes;
use super::servers::servers;
use crate::config::CompactionConfig;
use crate::master::Shared;
use crate::scratch::{RdbContent, ScratchError};
use redoubt_env::Task;
use redoubt_env::blocking::lock;
use redoubt_env::files::{Mode, read_small, remove_if_present};
use redoubt_types::warning::with_remedy;
use redoubt_types::{BootTime, HolderId};
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

const ADDRESS_BYTES_MAX: usize = 1024;

/// This replay's knowledge of its cell's standby.
#[derive(Default)]
pub(super) struct Standby {
    /// The standby is qualified while it has this stamp.
    pub(super) qualified: Option<Stamp>,
    /// Whether its last RDB showed that only a scratch server can make a base.
    pub(super) needs_scratch: bool,
    /// When the replay last gave it a full sync in order to qualify it.
    pub(super) reloaded_at: Option<BootTime>,
    /// When the replay declined its last turn for lack of a standby.
    pub(super) declined_at: Option<BootTime>,
}

/// A replay that may compact.
pub(super) struct Compactor {
    pub(super) shared: Arc<Shared>,
    pub(super) config: CompactionConfig,
    pub(super) notes: Notes,
    /// Only its holder runs a scratch server.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// The directory of the values that a repair replaces, and of the file that makes a finding outlast this process.
    pub(super) aside_dir: Option<PathBuf>,
    /// The content of that file, if it exists.
    stored_fault: Mutex<Option<String>>,
    /// The last write of that file.
    storing: Mutex<Option<Task<()>>>,
    standby: Mutex<Standby>,
    findings: Mutex<Findings>,
}

impl Compactor {
    pub(super) fn new(
        shared: Arc<Shared>,
        config: CompactionConfig,
        aside_dir: Option<PathBuf>,
        holder: HolderId,
    ) -> Self {
        Compactor {
            shared,
            config,
            notes: Notes::new(holder),
            turn: tokio::sync::Mutex::default(),
            aside_dir,
            stored_fault: Mutex::default(),
            storing: Mutex::default(),
            standby: Mutex::default(),
            findings: Mutex::default(),
        }
    }

    /// Never hold the guard across an await.
    pub(super) fn standby(&self) -> MutexGuard<'_, Standby> {
        lock(&self.standby)
    }

    /// Whether a server with this stamp is qualified.
    pub(super) fn qualifies(&self, stamp: Option<&Stamp>) -> bool {
        let is_known = stamp.is_some() && self.standby().qualified.as_ref() == stamp;
        is_known || redoubt_env::planted::on("h19_every_standby_is_qualified")
    }

    /// Describes the RDB of a server that had `stamp` when it forked.
    pub(super) fn evidence(&self, rdb: &RdbContent, stamp: Option<&Stamp>) -> Evidence {
        Evidence {
            content: Content::of(rdb),
            is_qualified: self.qualifies(stamp),
        }
    }

    /// Returns the text of `error` with its remedy. If it shows a command that fails, that becomes a finding.
    pub(super) fn explain(&self, error: &CompactionError) -> String {
        if let CompactionError::Scratch(ScratchError::Failed(failed)) = error {
            self.change_findings(|findings| findings.failure = Some((failed.from, failed.to_string())));
        }
        let (why, user) = (
            error.to_string(),
            self.config.auth.as_ref().and_then(|auth| auth.user.as_deref()),
        );
        error
            .remedy(user)
            .map_or(why.clone(), |remedy| with_remedy(&why, &remedy))
    }

    pub(super) fn findings(&self) -> Findings {
        lock(&self.findings).clone()
    }

    /// Changes the findings, and reports them.
    pub(super) fn change_findings(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = lock(&self.findings);
        let before = findings.clone();
        change(&mut findings);
        if findings.warnings() != before.warnings() {
            self.shared.show_findings(findings.warnings());
        }
        drop(findings);
        self.store_fault();
    }

    /// Records that the `master` differs. Without a `detail`, a further comparison names the keys.
    pub(super) fn record_difference(&self, master: &Candidate, live: &LiveDataset, detail: Option<String>) {
        let (address, replid, at) = (master.address.clone(), live.replid, live.at);
        tracing::error!(
            "{master} differs from the journal at offset {at}: {}",
            detail.as_deref().unwrap_or("its digest differs")
        );
        self.change_findings(|findings| {
            (findings.needs_comparison, findings.uncompared) = (detail.is_none(), None);
            let known = findings.difference.take().and_then(|it| it.detail);
            let detail = detail.or(known);
            findings.difference = Some(Difference {
                address,
                replid,
                at,
                detail,
            });
        });
        self.notes.ask_for_comparison(false);
        // A lone server has the only data that can serve.
        if self.shared.upstreams().len() > 1 {
            self.shared.registry().differing_master = Some(master.address.clone());
        }
        self.store_fault();
    }

    /// Records that the master equals the journal.
    pub(super) fn record_match(&self) {
        if let Some(master) = servers(&self.shared).master() {
            self.shared.registry().forget_differing(&master.address);
        }
        self.change_findings(Findings::settle);
        self.notes.ask_for_comparison(false);
    }

    /// Records that a compaction has found `server` equal to the journal.
    pub(super) fn record_compaction_match(&self, server: &Candidate) {
        if server.is_master {
            self.record_match();
            self.change_findings(|findings| findings.matched_at = Some(self.shared.env.now()));
        }
    }

    /// The file exists while this replay has a finding, and holds the address of a master that differs.
    fn fault_file(&self) -> Option<PathBuf> {
        let cluster = self.shared.client.cluster()?;
        Some(self.aside_dir.as_ref()?.join(format!("compare-master-{cluster}")))
    }

    /// Continues with the finding that an earlier process had when it ended. The master is then compared at once.
    pub(super) async fn load_fault(&self) {
        let Some(path) = self.fault_file() else { return };
        let env = &self.shared.env;
        let read = env.on_optional_file(&path, |env, path| {
            read_small(&**env.files(), path, ADDRESS_BYTES_MAX)
        });
        let Ok(address) = read.await else { return };
        let address = String::from_utf8_lossy(&address).into_owned();
        *lock(&self.stored_fault) = Some(address.clone());
        if !address.is_empty() {
            self.shared.registry().differing_master = Some(address.clone());
            // The server may have connected already.
            self.shared.expel(&address);
        }
        self.change_findings(|findings| findings.needs_comparison = true);
    }

    /// Begins to bring the file up to date.
    pub(super) fn store_fault(&self) {
        let Some(path) = self.fault_file() else { return };
        let (findings, master) = (self.findings(), self.shared.registry().differing_master.clone());
        let fault = master.or((findings.has_fault() || findings.needs_comparison).then(String::new));
        if std::mem::replace(&mut *lock(&self.stored_fault), fault.clone()) == fault {
            return;
        }
        let storing = self.shared.env.write_in_background(&path, move |env, path| {
            let files = env.files();
            let stored = remove_if_present(&**files, path).and_then(|()| match fault {
                Some(address) => files
                    .open(path, Mode::CreateNew)?
                    .write_at(&[IoSlice::new(address.as_bytes())], 0)
                    .map(drop),
                None => Ok(()),
            });
            if let Err(error) = stored {
                tracing::warn!(
                    "can't update {}, so a restart may hide a finding until the next comparison: {error}",
                    path.display()
                );
            }
        });
        *lock(&self.storing) = Some(storing);
    }
}
