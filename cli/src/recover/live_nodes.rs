//! Checks that the other members of the old cluster are down.
//!
//! A member counts as lost only if nothing accepts a connection at its address. A process that accepts the connection but does not answer
//! may still be the member. For example, the member may be repairing its log, or it may require a certificate.

use crate::failure::Failure;
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_journal::recover::Survivor;
use redoubt_types::NodeId;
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

/// Fails if a node of the old cluster answers at the address of any member of the logs `copies`, because that node is not lost and may have
/// more data. Otherwise returns a sentence for each member that may still be running. The first log is the survivor's log of `default`.
pub(super) async fn refuse_if_member_answers(
    env: &Env,
    copies: &[&Survivor],
) -> Result<Vec<String>, Failure> {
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
    // The command needs no endpoints, so it has not read the host's file.
    let with_host_tls = redoubt_config::host_tls().and_then(|tls| tls.towards_nodes(env).ok());
    let envs = Vec::from_iter([Some(env.clone()), with_host_tls].into_iter().flatten());
    let probes = members
        .iter()
        .map(|(id, address, at)| probe(env, &envs, copies[0], *id, address, at));
    let (mut answering, mut with_tls, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for (found, (.., at)) in join_all(probes).await.into_iter().zip(&members) {
        match found {
            Found::Lost => {}
            Found::Member => answering.push(at.as_str()),
            Found::RequiresTls => with_tls.push(at.as_str()),
            Found::Unknown(why) => unknown.push(why),
        }
    }
    if !answering.is_empty() {
        return Err(Failure::failed(format!(
            "can't recover while another node runs: {} still answers. If the remaining nodes are a majority, start this node again and \
             replace the lost ones (redoubt member replace). Otherwise stop them all, and pass their directories to this command too",
            answering.join(", ")
        )));
    }
    if !with_tls.is_empty() {
        return Err(Failure::failed(format!(
            "a process that requires TLS listens at the address of {}, so that node may still run. Pass a valid certificate \
             (--cluster-ca, --cluster-cert, --cluster-key) to identify it, or stop it. If it is another service, block its address in this \
             host's firewall",
            with_tls.join(", ")
        )));
    }
    Ok(unknown)
}

async fn probe(env: &Env, envs: &[Env], survivor: &Survivor, id: NodeId, address: &str, at: &str) -> Found {
    let conn = match env.timeout(CONNECT_TIMEOUT, env.net().connect(address)).await {
        // With TLS, `connect` includes the handshake, which a frozen process leaves unanswered.
        Err(_) => match env
            .timeout(CONNECT_TIMEOUT, Env::real().net().connect(address))
            .await
        {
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
        let node = crate::connect::plain_client(env, &[address.to_owned()]);
        match node.identify(address).await {
            // The old cluster may have replaced the member while the survivor was down.
            Ok(found) if found.cluster == Some(survivor.cluster) => return Found::Member,
            // After an interrupted run, the survivor has the new id already. So compare the id with which its log began.
            Ok(found)
                if found.node == id && found.cluster.is_some() && found.cluster != survivor.began_as =>
            {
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
