//! Implements the gRPC service `redoubt.v1.Regions`.

use super::{Router, RpcResult};
use crate::admission::{AdmissionOutcome, RegionEntry};
use crate::copy::JournalCopy;
use crate::mirror::{admin, slots, status};
use crate::open_copy::OpenCopy;
use crate::region_link::Rival;
use crate::server::authorize::{Access, OPERATOR_JOURNAL};
use crate::server::journal::describe;
use crate::server::request::check_leader;
use crate::server::responses::{invalid, proposal_refusal, refusal};
use redoubt_client::RegionAction;
use redoubt_env::blocking::lock;
use redoubt_proto::v1::{self, Reason, Refusal, change_region_request::Action, regions_server};
use redoubt_proto::{InvalidField, cluster_id, region, required, settings};
use redoubt_types::{ClusterId, Offset};
use tonic::{Request, Response};

/// Accepts the journal's id from before a rejoin too, and lets a quorum confirm this leader's state.
async fn confirm(copy: &JournalCopy, cluster: &str, journal: &str) -> Result<(), Refusal> {
    let named = cluster.parse::<ClusterId>().ok().zip(copy.consensus.cluster());
    let is_own = named.is_some_and(|(named, own)| named.is_same_journal(own));
    check_leader(copy, if is_own { "" } else { cluster }, journal)?;
    copy.confirm().await.map_err(proposal_refusal)
}

async fn get(
    open: &OpenCopy,
    access: &Access,
    r: &v1::GetRegionRequest,
    response: &mut v1::GetRegionResponse,
) -> Result<(), Refusal> {
    if (r.settings_after.is_some() || r.rival.is_some()) && !access.may_copy_settings(&r.journal) {
        let why = "the certificate may not read users and parameters: use one from `redoubt certs --mirror`";
        return Err(refusal(Reason::Forbidden, why));
    }
    confirm(&open.copy, &r.cluster_id, &r.journal).await?;
    if let Some(rival) = &r.rival {
        record_rival(&open.copy, rival).map_err(invalid)?;
    }
    (response.status, response.description) = (
        Some(region::to_wire(&status::of(open))),
        describe(&open.copy, true, r.known),
    );
    response.cells = Some(region::cells_to(open.cells.for_regions(open.copy.env().now())));
    let record = open.copy.state().shard.clone();
    response.slots =
        (record.revision > 0).then(|| redoubt_shards::wire::record_to(&slots::mirrored_part(&record)));
    let table = open.copy.state().settings.clone();
    response.settings_revision = table.revision();
    response.settings = r.settings_after.map(|revision| match revision {
        0 => settings::update_to_wire(&table.to_settings().into()),
        revision => settings::update_to_wire(&table.since(revision)),
    });
    Ok(())
}

fn record_rival(copy: &JournalCopy, m: &v1::RegionRival) -> Result<(), InvalidField> {
    let rival = Rival {
        cluster: cluster_id("rival.cluster_id", &m.cluster_id)?,
        state: region::state_from(required("rival.state", m.state.clone())?)?,
        revision: copy.state().admission.region().revision,
        at: copy.env().now(),
    };
    lock(&copy.consensus.link).reported_rival = Some(rival);
    Ok(())
}

/// Returns the action, and its text for the audit log.
fn parse(action: Option<&Action>) -> Result<(RegionAction, String), InvalidField> {
    Ok(match action {
        Some(Action::BecomeMirrorOf(id)) => (
            RegionAction::BecomeMirrorOf(cluster_id("become_mirror_of", id)?),
            format!("become the mirror of cluster {id}"),
        ),
        Some(Action::AddMirror(id)) => (
            RegionAction::AddMirror(cluster_id("add_mirror", id)?),
            format!("add cluster {id} as the mirror"),
        ),
        Some(Action::RemoveMirror(true)) => (RegionAction::RemoveMirror, "remove the mirror".to_owned()),
        Some(Action::Switch(true)) => (RegionAction::Switch, "switch to the other region".to_owned()),
        Some(Action::SwitchToNewerServer(true)) => (
            RegionAction::SwitchToNewerServer,
            "switch to the other region, and accept a newer server".to_owned(),
        ),
        Some(Action::Promote(true)) => (
            RegionAction::Promote,
            "promote this region, and accept a loss".to_owned(),
        ),
        Some(Action::RejoinAt(fork)) => (
            RegionAction::RejoinAt(Offset::new(*fork)),
            format!("discard the stream after offset {fork}, and rejoin"),
        ),
        Some(Action::GiveUp(true)) => (
            RegionAction::GiveUp,
            "give this region up for the other one".to_owned(),
        ),
        Some(Action::KeepBoth(true)) => (
            RegionAction::KeepBoth,
            "keep both regions as independent journals".to_owned(),
        ),
        _ => return Err(InvalidField::new("action", "is missing or unknown")),
    })
}

impl Router {
    async fn change_pair(
        &self,
        open: &OpenCopy,
        r: &v1::ChangeRegionRequest,
        action: RegionAction,
    ) -> Result<(), Refusal> {
        let (copy, mut revision) = (&open.copy, r.revision);
        confirm(copy, &r.cluster_id, &r.journal).await?;
        if copy.state().admission.region().revision != revision {
            return Ok(());
        }
        if copy.journal().as_str() == OPERATOR_JOURNAL {
            return Err(refusal(
                Reason::Invalid,
                "the operator's own journal can't have a mirror",
            ));
        }
        let prepared = admin::prepare(open, &self.host.remote, action, (revision, r.only_check)).await;
        if prepared.is_err() {
            // An earlier attempt may have passed the guard and timed out. A refusal must mean that no attempt takes effect.
            copy.reads.apply_whole_log().await.map_err(proposal_refusal)?;
            if copy.state().admission.region().revision != revision {
                return Ok(());
            }
        }
        for change in prepared.map_err(|why| refusal(Reason::Invalid, why))? {
            if r.only_check {
                continue;
            }
            let entry = RegionEntry { revision, change };
            let outcome = copy.proposer.propose_control(entry.encode()).await;
            // Another change has come first, and the checks have not seen it.
            if outcome.map_err(proposal_refusal)? == AdmissionOutcome::Blank {
                break;
            }
            revision += u64::from(!entry.change.is_note());
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl regions_server::Regions for Router {
    async fn get_region(&self, request: Request<v1::GetRegionRequest>) -> RpcResult<v1::GetRegionResponse> {
        let (open, access) = (
            self.copy_for(&request, |r| &r.journal).await?,
            Access::from_request(&request)?,
        );
        let mut response = v1::GetRegionResponse::default();
        // A leader of version 0.1.3 refuses to give up without this.
        response.knows_give_up = true;
        response.refused = get(&open, &access, request.get_ref(), &mut response).await.err();
        Ok(Response::new(response))
    }

    async fn change_region(
        &self,
        request: Request<v1::ChangeRegionRequest>,
    ) -> RpcResult<v1::ChangeRegionResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let mut response = v1::ChangeRegionResponse::default();
        match parse(r.action.as_ref()) {
            Err(error) => response.refused = Some(invalid(error)),
            Ok((action, text)) => {
                let record = match r.only_check {
                    true => self.audit.unrecorded(),
                    false => self.audit.begin(&request, &r.journal, &text)?,
                };
                response.refused = self.change_pair(&open, r, action).await.err();
                record.end_with_response(response.refused.as_ref());
            }
        }
        Ok(Response::new(response))
    }
}
