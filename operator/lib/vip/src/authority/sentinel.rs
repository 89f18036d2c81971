//! Asks Sentinels for the address of a master.

use super::polls::{Polls, Probe};
use super::resolver::{Resolver, look_up};
use crate::decide::Vote;
use crate::limits::REPLY_BYTES_MAX;
use crate::network::Network;
use crate::settings::Voters;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Server;
use redoubt_types::BootTime;
use redoubt_types::limits::LEASE;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

pub(super) struct SentinelWatch(Polls<Vec<IpAddr>>);

impl SentinelWatch {
    pub(super) fn start(env: &Env, sentinels: &Voters, master: &str, password: Option<&str>) -> Self {
        let probe = SentinelProbe {
            master: master.to_owned(),
            password: password.map(str::to_owned),
            resolver: Resolver::default(),
        };
        SentinelWatch(Polls::start(env, sentinels, &probe))
    }

    pub(super) fn votes(&self, network: &Network, now: BootTime) -> Vec<Vote> {
        // Every host has the loopback address, so that address does not identify this host.
        let is_here = |ip: &IpAddr| !ip.is_loopback() && network.has_unmarked(*ip);
        self.0
            .votes(now, LEASE, |master| match master.iter().any(is_here) {
                true => Vote::Here,
                false => Vote::Elsewhere,
            })
    }
}

#[derive(Clone)]
struct SentinelProbe {
    master: String,
    password: Option<String>,
    resolver: Resolver,
}

impl Probe for SentinelProbe {
    type Connection = Server;
    type Response = Vec<IpAddr>;

    async fn connect(&self, env: &Env, sentinel: &str) -> io::Result<Server> {
        // The poll limits the time.
        let server = Server::connect(env, sentinel, Duration::MAX).await?;
        let mut server = server.with_reply_limit(REPLY_BYTES_MAX);
        if let Some(password) = &self.password {
            server.log_in(None, password).await?;
        }
        Ok(server)
    }

    async fn query(&mut self, server: &mut Server, _: &str) -> io::Result<Option<Vec<IpAddr>>> {
        // Extra bytes after the previous reply must not count as this reply.
        server.connection.input.clear();
        let reply = server
            .call(&["SENTINEL", "get-master-addr-by-name", &self.master])
            .await?;
        if reply == Value::Null {
            return Ok(None);
        }
        let host = reply.as_array().and_then(|address| address.first()?.as_str());
        let host = host.ok_or_else(|| io::Error::other("the Sentinel's reply is not an address"))?;
        // With `announce-hostnames`, the Sentinel replies with a host name.
        let found = self.resolver.resolve(host, look_up(host.to_owned())).await;
        found.map(Some).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp_client::Connection;

    #[tokio::test]
    async fn a_sentinel_reply_gives_an_address_an_abstention_or_an_error() {
        let mut probe = SentinelProbe {
            master: "orders".to_owned(),
            password: None,
            resolver: Resolver::default(),
        };
        let endless = format!("$99999\r\n{}", "x".repeat(REPLY_BYTES_MAX));
        let rows = [
            ("*2\r\n$7\r\nfd00::1\r\n$4\r\n6379\r\n", "Ok(Some([fd00::1]))"),
            ("*-1\r\n", "Ok(None)"),
            ("-NOAUTH Authentication required.\r\n", "NOAUTH"),
            ("+OK\r\n", "not an address"),
            ("HTTP/1.1 400\r\n", "UnknownType"),
            ("*2\r\n", "UnexpectedEof"),
            (&endless, "too long"),
        ];
        for (reply, expected) in rows {
            let replies = io::Cursor::new(reply.to_owned());
            let connection: Connection =
                Connection::new(Box::new(tokio::io::join(replies, tokio::io::sink())), 0);
            let mut server =
                Server::over(&Env::real(), connection, Duration::MAX).with_reply_limit(REPLY_BYTES_MAX);
            let found = format!("{:?}", probe.query(&mut server, "").await);
            assert!(found.contains(expected), "{reply:?}: {found}");
        }
    }
}
