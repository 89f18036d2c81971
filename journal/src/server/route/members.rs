//! Runs a membership change. It changes the members of `default` first, and is done when all named journals have the same members.

use super::Router;
use crate::raft::{Change, Changing, Node};
use crate::server::answer::{invalid, not_proposed, refusal};
use crate::storage::SeedMember;
use redoubt_proto::InvalidField;
use redoubt_proto::v1::{Reason, Refusal};

impl Router {
    /// Takes the next step of a membership change, if `cluster` is this node's cluster.
    pub(super) async fn change(
        &self,
        default: &Node,
        cluster: &str,
        change: Result<Change, InvalidField>,
    ) -> Result<Changing, Refusal> {
        let own = default.identity().cluster.as_ref().map(|c| c.cluster.to_string());
        if own.is_some_and(|own| own != cluster) {
            return Err(refusal(
                Reason::WrongCluster,
                format!("this node is not of cluster {cluster}"),
            ));
        }
        let change = change.map_err(invalid)?;
        default.leads().map_err(not_proposed)?;
        let (old, new) = match &change {
            Change::Add(new) => (None, Some(new)),
            Change::Replace { old, new } => (Some(old), Some(new)),
            Change::Remove(old) => (Some(old), None),
            Change::Move { .. } | Change::Align(_) => (None, None),
        };
        let catalog = default.state().catalog.clone();
        if let Some(new) = new.filter(|_| !catalog.is_unused()) {
            self.knows_catalogs(&new.name, &new.address).await?;
        }
        let has_named = !catalog.journals().is_empty();
        if let Some(old) = old.filter(|_| has_named)
            && let Some(why) = self.must_stay(default, old, new).await
        {
            return Ok(Changing::GoesOn(why));
        }
        match default.change_members(&change).await.map_err(not_proposed)? {
            Ok(Changing::Done) if has_named => Ok(self.progress(new).await),
            changed => changed.map_err(|why| refusal(Reason::Invalid, why)),
        }
    }

    /// Returns the reason why the voter `old` can't leave `default` yet, if any.
    async fn must_stay(&self, default: &Node, old: &str, new: Option<&SeedMember>) -> Option<String> {
        let mut voters = default
            .consensus
            .settled_voters()?
            .into_iter()
            .filter(|voter| new.is_none_or(|new| new.node != voter.node));
        let leaving = voters.find(|voter| voter.name == old || voter.node.to_string() == old)?;
        let Some(survey) = self.0.survey().await else {
            return Some("no quorum confirms the list of journals".to_owned());
        };
        let journal = survey.depends_on(leaving.node)?;
        Some(format!(
            "journal {journal} still needs {old}: see redoubt journal list"
        ))
    }

    /// Returns the progress of the change in the named journals.
    async fn progress(&self, new: Option<&SeedMember>) -> Changing {
        let Some(survey) = self.0.survey().await else {
            return Changing::GoesOn("the named journals are next".to_owned());
        };
        // Wait for the new node's response. Nothing else distinguishes it from an earlier node with the same name and address.
        if let Some(new) = new.filter(|new| !survey.has_heard(new.node)) {
            return Changing::GoesOn(format!("{} does not answer", new.name));
        }
        let unfinished: Vec<_> = survey.unfinished().collect();
        let Some((number, name)) = unfinished.first() else {
            return Changing::Done;
        };
        let (all, note) = (
            survey.catalog.journals().len() + 1,
            self.0.members_note(&survey, *number).unwrap_or_default(),
        );
        Changing::GoesOn(format!(
            "{} of {all} journals are done; {name}: {note}",
            all - unfinished.len()
        ))
    }
}
