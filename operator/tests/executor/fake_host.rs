//! Provides fake hosts on loopback, and a client for them. A healthy host answers `ping` with `pong`, and the others misbehave.

use redoubt_env::{Env, Task};
use redoubt_executor::{Command, Executor, Failure, Pool, Weight};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behaviour {
    Healthy,
    Hangs,
    Refuses,
    /// Answers after 3 seconds.
    Slow,
    Garbage,
}

pub(super) struct FakeHost {
    pub(super) address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    _serving: Task<()>,
}

/// Starts 100 hung hosts, which is more than the executor has slots for. Then starts one host for each other fault.
pub(super) fn bad_hosts() -> Vec<FakeHost> {
    let others = [Behaviour::Refuses, Behaviour::Slow, Behaviour::Garbage];
    let behaviours = [Behaviour::Hangs; 100].into_iter().chain(others);
    behaviours.map(FakeHost::start).collect()
}

impl FakeHost {
    pub(super) fn start(behaviour: Behaviour) -> FakeHost {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        // A host that refuses connections keeps its port bound, so that no other process can listen there.
        let listener = match behaviour {
            Behaviour::Refuses => Err(socket),
            _ => Ok(socket.listen(128).unwrap()),
        };
        let accepted = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&accepted);
        let _serving = Env::real().spawn(async move {
            let Ok(listener) = &listener else {
                return std::future::pending().await;
            };
            loop {
                tokio::spawn(serve(listener.accept().await.unwrap().0, behaviour));
                count.fetch_add(1, Relaxed);
            }
        });
        FakeHost {
            address,
            accepted,
            _serving,
        }
    }

    pub(super) fn accepted(&self) -> usize {
        self.accepted.load(Relaxed)
    }

    pub(super) fn command(&self, weight: Weight) -> Command {
        Command::new(weight, self.address.to_string(), "ping")
    }

    /// Pings the host in the same way as the operator polls a site: with low weight and a single try.
    pub(super) async fn poll(&self, executor: &Executor, pool: &Pool<TcpStream>) -> Result<(), Failure> {
        executor
            .run_pooled(self.command(Weight::Low).once(), pool, |idle| self.ping(idle))
            .await
    }

    pub(super) async fn ping(&self, idle: Option<TcpStream>) -> Result<((), TcpStream), Failure> {
        let exchange = async {
            let mut stream = match idle {
                Some(stream) => stream,
                None => TcpStream::connect(self.address).await?,
            };
            stream.write_all(b"ping").await?;
            match &stream.read_u32().await?.to_be_bytes() {
                b"pong" => Ok(((), stream)),
                _ => Err(io::Error::other("garbage")),
            }
        };
        exchange
            .await
            .map_err(|error| Failure::Transient(error.to_string()))
    }
}

async fn serve(mut stream: TcpStream, behaviour: Behaviour) -> io::Result<()> {
    while stream.read(&mut [0; 1024]).await? > 0 {
        match behaviour {
            Behaviour::Hangs | Behaviour::Refuses => {}
            Behaviour::Garbage => stream.write_all(&b"\xff\x00\x1b[2J\r\n".repeat(100)).await?,
            Behaviour::Healthy => stream.write_all(b"pong").await?,
            Behaviour::Slow => {
                tokio::time::sleep(Duration::from_secs(3)).await;
                stream.write_all(b"pong").await?;
            }
        }
    }
    Ok(())
}
