//! Tells the nodes of expiring certificates, for the programs that send no other report.

use crate::client::Client;
use futures_util::future::join_all;
use redoubt_proto::{reports, v1};
use redoubt_types::limits::RPC_DEADLINE;

impl Client {
    /// Sends each program's name and cause to all nodes, unless there are none. They concern only this client's journal if `is_front`.
    pub async fn report_certificates(&self, is_front: bool, certificates: Vec<(String, String)>) {
        let (nodes, mut request) = (&self.inner.nodes, v1::ReportCertificatesRequest::default());
        request.journal = is_front.then(|| self.inner.journal.clone());
        request.certificates = reports::certificates_to(certificates);
        let request = &request;
        let send = |node| async move {
            let mut hosts = nodes.hosts(node).ok()?;
            let call = hosts.report_certificates(request.clone());
            nodes.call(RPC_DEADLINE, call).await.ok()
        };
        if !request.certificates.is_empty() {
            join_all((0..nodes.known_count()).map(send)).await;
        }
    }
}
