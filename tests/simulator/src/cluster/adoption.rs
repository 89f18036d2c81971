//! Begins a journal with the data of a running server. A client writes to that server meanwhile, and the first attempts are interrupted.

use super::admin::{DEADLINE, repeat};
use super::clients::connect;
use super::programs::{DIR, SERVER_PORT};
use super::{Cell, Cluster, Journal, ServerSetup};
use crate::check::in_time;
use crate::machine::{self, random};
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_proxy::adopt::{Adoption, adopt};
use redoubt_proxy::upstream::Upstream;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::path::Path;
use std::time::Duration;

/// The list that the client fills.
pub(crate) const ADOPTED_LIST: &str = "adopted";
/// A user that the server has before its adoption.
pub(crate) const ADOPTED_USER: &str = "adopted";

impl Cluster {
    /// Adopts the server of the journal's first cell, which has started as a stock server.
    pub(super) async fn adopt(&self, journal: &'static Journal) {
        let (env, cell, mut random) = (&self.env, journal.cells.get()[0], random::sequence("adoption"));
        let (client, address) = (journal.client(env), format!("{}:{SERVER_PORT}", cell.host.ip()));
        drop(env.files().create_dir(Path::new(DIR)));
        let conn = repeat(env, "reach the server", || env.net().connect(&address)).await;
        let mut direct = Connection::new(conn, 64);
        let created = direct
            .call(&[
                "ACL",
                "SETUSER",
                ADOPTED_USER,
                "on",
                ">secret",
                "~*",
                "&*",
                "+@all",
            ])
            .await;
        assert_eq!(created.ok().as_ref().and_then(Value::as_str), Some("OK"));
        let adoption = Adoption {
            upstream: Upstream::new(address.clone(), None, None),
            dir: DIR.into(),
            bytes_per_second_max: None,
            check: None,
        };
        let adopting = async {
            for _ in 0..random.below(3) {
                drop(
                    env.timeout(
                        random.millis(16..=2047),
                        adopt(env, &client, &adoption, Default::default(), &drop),
                    )
                    .await,
                );
            }
            repeat(env, "adopt", || {
                adopt(env, &client, &adoption, Default::default(), &drop)
            })
            .await
        };
        let writing = async {
            loop {
                let reply = direct.call(&["RPUSH", ADOPTED_LIST, "element"]).await;
                let length = reply.as_ref().ok().and_then(Value::as_int);
                journal.adopted.set(
                    length.unwrap_or_else(|| fail(&format!("an adoption disturbs a client: {reply:?}")))
                        as usize,
                );
                env.sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            biased;
            never = writing => never,
            _ = adopting => machine::count("a server is adopted"),
        }
        // The reply to this write shows that the earlier ones are committed too.
        let acknowledged = async {
            while write_through(env, cell).await.is_none() {
                env.sleep(Duration::from_millis(100)).await;
            }
        };
        in_time(env, "an adopted server is not served", acknowledged).await;
        cell.server_setup.set(ServerSetup::Usual);
    }
}

async fn write_through(env: &Env, cell: &Cell) -> Option<()> {
    let mut connection = connect(env, cell).await?;
    let reply = env
        .timeout(DEADLINE, connection.call(&["RPUSH", ADOPTED_LIST, "last"]))
        .await;
    reply.ok()?.ok()?.as_int().map(drop)
}
