//! Talks to plain servers (servers without a journal). An error reply counts as a refusal, and every other failure is transient.

use crate::context::Context;
use crate::declaration::{Instance, MARK_SETTING};
use crate::observed::ServerState;
use bytes::Bytes;
use redoubt_env::files::read_password;
use redoubt_executor::{Command, Failure, Pool, Weight};
use redoubt_resp::info::{Role, parse_info, parse_replication};
use redoubt_resp_client::{Server, ServerError};
use redoubt_types::HostPort;
use std::sync::Arc;
use std::time::Duration;

const REPLY_BYTES_MAX: usize = 1 << 20;
/// A replica counts as connected to its master if their last contact is at most this old. A master pings each second, and a replica reports
/// the time in whole seconds.
const MASTER_SILENCE_SECONDS_MAX: u64 = 2;

/// The servers of one instance.
#[derive(Clone)]
pub(crate) struct Servers {
    context: Arc<Context>,
    secret: Option<String>,
    mark: String,
    pool: Pool<Server>,
}

impl Servers {
    pub(crate) fn new(context: &Arc<Context>, instance: &Instance) -> Servers {
        Servers {
            context: Arc::clone(context),
            secret: instance.server.secret.clone(),
            mark: instance.mark(),
            pool: Pool::default(),
        }
    }

    pub(crate) async fn connect(&self, address: &str) -> Result<Server, Failure> {
        // The executor limits the time of each command.
        let server = Server::connect(&self.context.env, address, Duration::MAX).await;
        let mut server = server.map_err(to_failure)?.with_reply_limit(REPLY_BYTES_MAX);
        if let Some(secret) = &self.secret {
            let path = self.context.flags.secrets_dir.join(secret);
            let password = self.context.on_disk(path, read_password).await?;
            server.log_in(None, &password).await.map_err(to_failure)?;
        }
        // Check that the server belongs to this instance. Making somebody else's server a replica would erase its data.
        let mark = server
            .call(&["CONFIG", "GET", MARK_SETTING])
            .await
            .map_err(to_failure)?;
        match mark.as_array().and_then(|pair| pair.get(1)?.as_str()) == Some(&self.mark) {
            true => Ok(server),
            false => Err(Failure::transient(
                "the server at this address does not belong to the instance",
            )),
        }
    }

    /// Asks a server for its state.
    pub(crate) async fn probe(self, address: String) -> Result<ProbeReply, Failure> {
        let (servers, address) = (&self, &address);
        let attempt = |idle: Option<Server>| async move {
            // Demoting a master closes its idle connections, so a failure here is normal. Try again on a new connection.
            if let Some(mut server) = idle
                && let Ok(info) = read_info(&mut server).await
            {
                return Ok((parse_state(&info), server));
            }
            let mut server = servers.connect(address).await?;
            Ok((parse_state(&read_info(&mut server).await?), server))
        };
        let command = Command::new(Weight::Low, address, "ask the server for its role").once();
        let executor = &self.context.executor;
        executor.run_pooled(command, &self.pool, attempt).await
    }
}

/// The state of a server that has replied. The error says why its `INFO` can't be understood.
pub(crate) type ProbeReply = Result<ServerState, String>;

fn parse_state(text: &[u8]) -> ProbeReply {
    let info = parse_info(text);
    let replication = parse_replication(text).map_err(|error| error.to_string())?;
    let master_address = (replication.role != Role::Master).then(|| {
        let host = replication.master_host.as_deref().unwrap_or_default();
        HostPort::new(host, replication.master_port.unwrap_or(0)).to_string()
    });
    let databases = info.fields().filter(|(name, _)| name.starts_with(b"db"));
    let keys = databases.filter_map(|(_, value)| {
        let counts = str::from_utf8(value).ok()?.strip_prefix("keys=")?;
        counts.split(',').next()?.parse::<u64>().ok()
    });
    let silence = info.number("master_last_io_seconds_ago");
    let run_id = info
        .get("run_id")
        .ok_or("the server's reply to INFO has no run_id")?;
    Ok(ServerState {
        run_id: run_id.to_owned(),
        version: info.product_and_version(),
        master_address,
        hears_master: replication.link_up
            && silence.is_some_and(|seconds| seconds <= MASTER_SILENCE_SECONDS_MAX),
        offset: replication.offset.get(),
        keys: keys.sum(),
        is_saving: ["aof_rewrite_in_progress", "aof_rewrite_scheduled"]
            .iter()
            .any(|field| info.number(field) == Some(1)),
        is_loading: info.number("loading") == Some(1),
    })
}

/// Returns the sections of `INFO` that the operator reads.
pub(crate) async fn read_info(server: &mut Server) -> Result<Bytes, Failure> {
    let sections = ["server", "persistence", "replication", "keyspace"];
    server.info(&sections).await.map_err(to_failure)
}

pub(crate) fn to_failure(error: ServerError) -> Failure {
    match error {
        ServerError::LoginRefused(_) | ServerError::Refused { .. } => Failure::Refused(error.to_string()),
        _ => Failure::transient(error),
    }
}
