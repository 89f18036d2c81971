//! Converts warnings, a cell's details, an archive's status and a node's vitals to and from their messages.

use crate::{InvalidField, region, v1};
use redoubt_types::warning::{Topic, Warning, fit};
use redoubt_types::{
    ArchiveCheck, ArchiveStatus, CellDetails, HolderId, NodeId, Offset, ServerCondition, Vitals, WallTime,
    Zone,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The leader keeps each cell's version, and sends them all in each status.
const VERSION_BYTES_MAX: usize = 64;
/// A node keeps this many warnings of one program.
const WARNINGS_MAX: usize = 32;

const TOPICS: [(Topic, v1::WarningTopic); 19] = [
    (Topic::Outage, v1::WarningTopic::Outage),
    (Topic::WritesFail, v1::WarningTopic::WritesFail),
    (Topic::Refusals, v1::WarningTopic::Refusals),
    (Topic::Replay, v1::WarningTopic::Replay),
    (Topic::Retry, v1::WarningTopic::Retry),
    (Topic::Nodes, v1::WarningTopic::Nodes),
    (Topic::Compaction, v1::WarningTopic::Compaction),
    (Topic::Archive, v1::WarningTopic::Archive),
    (Topic::LateArchive, v1::WarningTopic::LateArchive),
    (Topic::Certificate, v1::WarningTopic::Certificate),
    (Topic::Setting, v1::WarningTopic::Setting),
    (Topic::TwoClusters, v1::WarningTopic::TwoClusters),
    (Topic::DamagedArchive, v1::WarningTopic::DamagedArchive),
    (Topic::Drill, v1::WarningTopic::Drill),
    (Topic::Upgrade, v1::WarningTopic::Upgrade),
    (Topic::FailedCommand, v1::WarningTopic::FailedCommand),
    (Topic::MasterDiffers, v1::WarningTopic::MasterDiffers),
    (Topic::SavedFile, v1::WarningTopic::SavedFile),
    (Topic::BadBase, v1::WarningTopic::BadBase),
];

/// A condition's index is its number in the schema.
const CONDITIONS: [ServerCondition; 4] = [
    ServerCondition::Answers,
    ServerCondition::Loading,
    ServerCondition::Busy,
    ServerCondition::Silent,
];

/// Converts a warning to its message.
pub fn warning_to(warning: &Warning) -> v1::Warning {
    let known = TOPICS.iter().find(|(topic, _)| *topic == warning.topic);
    v1::Warning {
        topic: known.map_or(0, |(_, wire)| *wire as i32),
        cause: fit(&warning.cause),
        remedy: fit(&warning.remedy),
    }
}

/// Converts a message to a warning. A topic of a later release becomes [`Topic::Setting`].
pub fn warning_from(m: v1::Warning) -> Warning {
    let known = TOPICS.iter().find(|(_, wire)| *wire == m.topic());
    let topic = known.map_or(Topic::Setting, |(topic, _)| *topic);
    Warning::new(topic, fit(&m.cause), fit(&m.remedy))
}

/// Converts one program's warnings to their messages.
pub fn warnings_to(warnings: &[Warning]) -> Vec<v1::Warning> {
    warnings.iter().map(warning_to).collect()
}

/// Converts the messages of one program to warnings, and drops those beyond the limit.
pub fn warnings_from(messages: Vec<v1::Warning>) -> Vec<Warning> {
    Vec::from_iter(messages.into_iter().take(WARNINGS_MAX).map(warning_from))
}

/// Converts a cell's details to their message.
pub fn details_to(details: &CellDetails) -> v1::CellDetails {
    let server = CONDITIONS.iter().position(|known| *known == details.server);
    v1::CellDetails {
        version: details.version.clone(),
        server: server.unwrap_or_default() as i32,
        gives_way: details.gives_way,
        serving_wall_ms: details.serving_wall.map(WallTime::ms),
        is_read_replica: details.is_read_replica,
        is_well_read_replica: details.is_well_read_replica,
        // A leader of version 0.1.3 refuses a mirror without this.
        knows_regions: true,
        master_name_crc: details.master_name_crc,
        warnings: warnings_to(&details.warnings),
        unsettled_settings: details.unsettled_settings.clone(),
        inspection_age_ms: details.inspection_age.map(|age| age.as_millis() as u64),
        wall_ms: details.wall.map(WallTime::ms),
        exceeds_memory_limit: details.exceeds_memory_limit,
    }
}

/// Converts a message to a cell's details. It drops a version that is too long or not printable.
pub fn details_from(m: v1::CellDetails) -> CellDetails {
    let is_valid = |v: &String| v.len() <= VERSION_BYTES_MAX && v.bytes().all(|b| b.is_ascii_graphic());
    CellDetails {
        version: m.version.filter(is_valid),
        server: CONDITIONS.get(m.server as usize).copied().unwrap_or_default(),
        gives_way: m.gives_way,
        serving_wall: m.serving_wall_ms.map(WallTime::from_ms),
        is_read_replica: m.is_read_replica,
        is_well_read_replica: m.is_well_read_replica,
        master_name_crc: m.master_name_crc,
        warnings: warnings_from(m.warnings),
        unsettled_settings: m.unsettled_settings,
        inspection_age: m.inspection_age_ms.map(Duration::from_millis),
        wall: m.wall_ms.map(WallTime::from_ms),
        exceeds_memory_limit: m.exceeds_memory_limit,
    }
}

/// Converts the result of an archive's check to its message.
pub fn archive_check_to(check: &ArchiveCheck) -> v1::ArchiveCheck {
    v1::ArchiveCheck {
        ended_wall_ms: check.ended.ms(),
        duration_ms: check.duration.as_millis() as u64,
        end: check.end.get(),
        keys: check.keys,
        failure: check.failure.as_deref().map(fit),
    }
}

/// Converts a message to the result of an archive's check.
pub fn archive_check_from(m: v1::ArchiveCheck) -> ArchiveCheck {
    ArchiveCheck {
        ended: WallTime::from_ms(m.ended_wall_ms),
        duration: Duration::from_millis(m.duration_ms),
        end: Offset::new(m.end),
        keys: m.keys,
        failure: m.failure.as_deref().map(fit),
    }
}

/// Converts an archive's status to its message.
pub fn archive_to(status: &ArchiveStatus) -> v1::ArchiveStatus {
    v1::ArchiveStatus {
        restorable_until_wall_ms: status.restorable_until.map(WallTime::ms),
        drill: status.drill.as_ref().map(archive_check_to),
    }
}

/// Converts a message to an archive's status.
pub fn archive_from(m: v1::ArchiveStatus) -> ArchiveStatus {
    ArchiveStatus {
        restorable_until: m.restorable_until_wall_ms.map(WallTime::from_ms),
        drill: m.drill.map(archive_check_from),
    }
}

/// Converts the programs and causes of certificates that expire to their messages.
pub fn certificates_to(certificates: Vec<(String, String)>) -> Vec<v1::ExpiringCertificate> {
    let convert = |(program, cause)| v1::ExpiringCertificate { program, cause };
    certificates.into_iter().map(convert).collect()
}

/// Converts a node's vitals to their message, which also has the details of the `cells` that report to the node.
pub fn vitals_to(vitals: Vitals, cells: &BTreeMap<HolderId, CellDetails>) -> v1::Vitals {
    let texts = |of_certificates| {
        let warnings = vitals.warnings.iter();
        let wanted = warnings.filter(|it| (it.topic == Topic::Certificate) == of_certificates);
        wanted.map(Warning::to_string).collect()
    };
    let of_replay = |(replay, warning)| v1::ReplayWarning {
        replay,
        warning: Some(warning_to(&warning)),
    };
    v1::Vitals {
        is_disk_full: vitals.is_disk_full,
        disk_full_in_seconds: vitals.disk_full_in.map(|time| time.as_secs()),
        certificate_texts: texts(true),
        commits: vitals.commits,
        commit_microseconds: vitals.commit_time.as_micros() as u64,
        other_texts: texts(false),
        is_new_leader: vitals.is_new_leader,
        cells: cells
            .iter()
            .map(|(id, cell)| (id.get(), details_to(cell)))
            .collect(),
        warnings: warnings_to(&vitals.warnings),
        replay_warnings: vitals.replay_warnings.into_iter().map(of_replay).collect(),
        region: vitals.region.as_ref().map(region::to_wire),
        unpaired_region: vitals.unpaired_region.as_ref().map(region::to_wire),
        compaction_obstacle: vitals.compaction_obstacle.as_ref().map(warning_to),
        archive: vitals.archive.as_ref().map(archive_to),
        sync_microseconds: vitals.sync_time.as_micros() as u64,
        wall_ms: vitals.wall.map(WallTime::ms),
        zone: vitals.zone.as_ref().map_or("", Zone::as_str).to_owned(),
        longest_sync_ms: vitals.longest_sync.map(|it| it.as_millis() as u64),
        longest_commit_ms: vitals.longest_commit.map(|it| it.as_millis() as u64),
        other_certificates: certificates_to(vitals.other_certificates),
        stalled_members: vitals.stalled_members.iter().map(|node| node.get()).collect(),
    }
}

/// Converts a message to a node's vitals, without the cells.
///
/// # Errors
/// When the state of the regions can't be read.
pub fn vitals_from(m: v1::Vitals) -> Result<Vitals, InvalidField> {
    let of_replay = |it: v1::ReplayWarning| Some((it.replay, warning_from(it.warning?)));
    Ok(Vitals {
        warnings: warnings_from(m.warnings),
        is_disk_full: m.is_disk_full,
        disk_full_in: m.disk_full_in_seconds.map(Duration::from_secs),
        commits: m.commits,
        commit_time: Duration::from_micros(m.commit_microseconds),
        is_new_leader: m.is_new_leader,
        replay_warnings: m.replay_warnings.into_iter().filter_map(of_replay).collect(),
        region: m.region.map(region::from_wire).transpose()?,
        unpaired_region: m.unpaired_region.map(region::from_wire).transpose()?,
        compaction_obstacle: m.compaction_obstacle.map(warning_from),
        archive: m.archive.map(archive_from),
        sync_time: Duration::from_micros(m.sync_microseconds),
        wall: m.wall_ms.map(WallTime::from_ms),
        zone: Zone::parse(&m.zone).ok(),
        longest_sync: m.longest_sync_ms.map(Duration::from_millis),
        longest_commit: m.longest_commit_ms.map(Duration::from_millis),
        other_certificates: Vec::from_iter(m.other_certificates.into_iter().map(|it| (it.program, it.cause))),
        stalled_members: m.stalled_members.into_iter().filter_map(NodeId::new).collect(),
    })
}
