//! Runs three journal nodes, two cells and their clients on separate hosts, and injects host and network faults. No acknowledged write may
//! be lost. No reply may show data that is lost later, or data that is older than what an earlier reply showed.
//!
//! A *register* is a key that all clients read and write. The test checks each register's history for linearizability. `make hosts` runs
//! many rounds.

mod page;
mod programs;

use super::net::{self, CELLS, Host, NODES, all};
use programs::{ProgramId, Programs, SERVER_PORT, endpoints, wait_until_healthy};
use redoubt_tests::{
    Operation, Random, RegisterAction, Server, env_number, env_seed, eventually, in_private_network,
    is_linearizable, query, redoubt, succeeded,
};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(60);
/// The numbers of clients and of shared registers.
const CLIENTS: u64 = 6;
const REGISTERS: u64 = 3;
/// How long a host stays slow or partitioned.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// How long a client waits for a reply before it tries the other cell.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// A fault of a host, or of a program on it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Fault {
    KillHost(Host),
    KillProgram(ProgramId),
    Pause(ProgramId, Duration),
    CutOff(Host),
    /// Packets from the host do not reach the listed hosts.
    DropOutgoing(Host, Vec<Host>),
    /// Packets from the listed hosts do not reach the host.
    DropIncoming(Host, Vec<Host>),
    /// Packets are lost in both directions.
    DropBothWays(Host, Vec<Host>),
    Slow(Host),
}

impl Fault {
    fn random(rng: &mut Random, programs: &Programs) -> Fault {
        let host = rng.pick(&all().collect::<Vec<_>>());
        let cell = rng.pick(&CELLS);
        let other = if cell == CELLS[0] { CELLS[1] } else { CELLS[0] };
        let program = rng.pick(&programs.names());
        let longest = if std::env::var_os("HOSTS_ROUNDS").is_some() {
            20_000
        } else {
            6_000
        };
        let (target, others) = match rng.below(3) {
            0 => (cell, NODES.to_vec()),
            1 => (cell, vec![other]),
            _ => (host, all().filter(|other| *other != host).collect()),
        };
        match rng.below(10) {
            0 | 1 => Fault::KillHost(host),
            2 => Fault::KillProgram(program),
            3 | 4 => Fault::Pause(program, Duration::from_millis(300 + rng.below(longest))),
            5 => Fault::CutOff(host),
            6 => Fault::DropOutgoing(target, others),
            7 => Fault::DropIncoming(target, others),
            8 => Fault::DropBothWays(target, others),
            _ => Fault::Slow(host),
        }
    }

    /// Injects the fault. Returns how long it must last.
    fn inject(&self, programs: &Programs) -> Duration {
        match self {
            Fault::KillHost(host) => {
                let names = programs.names().into_iter().filter(|name| name.host == host.name);
                names.for_each(|name| programs.signal(&name, Signal::KILL));
            }
            Fault::KillProgram(name) => programs.signal(name, Signal::KILL),
            Fault::Pause(name, duration) => {
                programs.signal(name, Signal::STOP);
                return *duration;
            }
            Fault::CutOff(host) => host.cut_off(),
            Fault::DropOutgoing(host, others) => others.iter().for_each(|other| host.drop_packets_to(*other)),
            Fault::DropIncoming(host, others) => others.iter().for_each(|other| other.drop_packets_to(*host)),
            Fault::DropBothWays(host, others) => {
                Fault::DropOutgoing(*host, others.clone()).inject(programs);
                Fault::DropIncoming(*host, others.clone()).inject(programs);
            }
            Fault::Slow(host) => {
                // Not every kernel can delay packets. In that case, slow down the host's programs instead.
                if host.slow_down().is_err() {
                    programs.stutter(host.name, FAULT_DURATION);
                }
            }
        }
        FAULT_DURATION
    }

    fn heal(&self, programs: &Programs) {
        match self {
            Fault::Pause(name, _) => programs.signal(name, Signal::CONT),
            Fault::CutOff(host) | Fault::DropOutgoing(host, _) | Fault::Slow(host) => host.heal(),
            Fault::DropIncoming(..) | Fault::DropBothWays(..) => all().for_each(Host::heal),
            Fault::KillHost(_) | Fault::KillProgram(_) => {}
        }
    }
}

/// A minimal client of a cell.
struct Client {
    conn: Option<TcpStream>,
    cell: usize,
}

impl Client {
    /// Sends a command. Returns the reply's first line, or the content of a bulk string.
    fn call(&mut self, command: &str) -> std::io::Result<String> {
        if self.conn.is_none() {
            let at = format!("{}:6379", CELLS[self.cell % 2].address());
            let conn = TcpStream::connect_timeout(&at.parse().unwrap(), Duration::from_secs(1))?;
            conn.set_nodelay(true)?;
            conn.set_read_timeout(Some(REPLY_TIMEOUT))?;
            self.conn = Some(conn);
        }
        let result = self.exchange(command);
        if result.is_err() {
            self.conn = None;
            self.cell += 1;
        }
        result
    }

    fn exchange(&mut self, command: &str) -> std::io::Result<String> {
        let conn = self.conn.as_mut().ok_or(std::io::ErrorKind::NotConnected)?;
        conn.write_all(format!("{command}\r\n").as_bytes())?;
        let first = read_line(conn)?;
        match first.strip_prefix('$') {
            Some("-1") => Ok(String::new()),
            Some(_) => read_line(conn),
            None if first.starts_with('-') => Err(std::io::Error::other(first)),
            None => Ok(first),
        }
    }
}

fn read_line(conn: &mut TcpStream) -> std::io::Result<String> {
    let (mut text, mut byte) = (Vec::new(), [0]);
    while !text.ends_with(b"\r\n") {
        conn.read_exact(&mut byte)?;
        text.push(byte[0]);
    }
    text.truncate(text.len() - 2);
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The clients' operations, by register.
#[derive(Clone)]
struct Histories {
    began: Instant,
    values: Arc<AtomicU64>,
    all: Arc<Mutex<BTreeMap<String, Vec<Operation>>>>,
}

impl Histories {
    fn new() -> Histories {
        Histories {
            began: Instant::now(),
            values: Arc::new(AtomicU64::new(1)),
            all: Arc::default(),
        }
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Runs and records one operation of `client`. Returns whether it got a reply.
    fn operate(&self, client: &mut Client, register: &str, writes: bool) -> bool {
        let called = self.now();
        let (action, answered) = if writes {
            let value = self.values.fetch_add(1, Ordering::SeqCst);
            let reply = client.call(&format!("SET {register} {value}"));
            (Some(RegisterAction::Write(value)), reply.is_ok())
        } else {
            let reply = client.call(&format!("GET {register}"));
            let read = reply.as_ref().ok().map(|text| text.parse().unwrap_or(0));
            (read.map(RegisterAction::Read), reply.is_ok())
        };
        if let Some(action) = action {
            let operation = Operation {
                action,
                called_at: called,
                returned: answered.then(|| self.now()),
            };
            self.all
                .lock()
                .unwrap()
                .entry(register.to_owned())
                .or_default()
                .push(operation);
        }
        answered
    }

    /// Reads the registers of `round` through both cells, and asserts that each register's history is linearizable. Returns the number of
    /// operations.
    fn assert_linearizable(&self, round: u64) -> usize {
        let mut count = 0;
        for register in (0..REGISTERS).map(|register| format!("r{round}:{register}")) {
            for cell in 0..2 {
                let mut client = Client { conn: None, cell };
                let read = (0..20).any(|_| self.operate(&mut client, &register, false));
                assert!(read, "{register} can't be read");
            }
            let operations = &self.all.lock().unwrap()[&register];
            count += operations.len();
            assert!(
                is_linearizable(operations),
                "no order explains what clients saw of {register}: {:?}",
                operations.iter().rev().take(60).collect::<Vec<_>>()
            );
        }
        count
    }
}

/// Clients that read and write the registers of a round until `end` is called.
struct Clients {
    stop: Arc<AtomicBool>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl Clients {
    fn start(histories: &Histories, round: u64, seed: u64) -> Clients {
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..CLIENTS).map(|number| {
            let (stop, histories) = (stop.clone(), histories.clone());
            std::thread::spawn(move || {
                let mut rng = Random::new(seed, round * 100 + number);
                let mut client = Client {
                    conn: None,
                    cell: number as usize,
                };
                while !stop.load(Ordering::SeqCst) {
                    let register = format!("r{round}:{}", rng.below(REGISTERS));
                    histories.operate(&mut client, &register, rng.below(2) == 0);
                    std::thread::sleep(Duration::from_millis(1 + rng.below(6)));
                }
            })
        });
        let threads = threads.collect();
        Clients { stop, threads }
    }

    async fn end(self) {
        self.stop.store(true, Ordering::SeqCst);
        let join = move || self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        tokio::task::spawn_blocking(join).await.unwrap();
    }
}

/// Returns a server's `DEBUG DIGEST`.
async fn digest(address: &str) -> String {
    let mut conn = redoubt_tests::regions::connect_to(address).await.unwrap();
    query(&mut conn, ("DEBUG", "DIGEST")).await
}

/// Waits until both cells' servers equal a server that was rebuilt from the journal alone.
async fn assert_equal_to_the_journal() {
    eventually("servers that equal the journal", SOON, || async {
        let fresh = Server::start_debuggable(redoubt_tests::REDIS_SERVER.as_ref(), &[]).await;
        let rebuild = ["rebuild", "--endpoints", &endpoints(), "--into", &fresh.address()];
        succeeded(redoubt(&rebuild).await);
        let journal = digest(&fresh.address()).await;
        for cell in CELLS {
            let held = digest(&format!("{}:{SERVER_PORT}", cell.address())).await;
            if held != journal {
                return Err(format!(
                    "{}: {held}, and the journal comes to {journal}",
                    cell.name
                ));
            }
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_faults_cause_no_lost_write_and_no_stale_read() {
    if !in_private_network() {
        return;
    }
    let rounds = env_number("HOSTS_ROUNDS").unwrap_or(4);
    let seed = env_seed("HOSTS_SEED");
    println!("HOSTS_ROUNDS={rounds}");
    net::build();
    let mut programs = Programs::start().await;
    wait_until_healthy().await;
    let (mut rng, histories) = (Random::new(seed, 0), Histories::new());
    for round in 0..rounds {
        let clients = Clients::start(&histories, round, seed);
        tokio::time::sleep(Duration::from_millis(500)).await;
        let has_two_faults = rng.below(4) == 0;
        let mut faults: Vec<Fault> = (0..1 + u64::from(has_two_faults))
            .map(|_| Fault::random(&mut rng, &programs))
            .collect();
        faults.dedup();
        println!("round {round}: {faults:?}");
        let duration = faults
            .iter()
            .map(|fault| fault.inject(&programs))
            .max()
            .unwrap_or_default();
        tokio::time::sleep(duration).await;
        faults.iter().for_each(|fault| fault.heal(&programs));
        programs.restart_exited();
        let recovered = tokio::time::timeout(2 * SOON, wait_until_healthy()).await;
        assert!(
            recovered.is_ok(),
            "HOSTS_SEED={seed}: nobody serves again after {faults:?}\n{}",
            programs.logs()
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
        clients.end().await;
        let count = tokio::task::block_in_place(|| histories.assert_linearizable(round));
        assert_equal_to_the_journal().await;
        println!("  {count} operations, linearizable; the servers equal the journal");
    }
    // Check all rounds again, to show that no later fault has undone the writes of an earlier round.
    let again = || {
        (0..rounds)
            .map(|round| histories.assert_linearizable(round))
            .sum()
    };
    let count: usize = tokio::task::block_in_place(again);
    println!("{rounds} rounds, {count} operations, nothing lost");
}
