//! Implements the gRPC service `redoubt.v1.Hosts`.

use super::{Router, RpcResult};
use crate::server::authorize::Access;
use crate::server::request::meant;
use redoubt_env::blocking::lock;
use redoubt_env::net::host_of;
use redoubt_proto::v1::{self, hosts_server::Hosts};
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::{Request, Response, Status};

const CERTIFICATES_MAX: usize = 64;
const PROGRAM_BYTES_MAX: usize = 512;
const CAUSE_BYTES_MAX: usize = 1024;
const REPORT_AGE_MAX: Duration = Duration::from_secs(12);

/// When each certificate was last reported. The key has the journal, unless the report concerns all journals, and the program and the cause.
#[derive(Default)]
pub(super) struct ReportedCertificates(BTreeMap<(Option<String>, String, String), BootTime>);

impl ReportedCertificates {
    /// Returns the program and the cause of each recent report that concerns `journal`.
    pub(super) fn of(&self, journal: &str, now: BootTime) -> Vec<(String, String)> {
        let recent = self.0.iter().filter(|((only, ..), at)| {
            now.since(**at) <= REPORT_AGE_MAX && only.as_ref().is_none_or(|only| only == journal)
        });
        Vec::from_iter(recent.map(|((_, program, cause), _)| (program.clone(), cause.clone())))
    }
}

#[tonic::async_trait]
impl Hosts for Router {
    async fn read_clock(&self, _: Request<v1::ReadClockRequest>) -> RpcResult<v1::ReadClockResponse> {
        let response = v1::ReadClockResponse {
            wall_ms: self.host.env.wall().ms(),
        };
        Ok(Response::new(response))
    }

    async fn report_certificates(
        &self,
        request: Request<v1::ReportCertificatesRequest>,
    ) -> RpcResult<v1::ReportCertificatesResponse> {
        let (access, r) = (Access::from_request(&request)?, request.into_inner());
        let journal = r.journal.as_deref().map(meant);
        journal.map_or_else(|| access.require_all_journals(), |it| access.require_journal(it))?;
        let is_long = |it: &v1::ExpiringCertificate| {
            it.program.len() > PROGRAM_BYTES_MAX || it.cause.len() > CAUSE_BYTES_MAX
        };
        if r.certificates.iter().any(is_long) || journal.is_some_and(|it| it.len() > PROGRAM_BYTES_MAX) {
            return Err(Status::invalid_argument("a name or a cause is too long"));
        }
        let (mut reported, now) = (lock(&self.certificates), self.host.env.now());
        reported.0.retain(|_, at| now.since(*at) <= REPORT_AGE_MAX);
        for certificate in r.certificates {
            let program = match journal {
                Some(_) => format!("{} at {}", certificate.program, host_of(access.address())),
                None => certificate.program,
            };
            let key = (journal.map(str::to_owned), program, certificate.cause);
            if reported.0.len() < CERTIFICATES_MAX || reported.0.contains_key(&key) {
                reported.0.insert(key, now);
            }
        }
        Ok(Response::new(v1::ReportCertificatesResponse::default()))
    }
}
