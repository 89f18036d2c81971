//! Decides from each reading of the other journal whether this journal changes its role, or copies the writer or the settings.

use super::copier::Copier;
use super::remote::read;
use crate::admission::{Admission, RegionChange, SourceWriter};
use crate::region_link::Reading;
use redoubt_client::Client;
use redoubt_env::planted;
use redoubt_types::RegionRole::{Fenced, Mirror, Yielded};
use redoubt_types::{Setting, SettingsTable, SettingsUpdate};
use std::collections::BTreeSet;
use std::convert::Infallible;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Commit(Box<RegionChange>),
    /// Copies the source's changes since this revision, or all its settings.
    CopySettings(Option<u64>),
}

/// Returns the next step. This function is pure.
pub(super) fn decide(own: &Admission, remote: &Reading) -> Option<Step> {
    let commit = |change| Some(Step::Commit(Box::new(change)));
    if remote.has_replaced(own) {
        return commit(RegionChange::Fence(remote.state.rank));
    }
    // The new source may have ended the pair before this journal has followed it (R16).
    let higher = remote
        .rank_over(own)
        .filter(|_| !planted::on("r16_yielded_ignores_a_removal"));
    let (record, rank, lineage) = (own.region(), remote.leading_rank().or(higher)?, own.lineage()?);
    if rank > record.rank {
        let is_prefix =
            remote.lineage.begins_with(lineage) && remote.shared_end(own) == Some(own.position().tail);
        // An adoption gives the source another first replid.
        let loses_nothing = is_prefix || own.is_untouched();
        return match (matches!(record.role, Mirror | Yielded) && loses_nothing) || own.awaits_first_base() {
            true => commit(RegionChange::Follow(rank)),
            false => commit(RegionChange::Fence(rank)),
        };
    }
    if rank < record.rank || record.role.leads() || remote.has_diverged {
        return None;
    }
    let has_yielded = remote.state.role == Yielded;
    if let Some(writer) = remote
        .writer_for(own)
        .filter(|writer| lacks(own, writer, has_yielded))
    {
        return commit(RegionChange::Writer(writer.clone()));
    }
    if record.role != Fenced && record.copied_settings < Some(remote.settings_revision) {
        return Some(Step::CopySettings(record.copied_settings));
    }
    let (tail, chain) = match planted::on("mirror_promotes_early") {
        true => (own.position().tail, own.position().tail_chain),
        false => (remote.state.tail, remote.tail_chain),
    };
    let has_all = own.position().tail == tail
        && *lineage == remote.lineage
        && record.copied_slots >= remote.slots.revision;
    commit(RegionChange::Promote(tail, chain)).filter(|_| record.role == Mirror && has_yielded && has_all)
}

/// Whether `own` lacks a fact about the source's writer. The writer's clock always moves, so only its final time counts.
fn lacks(own: &Admission, source: &SourceWriter, is_final: bool) -> bool {
    own.writer().is_none_or(|writer| {
        writer.epoch < source.epoch
            || writer.lease != source.lease
            || (is_final && writer.renewed_wall < source.renewed_wall)
            || own.session() != source.session.as_ref()
    })
}

pub(super) async fn run(copier: &Copier<'_>) -> Infallible {
    let (mut readings, mut retry, mut client) = (copier.readings.clone(), copier.copy.env().retry(), None);
    loop {
        let reading = readings.borrow_and_update().clone();
        let step = reading
            .as_ref()
            .and_then(|it| decide(&copier.copy.state().admission, it));
        let result = match step.zip(reading) {
            None => {
                retry.succeeded();
                drop(readings.changed().await);
                continue;
            }
            Some((Step::Commit(change), _)) => copier.commit(*change).await,
            Some((Step::CopySettings(after), source)) => {
                copy_settings(
                    copier,
                    client.get_or_insert_with(|| copier.client_of(&source)),
                    after,
                )
                .await
            }
        };
        match result {
            Ok(()) => retry.succeeded(),
            Err(why) => {
                copier
                    .failed(&mut retry, &format!("can't follow the other region: {why}"))
                    .await
            }
        }
    }
}

async fn copy_settings(copier: &Copier<'_>, client: &Client, after: Option<u64>) -> Result<(), String> {
    let reading = read(client, copier.copy.consensus.cluster(), Some(after.unwrap_or(0))).await?;
    let is_followed = reading.leading_rank() == Some(copier.record.rank);
    let mut update = reading
        .settings
        .filter(|_| is_followed)
        .ok_or("the source has changed its role")?;
    adapt_settings(&copier.copy.state().settings, after, &mut update);
    copier.commit(RegionChange::Settings { after, update }).await
}

/// Makes the source's changes since its revision `after` fit a journal that has had its `own` settings.
pub(super) fn adapt_settings(own: &SettingsTable, after: Option<u64>, update: &mut SettingsUpdate) {
    // A source that has never stored settings has not turned them off.
    update.is_on |= update.revision == 0 && own.is_on();
    if after.unwrap_or(0) == 0 && update.is_on && !planted::on("rejoin_keeps_unmirrored_users") {
        delete_unmirrored_users(own, &mut update.edit.entries);
    }
}

/// Adds a deletion of each user that only this former source has created. A server keeps a user whose entry just disappears.
fn delete_unmirrored_users(own: &SettingsTable, copied: &mut Vec<Setting>) {
    let names = BTreeSet::from_iter(copied.iter().map(|entry| entry.name.clone()));
    let created = own.entries().filter(|it| it.is_created && it.name.is_user());
    copied.extend(
        created
            .filter(|it| !names.contains(&it.name))
            .map(|user| Setting {
                value: None,
                ..user.clone()
            }),
    );
}
