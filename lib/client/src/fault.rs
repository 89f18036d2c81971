//! Describes why a node gave no usable response.

use crate::printable::printable;
use redoubt_env::net::failure_code;
use redoubt_env::net::tls::is_tls_error;
use redoubt_proto::{InvalidField, closed};
use redoubt_types::Unavailable;
use std::error::Error;
use std::io;
use tonic::{Code, Status};

const TLS_REQUIRED: &str = "the node requires TLS: set REDOUBT_CLUSTER_CA, REDOUBT_CLUSTER_CERT and REDOUBT_CLUSTER_KEY, or \
    --cluster-ca, --cluster-cert and --cluster-key";

/// HTTP/2 passes on only the text of an error below it. These are the words of the libraries h2 and rustls, and the advice for each.
const TLS_ADVICE: [(&str, &str); 4] = [
    (
        "frame with invalid size",
        "the node may require TLS: set --cluster-ca",
    ),
    (
        "InvalidContentType",
        "the node does not use TLS, but this program does",
    ),
    (
        "received fatal alert",
        "the node refuses this program's certificate: --cluster-cert has expired, or another CA signed it; issue a new one with \
         `redoubt certs`",
    ),
    (
        "not valid for name",
        "connect by one of those names, or renew the node's certificate with `redoubt certs --node`",
    ),
];

/// The reason why a node gave no usable response, as a code and in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeFault {
    pub(crate) code: Unavailable,
    pub(crate) text: String,
}

impl NodeFault {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        let (code, text) = (Unavailable::Other, text.into());
        NodeFault { code, text }
    }

    pub(crate) fn tls_required() -> Self {
        NodeFault {
            code: Unavailable::Tls,
            text: TLS_REQUIRED.to_owned(),
        }
    }
}

impl From<Status> for NodeFault {
    fn from(status: Status) -> Self {
        let mut text = printable(status.message());
        // tonic often says no more than "transport error". The real cause is the last error in the chain of sources.
        let causes = || std::iter::successors(status.source(), |e| (*e).source());
        let cause = causes().last().map(ToString::to_string);
        if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
            text = format!("{text}: {cause}");
        }
        let advice = TLS_ADVICE.iter().find(|(words, _)| text.contains(words));
        let of_connection = causes().find_map(|cause| failure_code(cause.downcast_ref::<io::Error>()?));
        let code = match closed::read(status.metadata()).first().copied().or(of_connection) {
            Some(code) => code,
            None if status.code() == Code::PermissionDenied => Unavailable::Forbidden,
            None if advice.is_some() || causes().any(is_tls_error) => Unavailable::Tls,
            None => Unavailable::Other,
        };
        if let Some((_, advice)) = advice {
            text = format!("{text} ({advice})");
        } else if text.is_empty() {
            text = format!("gRPC status {:?}", status.code());
        }
        NodeFault { code, text }
    }
}

impl From<InvalidField> for NodeFault {
    fn from(e: InvalidField) -> Self {
        NodeFault::new(format!("the node's answer is invalid: {e}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_code_counts_and_never_the_words() {
        let repairing = "this node is repairing its log";
        for (status, code) in [
            (
                closed::refusal(Unavailable::CopyOpening, repairing),
                Unavailable::CopyOpening,
            ),
            (Status::unavailable(repairing), Unavailable::Other),
            (
                Status::permission_denied("the certificate is a reader's"),
                Unavailable::Forbidden,
            ),
            (
                Status::unavailable("forbidden: a TLS certificate"),
                Unavailable::Other,
            ),
        ] {
            assert_eq!(NodeFault::from(status).code, code);
        }
    }
}
