//! Finds out where each master is, by polling voters: journal nodes or Sentinels. An *authority* is a set of voters and the question that
//! they are asked. Virtual IPs with the same authority share its connections.

mod journal;
mod polls;
mod resolver;
mod sentinel;
mod store;

use crate::Settings;
use crate::decide::{Verdict, tally};
use crate::network::Network;
use journal::WriterWatch;
use redoubt_env::Env;
use redoubt_types::{BootTime, JournalName};
use sentinel::SentinelWatch;
use std::collections::{BTreeMap, BTreeSet};
use store::StoreWatch;

/// The source that knows where a master is: a set of voters, and the question to ask them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// The `host:port` of every journal node or Sentinel. Majorities are counted among these.
    pub voters: Voters,
    /// The question that the voters are asked.
    pub question: Question,
}

type Voters = BTreeSet<String>;

/// How the voters decide whether the master is on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The master is here if the writer of this journal has the host's name.
    Writer(JournalName),
    /// The master is here if the Sentinels report one of the host's own addresses for the master with this name.
    Sentinel(String),
    /// The master is here if this key of the operator's store holds the host's name.
    Store(String),
}

/// The authorities that are being polled.
#[derive(Default)]
pub(crate) struct Watches {
    groups: BTreeMap<Voters, Group>,
}

/// The polls of one set of voters, for all questions.
#[derive(Default)]
struct Group {
    writers: BTreeMap<JournalName, WriterWatch>,
    sentinels: BTreeMap<String, SentinelWatch>,
    store: Option<StoreWatch>,
}

impl Watches {
    /// Polls exactly these authorities from now on. An authority that was already polled keeps its connections and responses.
    pub(crate) fn set<'a>(
        &mut self,
        env: &Env,
        settings: &Settings,
        authorities: impl Iterator<Item = &'a Authority>,
    ) {
        let mut before = std::mem::take(&mut self.groups);
        let (host, password) = (&settings.host, settings.sentinel_password.as_deref());
        for Authority { voters, question } in authorities {
            let old = before.entry(voters.clone()).or_default();
            let new = self.groups.entry(voters.clone()).or_default();
            match question {
                Question::Writer(journal) => {
                    let start = || WriterWatch::start(env, voters, journal, host);
                    let watch = || old.writers.remove(journal).unwrap_or_else(start);
                    new.writers.entry(journal.clone()).or_insert_with(watch);
                }
                Question::Sentinel(master) => {
                    let start = || SentinelWatch::start(env, voters, master, password);
                    let watch = || old.sentinels.remove(master).unwrap_or_else(start);
                    new.sentinels.entry(master.clone()).or_insert_with(watch);
                }
                Question::Store(_) => {
                    let start = || StoreWatch::start(env, voters, host);
                    let watch = || old.store.take().unwrap_or_else(start);
                    new.store.get_or_insert_with(watch);
                }
            }
        }
    }

    /// Counts the latest votes of an authority's voters, and returns the result.
    pub(crate) fn verdict(&mut self, authority: &Authority, network: &Network, now: BootTime) -> Verdict {
        let votes = self.groups.get_mut(&authority.voters).and_then(|group| {
            Some(match &authority.question {
                Question::Writer(journal) => group.writers.get_mut(journal)?.votes(now),
                Question::Sentinel(master) => group.sentinels.get(master)?.votes(network, now),
                Question::Store(key) => group.store.as_ref()?.votes(key, now),
            })
        });
        tally(&votes.unwrap_or_default())
    }
}
