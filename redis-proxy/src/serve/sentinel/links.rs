//! Keeps an idle connection (a *link*) to the Sentinel port of every other cell, to learn at once when that cell's proxy ends. A *cell* is
//! a Redis server with its proxy and its replay.
//!
//! The journal shows only after seconds that a cell is dead. That is too late for node-redis, which depends on the flag `disconnected`. A
//! stock Sentinel sets that flag as soon as its own link closes. Without the flag, node-redis would try to connect to the dead address for
//! ever, and block all commands meanwhile.

use super::SharedState;
use super::view::Address;
use redoubt_env::Task;
use redoubt_types::limits::RPC_DEADLINE;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// The pause between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(500);

/// The tasks that keep the links open. A task's key is the address of a Sentinel port, together with whether that port counts as down. A
/// connection to a crashed host never closes, so the link is replaced whenever the port's down flag changes.
#[derive(Default)]
pub(super) struct Links(BTreeMap<(Address, bool), Task<()>>);

impl Links {
    /// Starts and ends links, so that they match the topology.
    pub(super) fn update(&mut self, common: &Arc<SharedState>) {
        let wanted = common.topology.borrow().sentinel_ports();
        self.0.retain(|port, _| wanted.contains(port));
        for port in wanted {
            let address = port.0.clone();
            let start = || common.env.spawn(keep_link_open(Arc::clone(common), address));
            self.0.entry(port).or_insert_with(start);
        }
    }
}

/// Keeps a link to `address` open. The link counts as lost only if it has worked before and can't be opened again. A link that has never
/// opened proves nothing, because a firewall may block the port. A link that closes but opens again proves nothing either, because a TLS
/// port disconnects a client that sends nothing.
async fn keep_link_open(common: Arc<SharedState>, address: Address) {
    let (env, name) = (&common.env, address.to_string());
    let (mut has_worked, mut was_brief) = (false, false);
    loop {
        let began = env.now();
        if let Ok(Ok(mut conn)) = env.timeout(RPC_DEADLINE, env.net().connect(&name)).await {
            has_worked = true;
            common.update(|topology, _| topology.regain_link(&address));
            // The port never sends anything, so the read returns only when the link ends.
            let _ = conn.read_u8().await;
            // A process that is ending may accept one more connection, so it may take two attempts to see that the port is closed.
            // Reconnect at once, and pause only after two brief links in a row.
            let is_brief = env.now().since(began) < PAUSE;
            if !(std::mem::replace(&mut was_brief, is_brief) && is_brief) {
                continue;
            }
        } else if std::mem::take(&mut has_worked) {
            common.update(|topology, now| topology.lose_link(&address, now));
        }
        env.sleep(PAUSE).await;
    }
}
