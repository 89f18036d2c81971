//! Converts a [`RegionStatus`] to and from its message, and carries it in gRPC metadata.

use crate::{InvalidField, cluster_id, epoch, required, run_id, v1};
use prost::Message;
use redoubt_types::{
    Offset, RegionCell, RegionCells, RegionMaster, RegionRole, RegionSentinel, RegionState, RegionStatus,
    WallTime,
};
use std::time::Duration;
use tonic::metadata::{MetadataMap, MetadataValue};

const KEY: &str = "redoubt-region-bin";
const ROLES_KEY: &str = "redoubt-roles-bin";

/// Returns the code of a role.
pub fn role_to(role: RegionRole) -> i32 {
    RegionRole::ALL.iter().take_while(|other| **other != role).count() as i32
}

/// Returns the role with this code.
///
/// # Errors
/// When only a later release knows the role.
pub fn role_from(code: i32) -> Result<RegionRole, InvalidField> {
    let role = RegionRole::ALL.get(code as usize).copied();
    role.ok_or_else(|| InvalidField::new("role", format!("{code} is unknown: upgrade this program")))
}

/// Converts a journal's state to its message.
pub fn state_to(state: &RegionState) -> v1::RegionState {
    v1::RegionState {
        role: role_to(state.role),
        rank: state.rank,
        revision: state.revision,
        partner: state.partner.map(|id| id.to_string()),
        rejoins: state.rejoins,
        tail: state.tail.get(),
        transactions: state.transactions,
        lag_ms: state.lag.map(|lag| lag.as_micros().div_ceil(1000) as u64),
        copied_slots: state.copied_slots,
        fit_cells: state.fit_cells,
        newer_server: state.newer_server.clone(),
        master_name_crcs: state.master_name_crcs.clone(),
        master: state.master.as_ref().map(|master| v1::RegionMaster {
            epoch: master.epoch.get(),
            run_id: master.run_id.to_string(),
            address: master.address.clone(),
            tls_address: master.tls_address.clone(),
        }),
        sentinels: Vec::from_iter(state.sentinels.iter().cloned().map(|it| v1::RegionSentinel {
            cell: it.cell,
            address: it.address,
            tls_address: it.tls_address,
        })),
        forced_transactions: state.forced_at.map(|(transactions, _)| transactions),
        forced_wall_ms: state.forced_at.map_or(0, |(_, at)| at.ms()),
        former_partner: state.former_partner.map(|id| id.to_string()),
        catch_up_to: state.catch_up_to.map(Offset::get),
        has_other_partner: state.has_other_partner,
        is_new_leader: state.is_new_leader,
    }
}

/// Converts a message to a journal's state.
///
/// # Errors
/// When a field is malformed.
pub fn state_from(m: v1::RegionState) -> Result<RegionState, InvalidField> {
    let mut state = RegionState::default();
    (state.role, state.rank, state.revision) = (role_from(m.role)?, m.rank, m.revision);
    state.partner = m.partner.map(|id| cluster_id("partner", &id)).transpose()?;
    (state.rejoins, state.fit_cells, state.copied_slots) = (m.rejoins, m.fit_cells, m.copied_slots);
    (state.tail, state.transactions) = (Offset::new(m.tail), m.transactions);
    state.former_partner = m
        .former_partner
        .map(|id| cluster_id("former_partner", &id))
        .transpose()?;
    state.catch_up_to = m.catch_up_to.map(Offset::new);
    (state.has_other_partner, state.is_new_leader) = (m.has_other_partner, m.is_new_leader);
    state.newer_server = m.newer_server;
    state.master_name_crcs = m.master_name_crcs;
    state.sentinels = Vec::from_iter(
        m.sentinels
            .into_iter()
            .map(|it| RegionSentinel::new(it.cell, it.address, it.tls_address)),
    );
    state.lag = m.lag_ms.map(Duration::from_millis);
    state.forced_at = m
        .forced_transactions
        .zip(Some(WallTime::from_ms(m.forced_wall_ms)));
    if let Some(m) = m.master {
        let (epoch, run_id) = (
            epoch("master.epoch", m.epoch)?,
            run_id("master.run_id", &m.run_id)?,
        );
        state.master = Some(RegionMaster::new(epoch, run_id, m.address, m.tls_address));
    }
    Ok(state)
}

/// Converts a status to its message.
pub fn to_wire(status: &RegionStatus) -> v1::RegionStatus {
    v1::RegionStatus {
        own: Some(state_to(&status.own)),
        remote: status.remote.as_ref().map(state_to),
        silence_ms: status.silence.as_millis() as u64,
        error: status.error.clone(),
        remote_endpoints: status.remote_endpoints.clone(),
        fork: status.fork.map(Offset::get),
        is_replaced: status.is_replaced,
        has_diverged: status.has_diverged,
        setting_difference: status.setting_difference.clone(),
        relative: status.relative.as_ref().map(state_to),
        rival: status.rival.as_ref().map(state_to),
    }
}

/// Converts a message to a status.
///
/// # Errors
/// When a field is missing or malformed.
pub fn from_wire(m: v1::RegionStatus) -> Result<RegionStatus, InvalidField> {
    let one_line = |text: String| text.replace(char::is_control, " ");
    Ok(RegionStatus {
        own: state_from(required("own", m.own)?)?,
        remote: m.remote.map(state_from).transpose()?,
        relative: m.relative.map(state_from).transpose()?,
        rival: m.rival.map(state_from).transpose()?,
        silence: Duration::from_millis(m.silence_ms),
        error: m.error.map(one_line),
        remote_endpoints: one_line(m.remote_endpoints),
        fork: m.fork.map(Offset::new),
        is_replaced: m.is_replaced,
        has_diverged: m.has_diverged,
        setting_difference: m.setting_difference.map(one_line),
    })
}

/// Converts a journal's cells to their message.
pub fn cells_to(cells: RegionCells) -> v1::RegionCells {
    let convert = |cell: RegionCell| v1::RegionCell {
        name: cell.name,
        server: cell.server,
        is_fit: cell.is_fit,
        settings: cell.settings,
        is_current: cell.is_current,
    };
    v1::RegionCells {
        master: cells.master.map(convert),
        running: cells.running.into_iter().map(convert).collect(),
    }
}

/// Converts a message to a journal's cells.
pub fn cells_from(m: v1::RegionCells) -> RegionCells {
    let convert = |m: v1::RegionCell| {
        let mut cell = RegionCell::default();
        (cell.name, cell.server, cell.settings) = (m.name, m.server, m.settings);
        (cell.is_fit, cell.is_current) = (m.is_fit, m.is_current);
        cell
    };
    let mut cells = RegionCells {
        master: m.master.map(convert),
        ..Default::default()
    };
    cells.running.extend(m.running.into_iter().map(convert));
    cells
}

/// Adds the status to a response. A journal that was never paired has none.
pub fn write(metadata: &mut MetadataMap, status: Option<RegionStatus>) {
    if let Some(status) = status {
        metadata.insert_bin(KEY, MetadataValue::from_bytes(&to_wire(&status).encode_to_vec()));
    }
}

/// Returns the status in a response.
///
/// # Errors
/// When the status can't be read. The caller must not take that journal for a source.
pub fn read(metadata: &MetadataMap) -> Result<Option<RegionStatus>, InvalidField> {
    let Some(value) = metadata.get_bin(KEY) else {
        return Ok(None);
    };
    let message = value
        .to_bytes()
        .ok()
        .and_then(|bytes| Message::decode(bytes).ok());
    from_wire(required(KEY, message)?).map(Some)
}

/// Adds the role of each journal to a list of journals, in one byte each. A journal without a partner has none.
pub fn write_roles(metadata: &mut MetadataMap, roles: &[Option<RegionRole>]) {
    if roles.iter().any(Option::is_some) {
        let bytes = Vec::from_iter(
            roles
                .iter()
                .map(|role| role.map_or(u8::MAX, |role| role_to(role) as u8)),
        );
        metadata.insert_bin(ROLES_KEY, MetadataValue::from_bytes(&bytes));
    }
}

/// Returns the roles of [`write_roles`]. The result is empty if no journal has a partner.
pub fn read_roles(metadata: &MetadataMap) -> Vec<Option<RegionRole>> {
    let bytes = metadata
        .get_bin(ROLES_KEY)
        .and_then(|value| value.to_bytes().ok());
    Vec::from_iter(
        bytes
            .into_iter()
            .flatten()
            .map(|code| role_from(code.into()).ok()),
    )
}
