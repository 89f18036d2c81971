//! Makes reports wait briefly for an election. Healthy nodes move leaders by themselves, and a report must not call that an outage.

use crate::connect::NodeResponse;
use redoubt_client::{Client, ClientError, JournalList, ListedJournal};
use redoubt_env::Env;
use redoubt_types::BootTime;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Limits how long one command waits for elections.
pub(crate) struct ElectionWait<'a> {
    env: &'a Env,
    until: BootTime,
}

impl<'a> ElectionWait<'a> {
    pub(crate) fn new(env: &'a Env) -> Self {
        let until = env.now().plus(WAIT_MAX);
        ElectionWait { env, until }
    }

    /// Pauses and returns `true` if there is time to ask the nodes again.
    pub(crate) async fn pause(&self) -> bool {
        self.env.sleep(POLL_EVERY).await;
        self.env.now() < self.until
    }
}

/// Whether most members of a journal answer, but no member confirms the tail.
pub(crate) fn lacks_confirmation(responses: &[NodeResponse]) -> bool {
    let statuses = responses.iter().filter_map(|(_, status)| status.as_ref().ok());
    let mut descriptions = statuses.clone().filter_map(|status| status.description.as_ref());
    !descriptions.any(|description| description.confirmed)
        && is_majority(statuses.map(|status| status.members.len()))
}

/// Whether most members of a journal answer, but no member leads.
pub(crate) fn lacks_leader(journal: &ListedJournal) -> bool {
    journal.leader().is_none() && is_majority(journal.copies.iter().map(|copy| copy.members.len()))
}

/// Each node that answers gives the number of members that it knows. An empty node knows no members.
fn is_majority(member_counts: impl Iterator<Item = usize>) -> bool {
    let counts = Vec::from_iter(member_counts.filter(|count| *count > 0));
    counts.iter().any(|count| counts.len() > count / 2)
}

/// Lists the journals, after a brief wait for their leaders.
pub(crate) async fn list_journals(
    env: &Env,
    nodes: &Client,
    deadline: Duration,
) -> Result<JournalList, ClientError> {
    let wait = ElectionWait::new(env);
    loop {
        let list = nodes.journals(deadline).await?;
        if !(list.journals.iter().any(lacks_leader) && wait.pause().await) {
            return Ok(list);
        }
    }
}
