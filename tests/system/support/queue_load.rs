//! A load that notices a command that ran without a reply. Its clients reconnect, but never send a command again.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{ensure, eventually, query};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const SOON: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// The job of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Appends tokens to the list `log`, with 16 commands in flight.
    Writer,
    /// Pushes tokens to the list `jobs`, one at a time.
    Producer,
    /// Waits in `BRPOP jobs`, without a timeout.
    Worker,
}

struct Client {
    role: Role,
    address: String,
    /// The tokens that the server has acknowledged, or has delivered to a worker.
    tokens: Mutex<Vec<String>>,
    stops: AtomicBool,
}

impl Client {
    fn count(&self) -> usize {
        self.tokens.lock().unwrap().len()
    }

    async fn run(self: Arc<Client>, number: usize) {
        let mut tokens = (0..).map(|n| format!("{number}-{n}"));
        while !self.stops.load(Ordering::SeqCst) {
            if self.use_connection(&mut tokens).await.is_err() {
                sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    /// Ends at the first failure. A client library also reads no further reply after it has failed to send.
    async fn use_connection(&self, tokens: &mut impl Iterator<Item = String>) -> io::Result<()> {
        let mut stream = BufReader::new(TcpStream::connect(&self.address).await?);
        stream.get_ref().set_nodelay(true)?;
        let window = if self.role == Role::Writer { 16 } else { 1 };
        let mut in_flight = VecDeque::new();
        loop {
            while in_flight.len() < window && !self.stops.load(Ordering::SeqCst) {
                let token = tokens.next().unwrap();
                let words = match self.role {
                    Role::Writer => ["RPUSH", "log", &token],
                    Role::Producer => ["LPUSH", "jobs", &token],
                    Role::Worker => ["BRPOP", "jobs", "0"],
                };
                let command = redis::Cmd::new().arg(&words).get_packed_command();
                stream.write_all(&command).await?;
                in_flight.push_back(token);
            }
            let Some(token) = in_flight.pop_front() else {
                return Ok(());
            };
            let reply = read_reply(&mut stream).await?;
            if reply.starts_with("-READONLY") {
                // A former source region refuses writes.
                sleep(RECONNECT_PAUSE).await;
                continue;
            }
            assert!(!reply.starts_with('-'), "a {:?} got {reply}", self.role);
            let token = if self.role == Role::Worker { reply } else { token };
            self.tokens.lock().unwrap().push(token);
        }
    }
}

/// Returns the last line of the next reply. That is the job, if the reply comes from `BRPOP`.
async fn read_reply(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let (mut line, mut lines_left) = (String::new(), 1);
    while lines_left > 0 {
        line.clear();
        stream.read_line(&mut line).await?;
        if !line.ends_with("\r\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        lines_left = if line == "*2\r\n" { 4 } else { lines_left - 1 };
    }
    Ok(line.trim_end().to_owned())
}

/// Running clients.
#[derive(Default)]
pub(crate) struct QueueLoad {
    clients: Vec<(Arc<Client>, JoinHandle<()>)>,
}

impl QueueLoad {
    /// Starts `count` clients at `address`.
    pub(crate) fn add(&mut self, count: usize, role: Role, address: &str) {
        for _ in 0..count {
            let client = Arc::new(Client {
                role,
                address: address.to_owned(),
                tokens: Mutex::default(),
                stops: AtomicBool::new(false),
            });
            let task = tokio::spawn(Arc::clone(&client).run(self.clients.len()));
            self.clients.push((client, task));
        }
    }

    /// Starts clients of each role at `address`. Most of the workers are blocked at any time.
    pub(crate) fn add_all_roles(&mut self, address: &str) {
        self.add(2, Role::Writer, address);
        self.add(1, Role::Producer, address);
        self.add(4, Role::Worker, address);
    }

    /// Waits until each client has got further replies.
    pub(crate) async fn wait_for_progress(&self) {
        let before = Vec::from_iter(self.clients.iter().map(|(client, _)| client.count()));
        eventually("progress of each client", SOON, || async {
            let mut clients = self.clients.iter().zip(&before);
            clients.try_for_each(|((client, task), before)| {
                assert!(!task.is_finished(), "a client has failed");
                let name = format!("a {:?} at {}", client.role, client.address);
                ensure(client.count() >= before + 3, name)
            })
        })
        .await;
    }

    fn tokens_of(&self, role: Role) -> Vec<String> {
        let clients = self.clients.iter().filter(|(client, _)| client.role == role);
        Vec::from_iter(clients.flat_map(|(client, _)| client.tokens.lock().unwrap().clone()))
    }

    /// Stops the clients. Asserts that the writes that ran are those that were acknowledged, and that each job was delivered once or is
    /// still in the list.
    pub(crate) async fn assert_all_answered(mut self, master: &MultiplexedConnection) {
        for (client, task) in &mut self.clients {
            if client.role != Role::Worker {
                client.stops.store(true, Ordering::SeqCst);
                timeout(SOON, task).await.expect("a client hangs").unwrap();
            }
        }
        let list =
            |key| async move { query::<Vec<String>>(&mut master.clone(), ("LRANGE", key, 0, -1)).await };
        if let Err(difference) = compare(&list("log").await, &self.tokens_of(Role::Writer)) {
            panic!("the writes differ: {difference}");
        }
        eventually("the delivery of each job", Duration::from_secs(5), || async {
            let jobs = [list("jobs").await, self.tokens_of(Role::Worker)].concat();
            compare(&jobs, &self.tokens_of(Role::Producer))
        })
        .await;
        for (client, task) in &self.clients {
            assert!(
                client.role != Role::Worker || !task.is_finished(),
                "a worker has failed"
            );
        }
    }
}

impl Drop for QueueLoad {
    fn drop(&mut self) {
        self.clients.iter().for_each(|(_, task)| task.abort());
    }
}

fn compare(found: &[String], acknowledged: &[String]) -> Result<(), String> {
    let [distinct, acknowledged] = [found, acknowledged].map(BTreeSet::from_iter);
    let counts = [
        distinct.difference(&acknowledged).count(),
        acknowledged.difference(&distinct).count(),
        found.len() - distinct.len(),
    ];
    let [unanswered, lost, repeated] = counts;
    let text = format!("{unanswered} ran without a reply, {lost} are lost and {repeated} ran twice");
    ensure(counts == [0; 3], text)
}
