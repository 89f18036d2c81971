//! Lists the steps of a move's target.

use super::config::Bug;
use super::records::{Move, Request};
use super::state::{Effect, Link, Stage};
use super::steps::Steps;
use redoubt_shards::Outcome;

impl Steps<'_> {
    pub(super) fn target(&mut self) {
        let master = self.master;
        let forgets = self.has(Bug::NewMasterForgets) && master.epoch > 1;
        // The target closes the link before it looks for the outcome (S12).
        match (master.link, master.record.incoming) {
            (Some(link), _) => self.serve_link(link),
            (None, Some(incoming))
                if master.decision.is_none() && self.world.is_current(self.at) && !forgets =>
            {
                self.settle(incoming);
            }
            _ => {}
        }
    }

    /// Whether the master `target` may confirm its copies. Without the lease, it could miss a flush by its successor (S9).
    pub(super) fn can_confirm(&self, target: usize) -> bool {
        (self.world.masters[target].uncommitted.is_empty() || self.has(Bug::ConfirmsUncommitted))
            && (self.world.is_current(target) || self.has(Bug::ConfirmsWithoutLease))
    }

    fn serve_link(&mut self, link: Link) {
        let record = self.master.record;
        let late_copy = link.copy.filter(|_| self.has(Bug::LinkOutlivesMove));
        let next = self.local_step("closes the link");
        (next.link, next.late_copy) = (None, late_copy.or(next.late_copy));

        let (accept, at_stage) = (Request::Accept(link.incoming), |stage| {
            Some(Link {
                stage,
                copy: None,
                ..link
            })
        });
        match (link.stage, link.copy) {
            (Stage::Offered, _) if self.records.changed(record, accept).is_some() => {
                self.send("sends Accept", accept).link = at_stage(Stage::Accepting);
            }
            (Stage::Accepting, _) if record.incoming == Some(link.incoming) => {
                let next = self.local_step("deletes leftovers");
                next.execute(Effect::Copy, None);
                next.link = at_stage(Stage::Copying);
            }
            (stage, Some(copy)) => {
                let next = self.local_step("stores a copy");
                next.execute(Effect::Copy, copy);
                next.link = at_stage(stage);
            }
            _ => {}
        }
    }

    fn settle(&mut self, incoming: Move) {
        let confirmed = self.world.journals[usize::from(incoming.peer)].record;
        let sources = match self.has(Bug::TargetTrustsTheMap) {
            true => self.records.history(confirmed),
            false => vec![confirmed],
        };
        for source in sources {
            match self.records.conclude(self.master.record, source).outcome {
                Some(Outcome::Given(generation, _)) => {
                    // Once Take is committed, the source closes the move. A second look would then find the move dropped.
                    let take = Request::Take {
                        generation: generation as u8,
                    };
                    let decision = (!self.has(Bug::DecidesAgain)).then_some(take);
                    self.send("reads Give, and sends Take", take).decision = decision;
                }
                Some(Outcome::Undecided) if !self.has(Bug::GivesUpAlone) => {}
                _ => {
                    let next = self.local_step("deletes the copy of a dropped move");
                    next.execute(Effect::Copy, None);
                    next.decision = Some(Request::Abandon);
                }
            }
        }
    }
}
