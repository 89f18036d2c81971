//! `redoubt.v1.Cluster`.

use super::{Answer, Answers, Router};
use crate::catalog::member_from;
use crate::raft::{Change, Changing};
use crate::segment::SeedMember;
use redoubt_proto::v1::cluster_server::Cluster;
use redoubt_proto::{InvalidField, v1};
use tonic::{Request, Response};
use tracing::Instrument;

fn member(field: &'static str, member: Option<&v1::Member>) -> Result<SeedMember, InvalidField> {
    member_from(member.ok_or_else(|| InvalidField::new(field, "is missing"))?)
}

fn change_of(change: Option<&v1::change_member_request::Change>) -> Result<Change, InvalidField> {
    use v1::change_member_request::Change as Wire;
    Ok(match change {
        Some(Wire::Add(new)) => Change::Add(member_from(new)?),
        Some(Wire::Remove(name)) => Change::Remove(name.clone()),
        Some(Wire::Move(v1::MoveMember { name, at })) => Change::Move {
            name: name.clone(),
            at: member("move.at", at.as_ref())?,
        },
        None => return Err(InvalidField::new("change", "is missing")),
    })
}

#[tonic::async_trait]
impl Cluster for Router {
    type CheckStream = Answers<v1::CheckResponse>;

    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> Answer<v1::IdentifyResponse> {
        Ok(Response::new(self.0.default.open()?.cluster.identity()))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Answer<v1::StatusResponse> {
        self.copy(&request, |r| &r.journal)?.cluster.status(request).await
    }

    async fn check(&self, request: Request<v1::CheckRequest>) -> Answer<Self::CheckStream> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let answer = copy.cluster.check(request).instrument(copy.span.clone()).await?;
        Ok(answer.map(|answers| copy.while_open(answers)))
    }

    async fn bootstrap(&self, request: Request<v1::BootstrapRequest>) -> Answer<v1::BootstrapResponse> {
        self.default_copy(&request)?.cluster.bootstrap(request).await
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Answer<v1::JoinResponse> {
        self.default_copy(&request)?.cluster.join(request).await
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Answer<v1::ReplaceMemberResponse> {
        use v1::replace_member_response::Outcome;
        let default = self.default_copy(&request)?;
        let r = request.into_inner();
        let change = member("new", r.new.as_ref()).map(|new| Change::Replace { old: r.old, new });
        let outcome = match self.change(&default.node, &r.cluster_id, change).await {
            Ok(Changing::Done) => Outcome::Done(true),
            Ok(Changing::GoesOn(how_far)) => Outcome::GoesOn(how_far),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::ReplaceMemberResponse {
            outcome: Some(outcome),
        }))
    }

    async fn change_member(
        &self,
        request: Request<v1::ChangeMemberRequest>,
    ) -> Answer<v1::ChangeMemberResponse> {
        use v1::change_member_response::Outcome;
        let default = self.default_copy(&request)?;
        let r = request.into_inner();
        let outcome = match self
            .change(&default.node, &r.cluster_id, change_of(r.change.as_ref()))
            .await
        {
            Ok(Changing::Done) => Outcome::Done(true),
            Ok(Changing::GoesOn(how_far)) => Outcome::GoesOn(how_far),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::ChangeMemberResponse {
            outcome: Some(outcome),
        }))
    }
}
