//! Implements `redoubt adopt --check`, which says how far a move has come and which step is next. It changes nothing.

use super::direct_clients::{self, DirectClients};
use super::sentinels::{Failover, Sentinels};
use super::server;
use crate::args::Running;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use redoubt_client::{Client, Description};
use redoubt_env::Env;
use redoubt_proxy::adopt::ServerCode;
use redoubt_resp::info::parse_server;
use redoubt_types::{Offset, RunId};
use std::io;
use std::time::Duration;

/// The journal's relation to the old server.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    NoDataset,
    /// The journal has the dataset, and no proxy has served yet.
    Copied,
    NobodyServes,
    /// Only the leader knows whether the lease has lapsed, and it does not answer.
    LeaseUnknown,
    ServesOldServer,
    ServesAnotherServer,
}

/// The state of the old server.
struct OldServer {
    run_id: Option<RunId>,
    is_master: bool,
    clients: DirectClients,
    sentinels: Option<Sentinels>,
    failover: Failover,
    code: ServerCode,
}

/// Prints the state, and succeeds only if it is safe to hand over to another cell.
pub(super) async fn run(env: &Env, client: &Client, running: &Running) -> Result<(), Failure> {
    let address = &running.server;
    let old = inspect(env, running).await?;
    let journal = client.describe_with_lease(REQUEST_TIMEOUT).await;
    let journal = journal.map_err(|e| Failure::from_client_error("can't read the journal's state", &e))?;
    let (stage, cell) = (stage_of(&journal, old.run_id), &journal.writer.holder_name);
    output::line(&match stage {
        Stage::NoDataset => "The journal has no dataset yet.".to_owned(),
        Stage::Copied => "The journal has the dataset, but no proxy has served it yet.".to_owned(),
        Stage::NobodyServes => "The journal has the dataset, but no cell serves now.".to_owned(),
        Stage::LeaseUnknown => {
            format!("The journal has the dataset, and the cell {cell} may still serve it.")
        }
        Stage::ServesOldServer => {
            format!("The journal has the dataset, and the cell {cell} serves it from {address}.")
        }
        Stage::ServesAnotherServer => format!("The cell {cell} serves from another server than {address}."),
    });
    output::line(&match (&old.sentinels, &old.failover) {
        (None, _) => "No Sentinel is connected.".to_owned(),
        (Some(found), Failover::Impossible) => format!("{}. They can't fail over.", found.describe()),
        (Some(found), Failover::Possible) => format!("{}. They can fail over.", found.describe()),
        (Some(found), Failover::Unknown(why)) => {
            format!(
                "{}. Can't tell whether they can fail over: {why}",
                found.describe()
            )
        }
    });
    output::line(match (old.clients.lines.is_empty(), old.clients.knows_proxy) {
        (true, _) => "No client is connected directly.",
        (false, true) => "These clients are connected directly:",
        (false, false) => "These clients are connected, perhaps through a proxy:",
    });
    for line in &old.clients.lines {
        output::line(&format!("  {line}"));
    }
    for warning in &old.code.warnings {
        output::note(&format!("warning: {warning}"));
    }
    output::line(&next_step(stage, &old)?);
    Ok(())
}

async fn inspect(env: &Env, running: &Running) -> Result<OldServer, Failure> {
    let address = &running.server;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::PermissionDenied => Failure::failed(format!(
            "{address} refuses the check: {error}. Give --user and --password-file of a user that may run INFO and CLIENT LIST"
        )),
        _ => Failure::unavailable(format!(
            "can't query {address}: {error}. If that server is lost, docs/guides/sentinel.md says how to go on"
        )),
    };
    let upstream = server::upstream(env, running, address)?;
    let mut control = server::connect(env, &upstream).await.map_err(failed)?;
    let info = server::ask_for_text(&mut control, &["INFO"])
        .await
        .map_err(failed)?;
    server::refuse_sentinel(address, &info)?;
    // List the clients first, because the search for Sentinels opens another connection.
    let clients = direct_clients::find(env, &mut control).await.map_err(failed)?;
    let sentinels = Sentinels::find(env, &upstream).await.map_err(failed)?;
    let failover = match &sentinels {
        Some(sentinels) => sentinels.failover(env, running).await,
        None => Failover::Impossible,
    };
    Ok(OldServer {
        run_id: parse_server(info.as_bytes()).ok().map(|server| server.run_id),
        is_master: server::is_master(&info),
        clients,
        sentinels,
        failover,
        code: ServerCode::check(env, &upstream).await.map_err(failed)?,
    })
}

fn stage_of(journal: &Description, old_server: Option<RunId>) -> Stage {
    let writer = &journal.writer;
    match &writer.session {
        None if journal.position.tail == Offset::ZERO => Stage::NoDataset,
        None => Stage::Copied,
        Some(_) if !writer.serves() || writer.lease_remaining == Some(Duration::ZERO) => Stage::NobodyServes,
        Some(_) if writer.lease_remaining.is_none() => Stage::LeaseUnknown,
        Some(session) if Some(session.run_id) == old_server => Stage::ServesOldServer,
        Some(_) => Stage::ServesAnotherServer,
    }
}

/// Returns the next step. It is a failure, unless that step is the handover.
fn next_step(stage: Stage, old: &OldServer) -> Result<String, Failure> {
    let not_yet = |step: &str| Err(Failure::failed(format!("don't hand over yet. {step}")));
    let unknown = |step: &str| {
        Err(Failure::unchecked(format!(
            "can't tell whether it is safe to hand over. {step}"
        )))
    };
    let commands = old.sentinels.as_ref().map(Sentinels::commands_against_failover);
    let commands = commands.unwrap_or_default();
    match stage {
        Stage::NoDataset | Stage::Copied if !old.is_master => {
            not_yet("This server is a replica: adopt its master")
        }
        Stage::NoDataset | Stage::Copied => not_yet("Run this command without --check, or let it finish"),
        Stage::NobodyServes => not_yet("Follow the remedies of `redoubt health`"),
        Stage::ServesAnotherServer => Err(Failure::failed(
            "there is nothing to hand over, and direct writes no longer reach the journal. Move any remaining application at once, and \
             then stop the old Sentinels and servers: see docs/guides/sentinel.md",
        )),
        _ if old.failover == Failover::Possible => not_yet(&format!(
            "Stop the Sentinels' failovers, so that there can't be two masters:{commands}"
        )),
        _ if old.code.refusal.is_some() => not_yet(&format!(
            "On this server, {}",
            old.code.refusal.as_deref().unwrap_or_default()
        )),
        Stage::LeaseUnknown => {
            unknown("The journal's leader does not answer: add all nodes to --endpoints, and check again")
        }
        _ if !old.clients.knows_proxy => unknown(
            "Run this command as root on the host of the serving proxy, where it can recognize the proxy's connections",
        ),
        _ if !old.clients.lines.is_empty() => {
            not_yet("Give those clients the addresses of the proxies, or of their Sentinel ports")
        }
        _ if old.failover != Failover::Impossible => unknown("Stop the Sentinels, and check again"),
        _ if old.sentinels.is_some() => {
            Ok("It is safe to hand over. Stop the Sentinels, and run `redoubt failover`.".to_owned())
        }
        _ => Ok("It is safe to hand over. Run `redoubt failover`.".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::ExitCode;

    #[test]
    fn the_check_succeeds_only_if_nothing_speaks_against_the_handover() {
        let unknown = || Failover::Unknown(String::new());
        for (stage, failover, direct, knows_proxy, code) in [
            (Stage::ServesOldServer, Failover::Impossible, 0, true, 0),
            (Stage::ServesOldServer, Failover::Possible, 0, true, 1),
            (Stage::ServesOldServer, Failover::Impossible, 1, true, 1),
            (Stage::ServesOldServer, unknown(), 1, true, 1),
            (Stage::ServesOldServer, unknown(), 0, true, 2),
            (Stage::ServesOldServer, Failover::Impossible, 1, false, 2),
            (Stage::LeaseUnknown, Failover::Impossible, 0, true, 2),
            (Stage::NoDataset, Failover::Impossible, 0, true, 1),
            (Stage::Copied, Failover::Impossible, 0, true, 1),
            (Stage::NobodyServes, Failover::Impossible, 0, true, 1),
            (Stage::ServesAnotherServer, Failover::Impossible, 0, true, 1),
        ] {
            let lines = vec![String::new(); direct];
            let old = OldServer {
                run_id: None,
                is_master: true,
                clients: DirectClients { lines, knows_proxy },
                sentinels: None,
                failover,
                code: ServerCode::default(),
            };
            let found =
                next_step(stage, &old).map_or_else(|failure| failure.exit_code(), |_| ExitCode::SUCCESS);
            assert_eq!(
                found,
                ExitCode::from(code),
                "{stage:?}, {:?}, {direct}",
                old.failover
            );
        }
    }
}
