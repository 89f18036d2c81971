//! Runs a real redis-server that counts replication offsets from 0. The system tests of capture use this file too.

use super::TIMEOUT;
use bytes::{Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_env::planted::patience;
use redoubt_proxy::upstream::{Control, Upstream};
use redoubt_resp::info::{parse_info, parse_replication};
use redoubt_test_server::{REDIS_SERVER, ServerProcess};
use redoubt_types::Offset;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The server's flags, separated by spaces.
const FLAGS: &str = "--appendonly no --enable-debug-command local --lua-time-limit 20 --repl-diskless-sync-delay 0 --repl-backlog-ttl 0";

/// A redis-server that is killed on drop.
pub(crate) struct Server {
    process: ServerProcess,
    pub(crate) addr: String,
}

impl Server {
    pub(crate) async fn start(env: &Env) -> Self {
        let process = ServerProcess::spawn(REDIS_SERVER, &Vec::from_iter(FLAGS.split(' ')), None);
        let addr = format!("127.0.0.1:{}", process.port);
        let server = Server { process, addr };
        server.wait_until_ready(env).await;
        server
    }

    /// Kills the server, and starts an empty server at the same address.
    pub(crate) async fn replace(&mut self, env: &Env) {
        self.process.respawn(&Vec::from_iter(FLAGS.split(' ')));
        self.wait_until_ready(env).await;
    }

    async fn wait_until_ready(&self, env: &Env) {
        for _ in 0..6000 {
            if let Ok(mut control) = Control::connect(env, &self.upstream(), patience(TIMEOUT)).await
                && control
                    .call(&[b"PING"], patience(TIMEOUT))
                    .await
                    .is_ok_and(|v| v.as_str() == Some("PONG"))
            {
                self.start_counting_offsets(env).await;
                return;
            }
            env.sleep(Duration::from_millis(10)).await;
        }
        panic!("redis-server did not start");
    }

    /// Attaches a replica briefly, because a server counts offsets only once it has had a replica.
    ///
    /// The server has a periodic timer. The first tick of that timer sends a PING to each attached replica, and the PING would add to the
    /// offset. So this function waits for the first tick before it attaches the replica. The timer samples the memory use just before the
    /// PING, so the tick is over once the server reports its memory use.
    async fn start_counting_offsets(&self, env: &Env) {
        let mut timer = self.control(env).await;
        loop {
            let info = timer
                .call(&[b"INFO", b"memory"], patience(TIMEOUT))
                .await
                .unwrap();
            let info = parse_info(info.as_bytes().unwrap());
            if info.number("used_memory_rss").unwrap() > 0 {
                break;
            }
            env.sleep(Duration::from_millis(1)).await;
        }
        let mut replica = env.net().connect(&self.addr).await.unwrap();
        let (mut received, mut control) = (BytesMut::new(), self.control(env).await);
        // Send the commands one at a time, because a server refuses a PSYNC while a reply is pending.
        for (command, reply) in [
            ("REPLCONF capa eof capa psync2\r\n", "+OK"),
            ("PSYNC ? -1\r\n", "+FULLRESYNC"),
        ] {
            replica.write_all(command.as_bytes()).await.unwrap();
            while !received.windows(reply.len()).any(|w| w == reply.as_bytes()) {
                let read = env
                    .timeout(patience(TIMEOUT), replica.read_buf(&mut received))
                    .await;
                read.unwrap().unwrap();
            }
        }
        drop(replica);
        loop {
            let info = control
                .call(&[b"INFO", b"replication"], patience(TIMEOUT))
                .await
                .unwrap();
            let info = parse_replication(info.as_bytes().unwrap()).unwrap();
            if info.connected_slaves == 0 {
                return;
            }
            env.sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn upstream(&self) -> Upstream {
        self.addr.clone().into()
    }

    pub(crate) async fn control(&self, env: &Env) -> Control {
        Control::connect(env, &self.upstream(), patience(TIMEOUT))
            .await
            .unwrap()
    }

    /// Returns the text of `INFO replication`.
    pub(crate) async fn replication_info(&self, env: &Env) -> Bytes {
        let mut control = self.control(env).await;
        let info = control
            .call(&[b"INFO", b"replication"], patience(TIMEOUT))
            .await
            .unwrap();
        Bytes::copy_from_slice(info.as_bytes().unwrap())
    }

    pub(crate) async fn offset(&self, env: &Env) -> Offset {
        parse_replication(&self.replication_info(env).await)
            .unwrap()
            .offset
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }
}
