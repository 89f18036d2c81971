//! Explains why a node gives no status. Only the code of its failure decides.

use crate::Facts;
use redoubt_client::{ClientError, Member};
use redoubt_types::warning::FREE_PORTS;
use redoubt_types::{HostPort, Unavailable};

/// The command that starts a node for `redoubt member`.
pub(crate) const NEW_NODE: &str = "`redoubt-journal --name NAME --dir EMPTY-DIRECTORY --listen HOST:PORT`";
pub(crate) const RECIPES: &str = "For hosts of `redoubt setup`, see docs/run/disasters.md.";
/// Follows the advice to start a silent node.
pub(crate) const IF_IT_RUNS: &str =
    "If it runs, read its log: it may be out of file descriptors, or its disk may hang.";

/// An endpoint that gave no status.
#[derive(Clone, Copy)]
pub(crate) struct Failure<'a> {
    pub(crate) endpoint: &'a str,
    pub(crate) why: &'a str,
    pub(crate) code: Unavailable,
}

/// A cause and its remedy, both in whole sentences.
pub(crate) struct Explanation {
    pub(crate) cause: String,
    pub(crate) remedy: String,
}

/// Returns each endpoint that gave no status.
pub(crate) fn failures<'a>(facts: &Facts<'a>) -> impl Iterator<Item = Failure<'a>> + use<'a> {
    let (responses, codes) = (facts.responses, facts.unavailable);
    responses.iter().filter_map(move |(endpoint, status)| {
        let why = match status.as_ref().err()? {
            ClientError::Unavailable(why) => why.as_str(),
            _ => "",
        };
        let code = codes.get(endpoint).copied().unwrap_or(Unavailable::Other);
        Some(Failure { endpoint, why, code })
    })
}

pub(crate) fn failure_at<'a>(facts: &Facts<'a>, address: &str) -> Option<Failure<'a>> {
    failures(facts).find(|failure| failure.endpoint == address)
}

impl Failure<'_> {
    /// Explains a connection that fails whether or not the node runs. Returns `None` for a silent node, and for a closed copy.
    pub(crate) fn explain(self) -> Option<Explanation> {
        let Failure { endpoint, why, code } = self;
        let host = HostPort::host_of(endpoint);
        let (cause, remedy) = match code {
            Unavailable::Tls => (
                format!("TLS fails with {endpoint}"),
                format!(
                    "Give this command and the node at {endpoint} certificates from the same CA, in `--cluster-ca`, `--cluster-cert` and \
                     `--cluster-key`. \
                     `redoubt certs DIRECTORY --node HOST` issues the node's files, and HOST must be the host in its `--listen`."
                ),
            ),
            Unavailable::PeerCertificateExpired => (
                format!("The certificate of the node at {endpoint} has expired, or is not valid yet"),
                format!("If this host's clock is wrong, correct it. Otherwise renew the certificate. {}", renew(host)),
            ),
            Unavailable::OwnCertificateExpired => (
                format!("For the node at {endpoint}, this command's certificate has expired, or is not valid yet"),
                format!(
                    "If the clock of {host} is wrong, correct it. Otherwise run `redoubt certs DIRECTORY --admin NAME`, where DIRECTORY holds \
                     the CA, and give this command the new files in `--cluster-cert` and `--cluster-key`. For a cell's certificate, use \
                     `--cell HOST` instead."
                ),
            ),
            Unavailable::Forbidden => (
                format!("The node at {endpoint} refuses this command's request"),
                "Give this command a certificate that may read the journal, in `--cluster-cert` and `--cluster-key`.".to_owned(),
            ),
            Unavailable::NoAddress => (
                format!("This host can't look up the name of {endpoint}"),
                format!(
                    "Mend the name servers in /etc/resolv.conf, or add the name to /etc/hosts, until `getent hosts {host}` prints an address. \
                     If the name is wrong, correct `--endpoints`. If it belongs to a container that is down, start that container."
                ),
            ),
            Unavailable::OutOfPorts => (
                format!("This host has no free local port for a connection to {endpoint}"),
                FREE_PORTS.to_owned(),
            ),
            Unavailable::OutOfFiles => (
                format!("This command has no file descriptor left for a connection to {endpoint}"),
                "Run it with a higher `ulimit -n`, or with a higher `LimitNOFILE` under systemd.".to_owned(),
            ),
            _ => return None,
        };
        let cause = format!("{cause}: {why}.");
        Some(Explanation { cause, remedy })
    }
}

/// Returns the remedy for the certificate of the node on `host`.
pub(crate) fn renew(host: &str) -> String {
    format!(
        "Run `redoubt certs DIRECTORY --node {host}`, where DIRECTORY holds the CA. Add any other names of that host after commas. If the \
         CA's own certificate expires, name a new DIRECTORY, and append its ca.pem to every `--cluster-ca`. Then copy the new files over \
         those of the node's `--cluster-cert` and `--cluster-key`. No restart is needed."
    )
}

/// Returns the clause that says how to replace the member `name`.
pub(crate) fn replace(name: &str) -> String {
    format!("start {NEW_NODE}, and run `redoubt member replace {name} HOST:PORT`")
}

/// The closed copy of a node that runs.
#[derive(Clone, Copy)]
pub(crate) struct ClosedCopy<'a> {
    /// The node's name, or its endpoint if `has_name` is false.
    node: &'a str,
    has_name: bool,
    why: &'a str,
    pub(crate) code: Unavailable,
}

/// Returns the closed copies of the journal. A node whose copy of `default` is closed lists nothing, but its refusal has the reason.
pub(crate) fn closed_copies<'a>(facts: &Facts<'a>) -> Vec<ClosedCopy<'a>> {
    let own = facts.listed.iter().filter(|listed| listed.name == *facts.journal);
    let listed = own.flat_map(|listed| &listed.closed).map(|copy| ClosedCopy {
        node: &copy.node,
        has_name: true,
        why: &copy.why,
        code: copy.code,
    });
    let refusals = failures(facts).filter(|failure| failure.code.is_closed_copy());
    let refused = refusals.map(|Failure { endpoint, why, code }| {
        let name = name_at(facts, endpoint);
        ClosedCopy {
            node: name.unwrap_or(endpoint),
            has_name: name.is_some(),
            why,
            code,
        }
    });
    listed.chain(refused).collect()
}

pub(crate) fn closed_copy_of<'a>(facts: &Facts<'a>, member: &'a Member) -> Option<ClosedCopy<'a>> {
    let refused = failure_at(facts, &member.address).filter(|failure| failure.code.is_closed_copy());
    let node = member.name.as_str();
    let listed = closed_copies(facts).into_iter().find(|copy| copy.node == node);
    listed.or(refused.map(|Failure { why, code, .. }| ClosedCopy {
        node,
        has_name: true,
        why,
        code,
    }))
}

/// Returns the name of the member at `address`, if a node that answers knows it.
pub(crate) fn name_at<'a>(facts: &Facts<'a>, address: &str) -> Option<&'a str> {
    let mut members = facts.statuses().flat_map(|status| &status.members);
    Some(members.find(|member| member.address == address)?.name.as_str())
}

impl ClosedCopy<'_> {
    pub(crate) fn explain(self) -> Explanation {
        let ClosedCopy { node, why, code, .. } = self;
        let replace = replace(if self.has_name { node } else { "NAME" });
        let cause = match code {
            Unavailable::CopyReverted => format!(
                "Node {node} has lost acknowledged entries, because its disk was reverted to an earlier state, such as a snapshot."
            ),
            _ => format!("Node {node} runs, but its copy of the journal is closed: {why}."),
        };
        let remedy = match code {
            Unavailable::CopyReverted => format!("Stop {node} for good. Then {replace}. {RECIPES}"),
            Unavailable::CopyWaitsForSpace => format!(
                "Free space on the disk of node {node}, or enlarge it. The node then reopens its journal by itself."
            ),
            Unavailable::CopyRepairing => format!(
                "Keep all other nodes running, because {node} fetches the damaged part from them. If its disk keeps failing, {replace}."
            ),
            Unavailable::CopyOpening => format!(
                "Wait until {node} has read its editlogs. If that never ends, make its `--dir` writable for the user of redoubt-journal, or {replace}."
            ),
            _ => format!(
                "Make the `--dir` of {node} and all files in it writable for the user of redoubt-journal, and then restart that node. If its disk is broken, {replace}."
            ),
        };
        Explanation { cause, remedy }
    }
}
