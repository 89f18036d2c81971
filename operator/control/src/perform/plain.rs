//! Carries out the operator's tasks on plain servers. A plain server is a stock server without a proxy or a journal.

use super::job::{EXPORT_MAX, TaskContext, TaskOutcome, done};
use crate::server::{Servers, read_info, to_failure};
use crate::task::{RecordChange, Target};
use bytes::Bytes;
use redoubt_env::files::Mode;
use redoubt_executor::{Command, Failure, Weight};
use redoubt_resp::info::parse_info;
use redoubt_resp_client::{Connection, Server};
use redoubt_types::HostPort;
use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a handover may pause writes while the replica catches up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CHUNK_BYTES: usize = 1 << 20;
/// The longest silence during the transfer of a dataset. A master sends a newline each second while it prepares its dataset.
const TRANSFER_SILENCE_MAX: Duration = Duration::from_secs(60);
const DISCONNECT_CLIENTS: &[&[u8]] = &[b"CLIENT", b"KILL", b"TYPE", b"normal"];
/// The settings that stop writes. They require more replicas than a master can have. The master therefore refuses writes, but still serves
/// a full sync.
const WRITES_BLOCKED: [(&str, &str); 2] = [
    ("min-replicas-to-write", "1000000"),
    ("min-replicas-max-lag", "10"),
];
/// The same settings, each with its older name and its default.
const WRITES_ALLOWED: [([&str; 2], &str); 2] = [
    (["min-replicas-to-write", "min-slaves-to-write"], "0"),
    (["min-replicas-max-lag", "min-slaves-max-lag"], "10"),
];

/// Promotes `to` after the master has failed. The failed master is unreachable or already a replica, so this task sends it no command and
/// demotes it only in the operator's record. Later tasks direct the clients to `to`, and make the failed master a replica as soon as it
/// replies.
pub(super) async fn promote(
    job: &TaskContext,
    from: Option<Target>,
    to: Target,
) -> Result<TaskOutcome, Failure> {
    let command = command(Weight::Critical, &to, "promote the server");
    job.run(command, || replicate(job, &to, ("NO", "ONE"))).await?;
    let text = match from {
        Some(from) if from.container == to.container => {
            format!("{} serves; writes that it had not saved are lost", to.container)
        }
        Some(from) => format!(
            "{} serves; writes that it had not received from {} are lost",
            to.container, from.container
        ),
        None => format!("{} serves", to.container),
    };
    done(text, RecordChange::Promoted(to))
}

pub(super) async fn follow(
    job: &TaskContext,
    replica: &Target,
    master: &Target,
) -> Result<TaskOutcome, Failure> {
    let (host, port) = host_and_port(master)?;
    let command = command(Weight::High, replica, "make the server a replica");
    job.run(command, || replicate(job, replica, (host, &port)))
        .await?;
    done(format!("it follows {}", master.container), RecordChange::None)
}

async fn replicate(job: &TaskContext, target: &Target, (host, port): (&str, &str)) -> Result<(), Failure> {
    let (mut server, info) = connect(job, target).await?;
    let replicaof = ["REPLICAOF", host, port].map(str::as_bytes);
    let mut commands = vec![&replicaof[..]];
    // If the successor died during a handover, the master waits for ever and refuses `REPLICAOF`. `FAILOVER ABORT` ends the wait, but also
    // resumes the paused clients. The server must become a replica before it serves those clients, so both commands are sent in one write.
    if is_handing_over(&info) {
        commands.insert(0, &[b"FAILOVER", b"ABORT"]);
    }
    if port != "ONE" && (is_master(&info) || is_handing_over(&info)) {
        commands.push(DISCONNECT_CLIENTS);
    }
    for reply in server.call_all(&commands).await.map_err(to_failure)? {
        reply.reject_error(|error| Failure::Refused(format!("the server refuses its new role: {error}")))?;
    }
    Ok(())
}

/// Moves the master role from `from` to `to` with `FAILOVER`. That command pauses writes until the replica has caught up, and demotes the
/// master before it promotes the replica.
pub(super) async fn hand_over(job: &TaskContext, from: &Target, to: Target) -> Result<TaskOutcome, Failure> {
    let (host, port) = host_and_port(&to)?;
    let hand_over = || async {
        let (mut old, info) = connect(job, from).await?;
        if is_master(&info) && !is_handing_over(&info) {
            let timeout = CATCH_UP_MAX.as_millis().to_string();
            old.call(&["FAILOVER", "TO", host, &port, "TIMEOUT", &timeout])
                .await
                .map_err(to_failure)?;
        }
        while is_handing_over(&read_info(&mut old).await?) {
            job.context.env.sleep(POLL_INTERVAL).await;
        }
        if is_master(&read_info(&mut old).await?) || !is_master(&connect(job, &to).await?.1) {
            return Err(Failure::Refused(format!(
                "the handover failed: {} did not catch up with the master within {CATCH_UP_MAX:?}",
                to.container
            )));
        }
        old.call(DISCONNECT_CLIENTS).await.map_err(to_failure)
    };
    let command = command(Weight::High, from, "hand over").lasting(CATCH_UP_MAX);
    job.run(command, hand_over).await?;
    let text = format!("{} serves, and has every write", to.container);
    done(text, RecordChange::Promoted(to))
}

pub(super) async fn export(job: &TaskContext, master: &Target) -> Result<TaskOutcome, Failure> {
    let run_id = master.run_id.as_deref().unwrap_or_default();
    let path = job.base_path(&format!("{run_id:.12}")).await?;
    let export = || async {
        let (mut server, _) = connect(job, master).await?;
        for (key, value) in WRITES_BLOCKED {
            config_set(&mut server, key, value).await?;
        }
        download(job, server.connection, &path).await
    };
    let command = command(Weight::Normal, master, "export a last base").lasting(EXPORT_MAX);
    job.run(command, export).await?;
    job.export_outcome(&path, None)
}

/// Downloads the server's dataset. The file appears at `path` only once it is complete and synced.
async fn download(job: &TaskContext, mut server: Connection, path: &Path) -> Result<(), Failure> {
    let (context, partial) = (&job.context, path.with_extension("partial"));
    let file = context
        .on_disk(partial.clone(), |files, partial| {
            // An earlier try may have left a partial file. If it can't be removed, `open` fails.
            let _ = files.remove(partial);
            files.open(partial, Mode::CreateNew)
        })
        .await?;
    server.send(&[&["SYNC"]]).await.map_err(Failure::transient)?;
    let write = |chunk: Vec<u8>, at: u64| {
        let file = Arc::clone(&file);
        context.on_disk(partial.clone(), move |_, _| {
            file.write_at(&[IoSlice::new(&chunk)], at)
        })
    };
    let (env, failed) = (&context.env, Failure::transient);
    let download = server.download(env, TRANSFER_SILENCE_MAX, CHUNK_BYTES, failed, write);
    download.await?;
    let dir = context.flags.bases_dir.clone();
    context
        .on_disk(path.to_owned(), move |files, path| {
            file.sync_data()?;
            files.rename(&partial, path)?;
            files.sync_dir(&dir)
        })
        .await
}

pub(super) async fn allow_writes(job: &TaskContext, target: &Target) -> Result<TaskOutcome, Failure> {
    let allow_writes = || async {
        let (mut server, _) = connect(job, target).await?;
        for (names, default) in WRITES_ALLOWED {
            let value = declared_number(&job.instance.server.directives, names).unwrap_or(default);
            config_set(&mut server, names[0], value).await?;
        }
        Ok(())
    };
    let command = command(Weight::High, target, "allow writes");
    job.run(command, allow_writes).await?;
    let effect = RecordChange::WritesAllowed(target.container.clone());
    done("the server accepts writes again", effect)
}

async fn config_set(server: &mut Server, key: &str, value: &str) -> Result<(), Failure> {
    let reply = server.call(&["CONFIG", "SET", key, value]).await;
    reply.map(drop).map_err(to_failure)
}

/// Returns the number that the last line with one of `names` sets. The server ignores the case of a name, and accepts quotes.
fn declared_number<'a>(config: &'a [String], names: [&str; 2]) -> Option<&'a str> {
    config.iter().rev().find_map(|line| {
        let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
        let (name, value) = (words.next()?, words.next()?);
        let is_wanted = names.iter().any(|known| known.eq_ignore_ascii_case(name));
        is_wanted.then_some(value)
    })
}

/// Connects to the server, and checks that it is still the process that the planner saw. Also returns its `INFO`.
async fn connect(job: &TaskContext, target: &Target) -> Result<(Server, Bytes), Failure> {
    let servers = Servers::new(&job.context, &job.instance);
    let address = target.address.as_deref().unwrap_or_default();
    let mut server = servers.connect(address).await?;
    let info = read_info(&mut server).await?;
    if parse_info(&info).get("run_id") != target.run_id.as_deref() {
        let why = format!("{} has restarted since the task was planned", target.container);
        return Err(Failure::Refused(why));
    }
    job.check_lease()?;
    Ok((server, info))
}

fn is_master(info: &[u8]) -> bool {
    parse_info(info).get("role") == Some("master")
}

fn is_handing_over(info: &[u8]) -> bool {
    parse_info(info)
        .get("master_failover_state")
        .is_some_and(|state| state != "no-failover")
}

fn host_and_port(target: &Target) -> Result<(&str, String), Failure> {
    let address = target.address.as_deref().and_then(HostPort::parse);
    let split = address.map(|address| (address.host(), address.port().to_string()));
    split.ok_or_else(|| Failure::Refused(format!("the address of {} is not known", target.container)))
}

/// Returns a command that is tried only once. If the server fails, the planner must choose again.
fn command(weight: Weight, target: &Target, action: &str) -> Command {
    let name = target.address.as_ref().unwrap_or(&target.container);
    Command::new(weight, name, action).once()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thaw_finds_the_declared_number_in_every_spelling() {
        for (last, expected) in [
            ("hz 5", "1"),
            ("min-slaves-to-write 2", "2"),
            (" MIN-REPLICAS-TO-WRITE\t\"3\"", "3"),
            ("min-slaves-max-lag 4", "1"),
        ] {
            let config = ["min-replicas-to-write 1", last].map(str::to_owned);
            assert_eq!(declared_number(&config, WRITES_ALLOWED[0].0), Some(expected));
        }
    }
}
