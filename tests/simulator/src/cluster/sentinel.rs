//! Asks a cell's Sentinel port for the master.

use super::clients::connect_to;
use super::{Cell, Journal, PROXY_PORT};
use crate::machine;
use crate::simulation::fail;
use redoubt_env::Env;
use std::time::Duration;

pub(super) const SENTINEL_PORT: u16 = 7002;

/// Returns the cell that `cell` names as the master. Fails the seed if the address is not that of a cell that may serve `journal`.
pub(crate) async fn master_named_by(env: &Env, journal: &Journal, cell: &Cell) -> Option<&'static Cell> {
    let mut connection = connect_to(env, cell, SENTINEL_PORT).await?;
    let asked = connection.call(&["SENTINEL", "get-master-addr-by-name", "mymaster"]);
    let reply = env.timeout(Duration::from_secs(1), asked).await.ok()?.ok()?;
    let [host, port] = reply.as_array()? else {
        return None;
    };
    let is_named = |cell: &&Cell| {
        host.as_str() == Some(&cell.host.ip().to_string()) && port.as_int() == Some(PROXY_PORT.into())
    };
    let named = journal
        .cells
        .get()
        .into_iter()
        .find(is_named)
        .filter(|cell| !cell.is_read_replica);
    machine::count("a client asks a Sentinel port");
    named.or_else(|| {
        fail(&format!(
            "a client is sent to no cell: {} names {reply:?}",
            cell.name
        ))
    })
}
