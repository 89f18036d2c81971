//! Converts between protobuf messages and this crate's types. Received text is made [`printable`] here.

use crate::lineages::KnownLineage;
use crate::printable::printable;
use crate::types::{
    Cell, CompactionStatus, Description, DiskStatus, EventKind, Grant, JournalEvent, Member, MemberStanding,
    NodeIdentity, NodeStatus, ReplicaReport, Upstream, Writer,
};
use redoubt_proto::{InvalidField, reports, required, v1};
use redoubt_types::warning::{Warning, texts};
use redoubt_types::{
    BootTime, CellDetails, Chain, Db, Epoch, HolderId, Offset, Position, Session, Vitals, WallTime,
};
use std::time::Duration;

pub(crate) fn position(p: &v1::Position) -> Result<Position, InvalidField> {
    if p.pending_end < p.tail {
        let why = format!("{} lies before the tail {}", p.pending_end, p.tail);
        return Err(InvalidField::new("position.pending_end", why));
    }
    Ok(Position {
        tail: Offset::new(p.tail),
        tail_chain: Chain::from_u64(p.tail_chain),
        pending_end: Offset::new(p.pending_end),
        pending_chain: Chain::from_u64(p.pending_chain),
        groups: p.groups,
        db: Db::new(p.db),
    })
}

fn session(s: &v1::Session) -> Result<Session, InvalidField> {
    Ok(Session {
        server: printable(&s.server),
        ..redoubt_proto::session_from(s)?
    })
}

pub(crate) fn writer(w: &v1::Writer) -> Result<Writer, InvalidField> {
    Ok(Writer {
        epoch: Epoch::new(w.epoch),
        holder: HolderId::new(w.holder),
        holder_name: printable(&w.holder_name),
        lease: Duration::from_millis(w.lease_ms),
        released: w.released,
        session: w.session.as_ref().map(session).transpose()?,
        lease_remaining: w.lease_remaining_ms.map(Duration::from_millis),
        renewed_wall: WallTime::from_ms(w.renewed_wall_ms),
        holder_address: Some(printable(&w.holder_address)).filter(|at| !at.is_empty()),
        since: WallTime::from_ms(w.since_wall_ms),
    })
}

pub(crate) fn cell(c: &v1::Cell) -> Result<Cell, InvalidField> {
    Ok(Cell {
        name: printable(&c.name),
        holder: redoubt_proto::holder("cell.holder", c.holder)?,
        address: printable(&c.address),
        offset: Offset::new(c.offset),
        unfit: printable(&c.unfit),
        server: printable(&c.server),
        settings: c.settings.iter().map(|text| printable(text)).collect(),
        sentinel: printable(&c.sentinel),
        stale_reads: printable(&c.stale_reads),
        tls_address: printable(&c.tls_address),
        tls_sentinel: printable(&c.tls_sentinel),
        tls_stale_reads: printable(&c.tls_stale_reads),
        details: CellDetails::default(),
        upstream: c.upstream.clone().map(upstream),
    })
}

pub(crate) fn cell_to(c: &Cell) -> v1::Cell {
    v1::Cell {
        name: c.name.clone(),
        holder: c.holder.get(),
        address: c.address.clone(),
        offset: c.offset.get(),
        unfit: c.unfit.clone(),
        server: c.server.clone(),
        settings: c.settings.clone(),
        sentinel: c.sentinel.clone(),
        stale_reads: c.stale_reads.clone(),
        tls_address: c.tls_address.clone(),
        tls_sentinel: c.tls_sentinel.clone(),
        tls_stale_reads: c.tls_stale_reads.clone(),
        warnings: texts(&c.details.warnings),
        upstream: c.upstream.clone().map(upstream_to),
    }
}

/// Converts the message that describes a cell's server.
pub(crate) fn upstream(u: v1::Upstream) -> Upstream {
    Upstream {
        address: printable(&u.address),
        is_tls: u.is_tls,
        network: u.network,
        cell_host: u.cell_host,
        is_master: u.is_master,
    }
}

fn upstream_to(u: Upstream) -> v1::Upstream {
    v1::Upstream {
        address: u.address,
        is_tls: u.is_tls,
        network: u.network,
        cell_host: u.cell_host,
        is_master: u.is_master,
    }
}

pub(crate) fn event(e: v1::JournalEvent) -> JournalEvent {
    use v1::journal_event::What;
    let kind = match e.what {
        Some(What::Acquired(a)) => EventKind::Acquired {
            cell: printable(&a.cell),
            from: a.from.as_deref().map(printable),
            given_back: a.given_back,
        },
        Some(What::Released(cell)) => EventKind::Released(printable(&cell)),
        Some(What::Serves(s)) => EventKind::Serves {
            cell: printable(&s.cell),
            server: printable(&s.server),
            goes_on: s.goes_on,
        },
        Some(What::BaseBytes(bytes)) => EventKind::Base(bytes),
        Some(What::Adopted(_)) => EventKind::Adopted,
        None => EventKind::Unknown,
    };
    JournalEvent {
        number: e.number,
        at: WallTime::from_ms(e.at_wall_ms),
        epoch: Epoch::new(e.epoch),
        offset: Offset::new(e.offset),
        what: kind,
    }
}

pub(crate) fn description(d: &v1::Description, known: &KnownLineage) -> Result<Description, InvalidField> {
    Ok(Description {
        cluster: redoubt_proto::cluster_id("description.cluster_id", &d.cluster_id)?,
        node_name: printable(&d.node_name),
        node: redoubt_proto::node_id("description.node_id", d.node_id)?,
        position: position(required("description.position", d.position.as_ref())?)?,
        confirmed: d.confirmed,
        lineage: known.complete(&d.lineage)?,
        writer: writer(required("description.writer", d.writer.as_ref())?)?,
        leader: d.leader.as_deref().map(printable),
        beginning: Offset::new(d.beginning),
        base: d.base.as_ref().map(redoubt_proto::base_from).transpose()?,
        holds_base: d.holds_base,
    })
}

/// Converts a grant message. `sent_at` is the time at which the client sent the request that obtained this grant.
pub(crate) fn grant(g: &v1::Grant, known: &KnownLineage, sent_at: BootTime) -> Result<Grant, InvalidField> {
    Ok(Grant {
        epoch: redoubt_proto::epoch("grant.epoch", g.epoch)?,
        position: position(required("grant.position", g.position.as_ref())?)?,
        lineage: known.complete(&g.lineage)?,
        session: g.session.as_ref().map(session).transpose()?,
        previous_wall: WallTime::from_ms(g.previous_wall_ms),
        previous_lease: Duration::from_millis(g.previous_lease_ms),
        sent_at,
    })
}

pub(crate) fn identity(i: &v1::IdentifyResponse) -> Result<NodeIdentity, InvalidField> {
    let cluster = i.cluster_id.as_deref();
    let cluster = cluster.map(|c| redoubt_proto::cluster_id("identity.cluster_id", c));
    Ok(NodeIdentity {
        node: redoubt_proto::node_id("identity.node_id", i.node_id)?,
        name: printable(&i.name),
        address: printable(&i.address),
        cluster: cluster.transpose()?,
        version: printable(&i.version),
    })
}

pub(crate) fn member(m: &v1::Member) -> Result<Member, InvalidField> {
    Ok(Member {
        node: redoubt_proto::node_id("member.node_id", m.node_id)?,
        name: printable(&m.name),
        address: printable(&m.address),
    })
}

pub(crate) fn member_to(m: &Member) -> v1::Member {
    v1::Member {
        node_id: m.node.get(),
        name: m.name.clone(),
        address: m.address.clone(),
    }
}

fn report(r: &v1::ReplicaReport) -> Result<ReplicaReport, InvalidField> {
    Ok(ReplicaReport {
        address: printable(&r.address),
        acked: Offset::new(r.acked),
        sent: Offset::new(r.sent),
        replid: redoubt_proto::replid("report.replid", &r.replid)?,
        state: printable(&r.state),
        full_syncs: r.full_syncs,
    })
}

pub(crate) fn report_to(r: &ReplicaReport) -> v1::ReplicaReport {
    v1::ReplicaReport {
        address: r.address.clone(),
        acked: r.acked.get(),
        sent: r.sent.get(),
        replid: r.replid.to_string(),
        state: r.state.clone(),
        full_syncs: r.full_syncs,
    }
}

fn disk(d: &v1::DiskStatus) -> DiskStatus {
    DiskStatus {
        condition: printable(&d.condition),
        rot_met: d.rot_met,
        ranges_repaired: d.ranges_repaired,
        copies_mended: d.copies_mended,
        passes: d.passes,
    }
}

fn member_standing(s: &v1::MemberStanding) -> Result<MemberStanding, InvalidField> {
    Ok(MemberStanding {
        member: member(required("standing.member", s.member.as_ref())?)?,
        votes: s.votes,
        lacks: s.lacks_entries,
        heard: s.heard_ms_ago.map(Duration::from_millis),
    })
}

fn make_printable(warning: &mut Warning) {
    (warning.cause, warning.remedy) = (printable(&warning.cause), printable(&warning.remedy));
}

fn vitals(message: v1::Vitals) -> Result<Vitals, InvalidField> {
    let mut vitals = reports::vitals_from(message)?;
    let drill = vitals.archive.as_mut().and_then(|it| it.drill.as_mut());
    let mut texts = Vec::from_iter(drill.and_then(|it| it.failure.as_mut()));
    let certificates = vitals.other_certificates.iter_mut();
    texts.extend(certificates.flat_map(|(program, cause)| [program, cause]));
    for (replay, warning) in &mut vitals.replay_warnings {
        texts.push(replay);
        make_printable(warning);
    }
    texts.into_iter().for_each(|text| *text = printable(text));
    vitals
        .warnings
        .iter_mut()
        .chain(&mut vitals.compaction_obstacle)
        .for_each(make_printable);
    Ok(vitals)
}

pub(crate) fn status(
    response: v1::GetStatusResponse,
    known: &KnownLineage,
) -> Result<NodeStatus, InvalidField> {
    let (s, measured) = (
        required("status", response.status)?,
        response.vitals.unwrap_or_default(),
    );
    let replicas = s.replicas.iter().map(|r| {
        let seen = report(required("replica.report", r.report.as_ref())?)?;
        Ok((printable(&r.replay), seen, Duration::from_millis(r.age_ms)))
    });
    let cells = s.cells.iter().map(|c| {
        let mut reported = cell(required("status.cell", c.cell.as_ref())?)?;
        let details = measured.cells.get(&reported.holder.get());
        reported.details = reports::details_from(details.cloned().unwrap_or_default());
        reported.details.warnings.iter_mut().for_each(make_printable);
        Ok((reported, Duration::from_millis(c.age_ms)))
    });
    let standings = s.standings.iter().map(member_standing);
    Ok(NodeStatus {
        identity: identity(required("status.identity", s.identity.as_ref())?)?,
        role: printable(&s.role),
        leader: s.leader.as_deref().map(printable),
        description: s
            .description
            .as_ref()
            .map(|it| description(it, known))
            .transpose()?,
        members: s.members.iter().map(member).collect::<Result<_, _>>()?,
        replicas: replicas.collect::<Result<_, InvalidField>>()?,
        disk: s.disk.as_ref().map(disk).unwrap_or_default(),
        compaction: s.fold.as_ref().map(|f| CompactionStatus {
            state: printable(&f.state),
            replay: printable(&f.replay),
            message: printable(&f.message),
            bytes_since_base: f.bytes_since_base,
            failures: f.failures,
            differing: f.differing.iter().map(|text| printable(text)).collect(),
        }),
        standings: standings.collect::<Result<_, _>>()?,
        cells: cells.collect::<Result<_, InvalidField>>()?,
        is_open_to_all: s.is_open_to_all,
        vitals: vitals(measured)?,
    })
}
