//! Implements the gRPC service `redoubt.v1.ShardMasters`, which serves the shards' masters and passes questions to them.

use super::shards::WAIT_MAX;
use super::{Router, RpcResult};
use crate::open_copy::OpenCopy;
use crate::server::request::check_leader;
use crate::server::responses::refusal;
use crate::value_and_refusal;
use redoubt_proto::v1::{self, Reason, shard_masters_server};
use redoubt_shards::{Question, wire};
use redoubt_types::{HolderId, ServerCondition};
use tonic::{Request, Response};

/// Returns the present state of a shard that this node leads.
fn live_shard(open: &OpenCopy) -> v1::LiveShard {
    let mut shard = v1::LiveShard {
        journal: open.copy.journal().to_string(),
        ..Default::default()
    };
    // This call also drops the reports of an earlier term, so it comes first.
    shard.is_collecting = open.is_new_leader();
    let (now, details) = (open.copy.env().now(), open.cells.details());
    let writer = {
        let state = open.copy.state();
        let writer = state.admission.writer().filter(|writer| !writer.released);
        let writer = writer.filter(|writer| !state.lease.remaining(writer, now).is_zero());
        writer.map(|writer| writer.holder)
    };
    for status in open.cells.all(now) {
        let Some(report) = status.cell else { continue };
        let holder = HolderId::new(report.holder);
        let details = holder.and_then(|holder| details.get(&holder));
        let server = details.map(|details| details.server).unwrap_or_default();
        let cell = v1::LiveCell {
            name: report.name,
            address: report.address,
            tls_address: report.tls_address,
            age_ms: status.age_ms,
            offset: report.offset,
            is_silent: server == ServerCondition::Silent,
            is_loading: server == ServerCondition::Loading,
            is_writer: writer.is_some() && holder == writer,
        };
        shard.cells.push(cell);
    }
    shard.is_served = match writer {
        None => Some(false),
        // A new leader restarts the lease, even for a dead writer.
        Some(_) if shard.is_collecting && !shard.cells.iter().any(|cell| cell.is_writer) => None,
        Some(writer) => Some(open.cells.outage_of(writer).is_none()),
    };
    shard
}

#[tonic::async_trait]
impl shard_masters_server::ShardMasters for Router {
    async fn list_copies(
        &self,
        request: Request<v1::ListShardsRequest>,
    ) -> RpcResult<v1::ListCopiesResponse> {
        let listed = self.list(&request, |_| Ok(())).await?;
        let (host, mut jobs) = (&self.host, Vec::new());
        for shard in &listed.shards {
            let handle = host.copy_by_name(&shard.journal);
            if handle.name.as_str() == shard.journal.as_str() {
                jobs.push(host.job(handle.number, |open| match open.copy.leads() {
                    Ok(()) => (Some(live_shard(&open)), None),
                    Err(_) => (None, open.copy.leader()),
                }));
            }
        }
        let copies = host.run_jobs(jobs).await;
        let mut response = v1::ListCopiesResponse::default();
        for (live, other_leader) in copies.into_iter().flatten() {
            response
                .led
                .extend(live.as_ref().map(|live| live.journal.clone()));
            response.live.extend(live);
            response.other_leaders.extend(other_leader);
        }
        response.other_leaders.sort();
        response.other_leaders.dedup();
        response.listed = Some(listed);
        Ok(Response::new(response))
    }

    async fn get_space(&self, request: Request<v1::GetShardRequest>) -> RpcResult<v1::GetSpaceResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let (env, dir) = (&self.host.env, &self.host.config.dir);
        let volume = env
            .on_optional_file(dir, |env, dir| env.files().volume(dir))
            .await;
        let (copy, usage) = (&open.copy, *open.copy.usage());
        let base_bytes = copy.state().admission.base().map_or(0, |base| base.bytes);
        let response = v1::GetSpaceResponse {
            refused: check_leader(copy, &r.cluster_id, &r.journal).err(),
            quota_bytes: usage.quota.disk_bytes,
            used_bytes: usage.disk_bytes(),
            needed_bytes: base_bytes + copy.since_base().0,
            free_bytes: volume.ok().map(|volume| volume.free),
        };
        Ok(Response::new(response))
    }

    async fn ask_master(&self, request: Request<v1::AskMasterRequest>) -> RpcResult<v1::AskMasterResponse> {
        let (open, r) = (self.copy_for(&request, |r| &r.journal).await?, request.get_ref());
        let question = r.question.clone().unwrap_or_default();
        let action = match wire::question_from(question.clone()) {
            Some(Question::Discard(slots)) => {
                let action = format!("discard the leftovers in the slots {slots:.100}");
                self.audit.begin(&request, &r.journal, &action)?
            }
            _ => self.audit.unrecorded(),
        };
        let ask = async {
            check_leader(&open.copy, &r.cluster_id, &r.journal)?;
            let (env, journal) = (&self.host.env, open.copy.journal());
            let silent = format!(
                "the master of {journal} does not answer: check that a cell serves it, with an up-to-date proxy"
            );
            let answer = self.host.questions.ask(env, journal, question).await;
            let answer = answer.ok_or_else(|| refusal(Reason::Invalid, silent))?;
            match &answer.error {
                Some(why) => Err(refusal(Reason::Invalid, format!("{journal}: {why}"))),
                None => Ok(answer),
            }
        };
        let (answer, refused) = value_and_refusal(ask.await);
        action.end_with_response(refused.as_ref());
        let response = v1::AskMasterResponse { refused, answer };
        Ok(Response::new(response))
    }

    async fn next_question(
        &self,
        request: Request<v1::NextQuestionRequest>,
    ) -> RpcResult<v1::NextQuestionResponse> {
        let (open, r) = (
            self.copy_for(&request, |r| &r.journal).await?,
            request.into_inner(),
        );
        let (copy, questions) = (&open.copy, &self.host.questions);
        let epoch = copy.state().shard.master.as_ref().map(|it| it.epoch.get());
        let mut response = v1::NextQuestionResponse::default();
        if let Err(refused) = check_leader(copy, &r.cluster_id, &r.journal) {
            response.refused = Some(refused);
        } else if epoch != Some(r.epoch) {
            response.refused = Some(refusal(
                Reason::Fenced,
                "the calling proxy is not the shard's current writer",
            ));
        } else {
            if let Some(answer) = r.answer {
                questions.answer(copy.journal(), r.id, answer);
            }
            let next = questions.take(copy.journal());
            if let Ok(Some((id, question))) = self.host.env.timeout(WAIT_MAX, next).await {
                (response.id, response.question) = (id, Some(question));
            }
        }
        Ok(Response::new(response))
    }
}
