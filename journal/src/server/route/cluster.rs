//! Implements the gRPC service `redoubt.v1.Cluster`: status, checks, bootstrap and membership changes.

use super::{ResponseStream, Router, RpcResult};
use crate::catalog::member_from_wire;
use crate::members::{Change, ChangeProgress};
use crate::server::audit;
use crate::storage::SeedMember;
use redoubt_proto::v1::cluster_server::Cluster;
use redoubt_proto::{InvalidField, required, v1};
use redoubt_types::JournalName;
use tonic::{Request, Response, Status};

fn parse_member(field: &'static str, wire_member: Option<&v1::Member>) -> Result<SeedMember, InvalidField> {
    member_from_wire(required(field, wire_member)?)
}

fn parse_change(change: Option<&v1::change_member_request::Change>) -> Result<Change, InvalidField> {
    use v1::change_member_request::Change as Wire;
    Ok(match change {
        Some(Wire::Add(new)) => Change::Add(member_from_wire(new)?),
        Some(Wire::Remove(name)) => Change::Remove(name.clone()),
        Some(Wire::Move(v1::MoveMember { name, at })) => Change::Move {
            name: name.clone(),
            at: parse_member("move.at", at.as_ref())?,
        },
        None => return Err(InvalidField::new("change", "is missing")),
    })
}

/// Formats a membership change for the audit log.
fn format_change(change: Result<&Change, &InvalidField>) -> String {
    match change {
        Ok(Change::Add(new)) => format!("add the member {} at {}", new.name, new.address),
        Ok(Change::Remove(old)) => format!("remove the member {old}"),
        Ok(Change::Replace { old, new }) => {
            format!("replace the member {old} by {} at {}", new.name, new.address)
        }
        Ok(Change::Move { name, at }) => format!("move the member {name} to {}", at.address),
        Ok(Change::Align(_)) | Err(_) => "change the members".to_owned(),
    }
}

impl Router {
    /// Takes one step of a membership change, and records the request in the audit log.
    async fn change_and_record<T>(
        &self,
        request: &Request<T>,
        cluster: &str,
        change: Result<Change, InvalidField>,
    ) -> Result<Result<ChangeProgress, v1::Refusal>, Status> {
        let default = self.default_copy(request).await?;
        let action = format_change(change.as_ref());
        let action = self.audit.begin(request, JournalName::DEFAULT, &action)?;
        let changing = self.change(&default.copy, cluster, change).await;
        match &changing {
            Ok(ChangeProgress::GoesOn(_)) => action.end(audit::Outcome::Started),
            changing => action.end_with_response(changing.as_ref().err()),
        }
        Ok(changing)
    }
}

#[tonic::async_trait]
impl Cluster for Router {
    type CheckStream = ResponseStream<v1::CheckResponse>;

    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> RpcResult<v1::IdentifyResponse> {
        let default = self.host.default.enter().await?;
        let mut response = Response::new(default.identity());
        redoubt_proto::zone::write(response.metadata_mut(), self.host.config.placement.active_zone());
        Ok(response)
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        Ok(Response::new(open.status(request.get_ref(), None).await))
    }

    async fn check(&self, request: Request<v1::CheckRequest>) -> RpcResult<Self::CheckStream> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let (audit, r) = (&self.audit, request.get_ref());
        let action = audit.begin(&request, &r.journal, "verify the node's files")?;
        action.end(audit::Outcome::Started);
        let responses = open.span.in_scope(|| open.check_files(r));
        Ok(Response::new(open.while_open(responses)))
    }

    async fn bootstrap(&self, request: Request<v1::BootstrapRequest>) -> RpcResult<v1::BootstrapResponse> {
        let default = self.default_copy(&request).await?;
        let action = format!("bootstrap the cluster {}", request.get_ref().cluster_id);
        let action = self.audit.begin(&request, JournalName::DEFAULT, &action)?;
        let refused = default.bootstrap(request.get_ref()).await.err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::BootstrapResponse { refused }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> RpcResult<v1::JoinResponse> {
        let default = self.default_copy(&request).await?;
        let action = format!("join the cluster {}", request.get_ref().cluster_id);
        let action = self.audit.begin(&request, JournalName::DEFAULT, &action)?;
        let refused = default.join(request.get_ref()).await.err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::JoinResponse { refused }))
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> RpcResult<v1::ReplaceMemberResponse> {
        use v1::replace_member_response::Outcome;
        let r = request.get_ref();
        let change = parse_member("new", r.new.as_ref()).map(|new| Change::Replace {
            old: r.old.clone(),
            new,
        });
        let outcome = match self.change_and_record(&request, &r.cluster_id, change).await? {
            Ok(ChangeProgress::Done) => Outcome::Done(true),
            Ok(ChangeProgress::GoesOn(progress)) => Outcome::GoesOn(progress),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::ReplaceMemberResponse {
            outcome: Some(outcome),
        }))
    }

    async fn change_member(
        &self,
        request: Request<v1::ChangeMemberRequest>,
    ) -> RpcResult<v1::ChangeMemberResponse> {
        use v1::change_member_response::Outcome;
        let r = request.get_ref();
        let change = parse_change(r.change.as_ref());
        let outcome = match self.change_and_record(&request, &r.cluster_id, change).await? {
            Ok(ChangeProgress::Done) => Outcome::Done(true),
            Ok(ChangeProgress::GoesOn(progress)) => Outcome::GoesOn(progress),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::ChangeMemberResponse {
            outcome: Some(outcome),
        }))
    }
}
