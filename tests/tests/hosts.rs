//! Runs three journal nodes, two cells and their clients on separate hosts, and injects host and network faults. No acknowledged write is
//! lost. No reply shows lost data, or data older than an earlier reply.
//!
//! A *register* is a key that all clients read and write. The test checks each register's history for linearizability. `make hosts` runs
//! many rounds.

mod net;
mod page;
mod programs;

use net::{CELLS, Host, NODES, all};
use programs::{Name, Programs, SERVER, are_well, endpoints};
use redoubt_tests::{
    Dice, Did, Operation, Server, env_number, eventually, is_linearizable, query, redoubt, succeeded,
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
const LASTING: Duration = Duration::from_secs(3);
/// How long a client waits for a reply before it tries the other cell.
const PATIENCE: Duration = Duration::from_secs(4);

/// A fault of a host, or of a program on it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Fault {
    KillHost(Host),
    KillProgram(Name),
    Pause(Name, Duration),
    CutOff(Host),
    /// Packets from the host do not reach the listed hosts.
    Unheard(Host, Vec<Host>),
    /// Packets from the listed hosts do not reach the host.
    Deaf(Host, Vec<Host>),
    /// Packets are lost in both directions.
    Parted(Host, Vec<Host>),
    Slow(Host),
}

impl Fault {
    fn draw(dice: &mut Dice, programs: &Programs) -> Fault {
        let host = dice.pick(&all().collect::<Vec<_>>());
        let cell = dice.pick(&CELLS);
        let other = if cell == CELLS[0] { CELLS[1] } else { CELLS[0] };
        let program = dice.pick(&programs.names());
        let longest = if std::env::var_os("HOSTS_ROUNDS").is_some() {
            20_000
        } else {
            6_000
        };
        let (one, others) = match dice.roll(3) {
            0 => (cell, NODES.to_vec()),
            1 => (cell, vec![other]),
            _ => (host, all().filter(|other| *other != host).collect()),
        };
        match dice.roll(10) {
            0 | 1 => Fault::KillHost(host),
            2 => Fault::KillProgram(program),
            3 | 4 => Fault::Pause(program, Duration::from_millis(300 + dice.roll(longest))),
            5 => Fault::CutOff(host),
            6 => Fault::Unheard(one, others),
            7 => Fault::Deaf(one, others),
            8 => Fault::Parted(one, others),
            _ => Fault::Slow(host),
        }
    }

    /// Injects the fault. Returns how long it must last.
    fn strike(&self, programs: &Programs) -> Duration {
        match self {
            Fault::KillHost(host) => {
                let names = programs.names().into_iter().filter(|name| name.host == host.name);
                names.for_each(|name| programs.signal(&name, Signal::KILL));
            }
            Fault::KillProgram(name) => programs.signal(name, Signal::KILL),
            Fault::Pause(name, lasting) => {
                programs.signal(name, Signal::STOP);
                return *lasting;
            }
            Fault::CutOff(host) => host.cut_off(),
            Fault::Unheard(host, others) => others.iter().for_each(|other| host.is_not_heard_by(*other)),
            Fault::Deaf(host, others) => others.iter().for_each(|other| other.is_not_heard_by(*host)),
            Fault::Parted(host, others) => {
                Fault::Unheard(*host, others.clone()).strike(programs);
                Fault::Deaf(*host, others.clone()).strike(programs);
            }
            Fault::Slow(host) => {
                // Not every kernel can delay packets. In that case, slow down the host's programs instead.
                if host.slow_down().is_err() {
                    programs.stutter(host.name, LASTING);
                }
            }
        }
        LASTING
    }

    fn heal(&self, programs: &Programs) {
        match self {
            Fault::Pause(name, _) => programs.signal(name, Signal::CONT),
            Fault::CutOff(host) | Fault::Unheard(host, _) | Fault::Slow(host) => host.heal(),
            Fault::Deaf(..) | Fault::Parted(..) => all().for_each(Host::heal),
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
    fn ask(&mut self, command: &str) -> std::io::Result<String> {
        if self.conn.is_none() {
            let at = format!("{}:6379", CELLS[self.cell % 2].address());
            let conn = TcpStream::connect_timeout(&at.parse().unwrap(), Duration::from_secs(1))?;
            conn.set_nodelay(true)?;
            conn.set_read_timeout(Some(PATIENCE))?;
            self.conn = Some(conn);
        }
        let asked = self.exchange(command);
        if asked.is_err() {
            self.conn = None;
            self.cell += 1;
        }
        asked
    }

    fn exchange(&mut self, command: &str) -> std::io::Result<String> {
        let conn = self.conn.as_mut().ok_or(std::io::ErrorKind::NotConnected)?;
        conn.write_all(format!("{command}\r\n").as_bytes())?;
        let first = line(conn)?;
        match first.strip_prefix('$') {
            Some("-1") => Ok(String::new()),
            Some(_) => line(conn),
            None if first.starts_with('-') => Err(std::io::Error::other(first)),
            None => Ok(first),
        }
    }
}

fn line(conn: &mut TcpStream) -> std::io::Result<String> {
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
        let (did, answered) = if writes {
            let value = self.values.fetch_add(1, Ordering::SeqCst);
            let answer = client.ask(&format!("SET {register} {value}"));
            (Some(Did::Write(value)), answer.is_ok())
        } else {
            let answer = client.ask(&format!("GET {register}"));
            let read = answer.as_ref().ok().map(|text| text.parse().unwrap_or(0));
            (read.map(Did::Read), answer.is_ok())
        };
        if let Some(did) = did {
            let operation = Operation {
                did,
                called,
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
                let mut dice = Dice::new(seed, round * 100 + number);
                let mut client = Client {
                    conn: None,
                    cell: number as usize,
                };
                while !stop.load(Ordering::SeqCst) {
                    let register = format!("r{round}:{}", dice.roll(REGISTERS));
                    histories.operate(&mut client, &register, dice.roll(2) == 0);
                    std::thread::sleep(Duration::from_millis(1 + dice.roll(6)));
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
    let client = redis::Client::open(format!("redis://{address}/")).unwrap();
    let mut conn = client.get_multiplexed_async_connection().await.unwrap();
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
            let held = digest(&format!("{}:{SERVER}", cell.address())).await;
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
async fn whatever_happens_to_hosts_nothing_is_lost_and_nobody_sees_the_past() {
    if !redoubt_tests::in_private_network() {
        return;
    }
    let rounds = env_number("HOSTS_ROUNDS").unwrap_or(4);
    let seed = env_number("HOSTS_SEED")
        .unwrap_or_else(|| std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64);
    println!("HOSTS_SEED={seed} HOSTS_ROUNDS={rounds}");
    net::build();
    let mut programs = Programs::start().await;
    are_well().await;
    let (mut dice, histories) = (Dice::new(seed, 0), Histories::new());
    for round in 0..rounds {
        let clients = Clients::start(&histories, round, seed);
        tokio::time::sleep(Duration::from_millis(500)).await;
        let two = dice.roll(4) == 0;
        let mut faults: Vec<Fault> = (0..1 + u64::from(two))
            .map(|_| Fault::draw(&mut dice, &programs))
            .collect();
        faults.dedup();
        println!("round {round}: {faults:?}");
        let lasting = faults
            .iter()
            .map(|fault| fault.strike(&programs))
            .max()
            .unwrap_or_default();
        tokio::time::sleep(lasting).await;
        faults.iter().for_each(|fault| fault.heal(&programs));
        programs.revive();
        let well = tokio::time::timeout(2 * SOON, are_well()).await;
        assert!(
            well.is_ok(),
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
