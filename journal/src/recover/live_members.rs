//! Checks that the other members of the old cluster are down.
//!
//! A member counts as lost only if nothing accepts a connection at its address. A process that accepts the connection but does not answer
//! may still be the member. For example, the member may be repairing its log, or it may require a certificate.

use super::Survivor;
use futures_util::future::join_all;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::{JournalName, NodeId};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A member that does not accept a connection within this time counts as lost. The time is long enough for TCP's second and third attempts
/// to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first bytes of a client without TLS.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS alert.
const TLS_ALERT: u8 = 0x15;

/// The result of asking a member's address.
enum Found {
    Lost,
    Member,
    /// A process that requires TLS, and that no certificate of this command fits.
    RequiresTls,
    /// The member may still run, for the reason in this sentence.
    Unknown(String),
}

/// The members that are not lost, or may not be. All lists are empty if nothing listens at any member's address.
#[derive(Clone, Debug, Default)]
pub struct LiveMembers {
    /// Each member at whose address a node of the old cluster answers. That node may have more data, so it forbids a recovery.
    pub answering: Vec<String>,
    /// Each member at whose address an unidentified program requires TLS. That forbids a recovery too.
    pub with_tls: Vec<String>,
    /// A sentence for each other member that may still run. A recovery then needs the administrator's consent.
    pub unknown: Vec<String>,
}

/// Asks the address of each member of the logs `copies`. The first log is the survivor's log of `default`.
///
/// `envs` has an environment for each certificate that may fit, and must not be empty. `plain` connects without TLS.
pub async fn probe_members(envs: &[Env], plain: &Env, copies: &[&Survivor]) -> LiveMembers {
    let mut members: Vec<(NodeId, &str, String)> = Vec::new();
    for (id, peer, _) in copies.iter().flat_map(|copy| &copy.members) {
        if members
            .iter()
            .all(|(_, address, _)| *address != peer.address.as_str())
        {
            members.push((
                *id,
                peer.address.as_str(),
                format!("{} at {}", peer.name, peer.address),
            ));
        }
    }
    let probes = members
        .iter()
        .map(|(id, address, at)| probe(envs, plain, copies[0], *id, address, at));
    let mut live = LiveMembers::default();
    for (found, (.., at)) in join_all(probes).await.into_iter().zip(&members) {
        match found {
            Found::Lost => {}
            Found::Member => live.answering.push(at.clone()),
            Found::RequiresTls => live.with_tls.push(at.clone()),
            Found::Unknown(why) => live.unknown.push(why),
        }
    }
    live
}

async fn probe(envs: &[Env], plain: &Env, survivor: &Survivor, id: NodeId, address: &str, at: &str) -> Found {
    let env = &envs[0];
    let conn = match env.timeout(CONNECT_TIMEOUT, env.net().connect(address)).await {
        // With TLS, `connect` includes the handshake, which a frozen process leaves unanswered.
        Err(_) => match env.timeout(CONNECT_TIMEOUT, plain.net().connect(address)).await {
            Ok(Ok(conn)) => conn,
            _ => return Found::Lost,
        },
        Ok(Err(e)) if means_no_listener(e.kind()) => return Found::Lost,
        Ok(Err(e)) => return Found::Unknown(format!("can't check that node {at} is down: {e}")),
        Ok(Ok(conn)) => conn,
    };
    let first_byte = env.timeout(CONNECT_TIMEOUT, first_byte_of_answer(conn)).await;
    let mut is_other_node = false;
    for env in envs {
        let config = ClientConfig {
            endpoints: vec![address.to_owned()],
            journal: JournalName::default(),
            cluster: None,
        };
        // After an interrupted run, the survivor has the new id already. So compare the id with which its log began too.
        let is_old = |cluster| cluster == survivor.cluster || Some(cluster) == survivor.began_as;
        match Client::new(env.clone(), config).identify(address).await {
            // The old cluster may have replaced the member while the survivor was down.
            Ok(found) if found.cluster.is_some_and(is_old) => return Found::Member,
            Ok(found) if found.node == id && found.cluster.is_some() => {
                return Found::Unknown(format!(
                    "node {at} has been recovered already, and runs another cluster"
                ));
            }
            Ok(found) if found.node == id => return Found::Member,
            other => is_other_node |= other.is_ok(),
        }
    }
    match first_byte {
        Ok(Ok(TLS_ALERT)) if !is_other_node => Found::RequiresTls,
        _ => Found::Unknown(format!(
            "a process listens at the address of {at}, so that node may still run: stop it"
        )),
    }
}

async fn first_byte_of_answer(mut conn: Box<dyn Conn>) -> io::Result<u8> {
    conn.write_all(HTTP2_PREFACE).await?;
    conn.read_u8().await
}

/// Whether a connection error shows that nothing listens at the address.
fn means_no_listener(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionRefused | ErrorKind::TimedOut | ErrorKind::HostUnreachable
    )
}
