//! Prints an event for each base without a second witness. The marks in the bases' manifests are the record of those repairs.

use super::EventView;
use crate::output::{self, Output};
use crate::timestamp;
use redoubt_client::Client;
use redoubt_types::{Base, Offset, Repair, RepairKind, WallTime};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// The repairs that are fetched and not yet printed.
pub(super) struct Repairs<'a> {
    client: &'a Client,
    output: Output,
    pending: RefCell<BTreeMap<Offset, Repair>>,
    printed_to: Cell<Option<Offset>>,
}

impl<'a> Repairs<'a> {
    pub(super) fn new(client: &'a Client, output: Output) -> Self {
        Repairs {
            client,
            output,
            pending: RefCell::default(),
            printed_to: Cell::default(),
        }
    }

    /// Fetches the repairs that the kept bases name. The listing of the events reports nodes that don't answer.
    pub(super) async fn fetch(&self) {
        let (bases, _) = self.client.bases().await.unwrap_or_default();
        let repairs = bases.iter().filter_map(Base::repair);
        let new = repairs.filter(|repair| Some(repair.at) > self.printed_to.get());
        self.pending
            .borrow_mut()
            .extend(new.map(|repair| (repair.at, repair)));
    }

    /// Prints the repairs before `offset`, or else all.
    pub(super) fn print_before(&self, offset: Option<Offset>) {
        let mut pending = self.pending.borrow_mut();
        while let Some(first) = pending
            .first_entry()
            .filter(|it| offset.is_none_or(|offset| *it.key() < offset))
        {
            let repair = first.remove();
            self.printed_to.set(Some(repair.at));
            output::line(&self.line(repair.kind, repair.at, repair.captured));
        }
    }

    fn line(&self, kind: RepairKind, at: Offset, time: WallTime) -> String {
        let (event, message) = match kind {
            RepairKind::FromMaster => ("base_from_master", "the master's own dataset became the base"),
            _ => (
                "base_skips_commands",
                "a base was made that skips the failed commands",
            ),
        };
        let view = EventView {
            journal: output::name_of(self.client.journal()),
            number: 0,
            time: timestamp::format(time),
            epoch: None,
            offset: at.get(),
            event,
            cell: None,
            message: format!("{message}, without a second witness"),
        };
        view.line(self.output)
    }
}
