//! Runs a membership change. The members of the journal `default` change first. The change is done when every named journal has the same
//! members as `default`.

use super::Router;
use crate::copy::JournalCopy;
use crate::members::{Change, ChangeProgress};
use crate::server::responses::{invalid, proposal_refusal, refusal};
use crate::storage::SeedMember;
use redoubt_proto::InvalidField;
use redoubt_proto::v1::{Reason, Refusal};

impl Router {
    /// Takes the next step of a membership change, if `cluster` is this node's cluster.
    pub(super) async fn change(
        &self,
        default: &JournalCopy,
        cluster: &str,
        change: Result<Change, InvalidField>,
    ) -> Result<ChangeProgress, Refusal> {
        let own_cluster = default.consensus.public_cluster();
        if own_cluster.is_some_and(|own_cluster| own_cluster.to_string() != cluster) {
            let why = format!("this node does not belong to cluster {cluster}");
            return Err(refusal(Reason::WrongCluster, why));
        }
        let change = change.map_err(invalid)?;
        default.leads().map_err(proposal_refusal)?;
        let (old, new) = match &change {
            Change::Add(new) => (None, Some(new)),
            Change::Replace { old, new } => (Some(old), Some(new)),
            Change::Remove(old) => (Some(old), None),
            Change::Move { .. } | Change::Align(_) => (None, None),
        };
        let catalog = default.state().catalog.clone();
        let has_named = !catalog.journals().is_empty();
        if let Some(old) = old.filter(|_| has_named)
            && let Some(why) = self.removal_blocker(default, old, new).await
        {
            return Ok(ChangeProgress::GoesOn(why));
        }
        match default.change_members(&change).await.map_err(proposal_refusal)? {
            Ok(ChangeProgress::Done) if has_named => Ok(self.progress(new).await),
            changed => changed.map_err(|why| refusal(Reason::Invalid, why)),
        }
    }

    /// Returns the reason why the voter `old` can't leave `default` yet, if any.
    async fn removal_blocker(
        &self,
        default: &JournalCopy,
        old: &str,
        new: Option<&SeedMember>,
    ) -> Option<String> {
        let voters = default.consensus.settled_voters()?.into_iter();
        let mut voters = voters.filter(|voter| new.is_none_or(|new| new.node != voter.node));
        let leaving = voters.find(|voter| voter.name == old || voter.node.to_string() == old)?;
        let Some(survey) = self.host.survey().await else {
            return Some("waiting for a quorum to confirm the list of journals".to_owned());
        };
        let journal = survey.journal_depending_on(leaving.node)?;
        Some(format!(
            "journal {journal} still needs node {old} for its majority: see `redoubt journal list`"
        ))
    }

    /// Returns the progress of the change in the named journals.
    async fn progress(&self, new: Option<&SeedMember>) -> ChangeProgress {
        let Some(survey) = self.host.survey().await else {
            return ChangeProgress::GoesOn(
                "the journal `default` has the new members; waiting for the other journals to follow"
                    .to_owned(),
            );
        };
        // Wait for the new node's response. Only that response distinguishes the new node from an earlier node with the same name and
        // address.
        if let Some(new) = new.filter(|new| !survey.has_responded(new.node)) {
            return ChangeProgress::GoesOn(format!("{} does not answer", new.name));
        }
        let unfinished: Vec<_> = survey.unfinished().collect();
        let Some((number, name)) = unfinished.first() else {
            return ChangeProgress::Done;
        };
        let all = survey.catalog.journals().len() + 1;
        let done = all - unfinished.len();
        let note = self.host.members_note(&survey, *number).unwrap_or_default();
        ChangeProgress::GoesOn(format!(
            "{done} of {all} journals have the new members; {name}: {note}"
        ))
    }
}
