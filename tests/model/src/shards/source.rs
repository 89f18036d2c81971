//! Lists the steps of a move's source.

use super::config::Bug;
use super::records::{Move, Request};
use super::state::{Effect, Export, Link, Listing, Stage};
use super::steps::Steps;

impl Steps<'_> {
    pub(super) fn source(&mut self) {
        let (at, world, master) = (self.at, self.world, self.master);
        if master.record.is_given && master.decision.is_none() && world.is_current(at) {
            self.delete_given_key();
        }
        let Some(open) = master.record.open else {
            return;
        };
        // Any wait may time out, even the wait for Give.
        let unfreezes = self.has(Bug::UnfreezesEarly);
        let next = self.send("sends Drop", Request::Drop);
        next.export = Some(Export::new(open, true));
        next.server_has_slot |= unfreezes;

        let incoming = Move {
            id: open.id,
            peer: master.shard,
        };
        let offer = Link {
            incoming,
            source_epoch: master.epoch,
            stage: Stage::Offered,
            copy: None,
        };
        let is_own = |link: Link| (link.incoming, link.source_epoch) == (incoming, master.epoch);
        // A stale map may lead to a former master of the target.
        for (to, target) in world.masters.iter().enumerate() {
            match (master.export, target.link) {
                (None, None) if target.shard == open.peer && target.has_begun => {
                    let next = self.step("opens a link");
                    (next.masters[at].export, next.masters[to].link) =
                        (Some(Export::new(open, false)), Some(offer));
                }
                (Some(export), Some(link)) if is_own(link) && !export.has_ended && link.copy.is_none() => {
                    match link.stage {
                        Stage::Offered | Stage::Accepting => {}
                        Stage::Copying => self.copy(export, to, link),
                        Stage::Confirming if self.can_confirm(to) => {
                            self.send("gets the confirmation, and sends Give", Request::Give)
                                .end_export();
                        }
                        Stage::Confirming => {}
                    }
                }
                _ => {}
            }
        }
    }

    fn copy(&mut self, export: Export, to: usize, link: Link) {
        let (at, master, bug) = (self.at, self.master, self.bug);
        let is_committed_or = |excuse| master.uncommitted.is_empty() || bug == Some(excuse);
        let is_listed = export.listing == Listing::Done;
        if export.is_noting && is_listed && master.server_has_slot {
            self.local_step("freezes the slot").server_has_slot = false;
        }
        let (mut export, mut link) = (export, link);
        let description = if !export.is_noting && (is_listed || !self.has(Bug::ListsBeforeNoting)) {
            export.is_noting = true;
            "begins to note touched keys"
        } else if !is_listed {
            if export.listing == Listing::Outdated && !self.has(Bug::KeepsOldCopies) {
                link.copy = Some(None);
            }
            export.listing = Listing::Done;
            export.must_copy |= master.value.is_some();
            "lists the slot's keys"
        } else if export.must_copy && is_committed_or(Bug::CopiesUncommitted) {
            (export.must_copy, link.copy) = (false, Some(master.value));
            "sends a copy"
        } else if !export.must_copy && !master.server_has_slot && is_committed_or(Bug::FreezeHasNoBarrier) {
            link.stage = Stage::Confirming;
            "asks the target to confirm the copies"
        } else {
            return;
        };
        let next = self.step(description);
        (next.masters[at].export, next.masters[to].link) = (Some(export), Some(link));
    }

    /// Any map may show that the slot is taken, however old its records are.
    fn delete_given_key(&mut self) {
        let mut is_taken = self.has(Bug::ClosesEarly);
        for other in self.world.records_of_others(self.at, self.records) {
            is_taken |= self.records.conclude(self.master.record, other).is_taken;
        }
        if is_taken {
            let next = self.local_step("deletes the key that it has given");
            next.execute(Effect::Copy, None);
            next.decision = Some(Request::Close);
        }
    }
}
