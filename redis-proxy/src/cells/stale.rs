//! Reads of the cell's own server while that is a replica: for clients who take what is a little old, and never more than a bound.
//!
//! A replica holds nothing but what is committed, so a read of it is never dirty. How old it is at most follows from two answers: where was
//! the tail, by a quorum's word, and what did the server hold when it executed the read? It is asked the latter in the same write. If it
//! had reached the tail, it had all that was acknowledged before somebody asked for that.

use super::port;
use super::report::Seen;
use crate::session::Session;
use crate::upstream::{Control, Upstream};
use bytes::{Bytes, BytesMut};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::net::{Conn, Listener};
use redoubt_resp::info::{Role, parse_replication, parse_server};
use redoubt_resp::reply::{ReplyScanner, Value, parse_frame};
use redoubt_resp::request::{RequestEvent, RequestHead, RequestScanner};
use redoubt_security::limits::{PortLimits, close_with};
use redoubt_types::limits::{
    ACCEPT_PAUSE, CLIENT_READ_BYTES_MIN, PROVE_DEADLINE, REQUEST_HOLD_BYTES_MAX, RPC_DEADLINE,
};
use redoubt_types::{BootTime, Lineage, Offset, RunId};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// How many tails there are to compare with within the bound.
const TAILS: u32 = 16;
/// The longest pause between two questions to the journal. After a takeover, reads are refused until the new replid is known.
const LINEAGE_EVERY: Duration = Duration::from_millis(100);
/// What stands in front of each read.
const WHAT_IS_HELD: &[u8] = b"*2\r\n$4\r\nINFO\r\n$11\r\nreplication\r\n";
/// How long an answer may take that nobody waits for.
const UNWANTED_MAX: Duration = Duration::from_secs(1);
/// Scripts call themselves reads, but one that runs on keeps the server from taking over.
const SCRIPTS: [&str; 3] = ["eval_ro", "evalsha_ro", "fcall_ro"];
/// Clients of replicas check the server's role with these. They show offsets and key counts, so they are judged as reads are.
const OF_REPLICAS: [&str; 2] = ["info", "role"];
/// What clients say of themselves.
const OF_CONNECTIONS: [&str; 15] = [
    "ping",
    "echo",
    "hello",
    "auth",
    "select",
    "quit",
    "command",
    "readonly",
    "readwrite",
    "reset",
    "client|setname",
    "client|setinfo",
    "client|getname",
    "client|id",
    "client|info",
];

/// The port.
pub(crate) struct StaleReads {
    pub(crate) env: Env,
    pub(crate) client: Client,
    pub(crate) upstream: Upstream,
    /// Whom the server must follow.
    pub(crate) replay: String,
    pub(crate) listener: Box<dyn Listener>,
    pub(crate) limits: PortLimits,
    /// How old an answer may be.
    pub(crate) age_max: Duration,
    pub(crate) serving: watch::Receiver<Option<Arc<Session>>>,
    /// Whether the server may take over: one that may not can hold anything.
    pub(crate) server: watch::Receiver<Seen>,
}

/// The journal's recent answers.
#[derive(Default)]
struct Tails {
    /// When the journal was asked, and where its tail was.
    recent: VecDeque<(BootTime, Offset)>,
    /// The newest lineage. An offset under any other replid counts another journal's bytes (H26).
    lineage: Option<Lineage>,
}

/// What all connections share.
struct Common {
    env: Env,
    upstream: Upstream,
    replay: String,
    age_max: Duration,
    serving: watch::Receiver<Option<Arc<Session>>>,
    server: watch::Receiver<Seen>,
    tails: watch::Receiver<Tails>,
    /// Commands that the server calls reads.
    reads: watch::Receiver<BTreeSet<String>>,
}

/// A connection to the cell's server, and to which process.
struct There {
    conn: Box<dyn Conn>,
    run_id: RunId,
}

impl StaleReads {
    /// Answers for ever.
    pub(crate) async fn run(self) {
        let (told, tails) = watch::channel(Tails::default());
        let (learned, reads) = watch::channel(BTreeSet::new());
        let _following = self
            .env
            .spawn(follow(self.env.clone(), self.client, self.age_max, told));
        let _learning = self
            .env
            .spawn(learn(self.env.clone(), self.upstream.clone(), learned));
        let common = Arc::new(Common {
            env: self.env.clone(),
            upstream: self.upstream,
            replay: self.replay,
            age_max: self.age_max,
            serving: self.serving,
            server: self.server,
            tails,
            reads,
        });
        let answer = |conn| {
            let common = Arc::clone(&common);
            async move { common.serve(conn).await }
        };
        port::serve(&self.env, self.listener, self.limits, "stale reads", answer).await;
    }
}

/// Keeps the tails that an answer within the bound can be compared with.
async fn follow(env: Env, client: Client, age_max: Duration, told: watch::Sender<Tails>) {
    loop {
        let asked = env.now();
        if let Ok(journal) = client.describe(RPC_DEADLINE).await {
            told.send_modify(|tails| {
                tails.recent.push_back((asked, journal.position.tail));
                tails.recent.retain(|(at, _)| env.now().since(*at) <= age_max);
                tails.lineage = Some(journal.lineage);
            });
        }
        env.sleep((age_max / TAILS).min(LINEAGE_EVERY)).await;
    }
}

/// Asks the server which commands are reads, until it has said so.
async fn learn(env: Env, upstream: Upstream, learned: watch::Sender<BTreeSet<String>>) {
    loop {
        if let Ok(mut control) = Control::connect(&env, &upstream, PROVE_DEADLINE).await
            && let Ok(Value::Array(commands)) = control.call(&[b"COMMAND"], PROVE_DEADLINE).await
        {
            let mut reads = BTreeSet::new();
            commands.iter().for_each(|command| add_reads(command, &mut reads));
            learned.send_replace(reads);
            return;
        }
        env.sleep(ACCEPT_PAUSE).await;
    }
}

/// Adds a command of COMMAND's answer, if it is a read, and those of its subcommands that are (`object|encoding`).
fn add_reads(command: &Value, reads: &mut BTreeSet<String>) {
    let parts = command.as_array().unwrap_or_default();
    let name = parts.first().and_then(Value::as_str).map(str::to_ascii_lowercase);
    let flags = parts.get(2).and_then(Value::as_array).unwrap_or_default();
    if let Some(name) = name
        && flags.iter().any(|flag| flag.as_str() == Some("readonly"))
        && !SCRIPTS.contains(&&*name)
    {
        reads.insert(name);
    }
    let subcommands = parts.get(9).and_then(Value::as_array).unwrap_or_default();
    subcommands.iter().for_each(|command| add_reads(command, reads));
}

/// What a command is to this port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Read,
    OfConnection,
    Other,
}

impl Common {
    fn kind(&self, head: &RequestHead) -> Kind {
        let name = String::from_utf8_lossy(head.name()).to_ascii_lowercase();
        let reads = self.reads.borrow();
        let of_name = |name: &str| match name {
            name if OF_CONNECTIONS.contains(&name) => Some(Kind::OfConnection),
            name if reads.contains(name) || OF_REPLICAS.contains(&name) => Some(Kind::Read),
            _ => None,
        };
        let word = String::from_utf8_lossy(head.arg(1)).to_ascii_lowercase();
        of_name(&name)
            .or_else(|| of_name(&format!("{name}|{word}")))
            .unwrap_or(Kind::Other)
    }

    /// Why what a server answers may not be shown that `said` this of itself; `None` if it may.
    fn refuses(&self, run_id: RunId, said: &Value) -> Option<String> {
        if let Some(error) = said.as_error() {
            return Some(error.to_owned());
        }
        let Some(held) = said.as_bytes().and_then(|text| parse_replication(text).ok()) else {
            return Some("STALE the server does not say what it holds".to_owned());
        };
        if held.role == Role::Master {
            return Some(
                "STALE this cell's server is the master: connect to the proxy's own port".to_owned(),
            );
        }
        let master = held
            .master_host
            .zip(held.master_port)
            .map(|(host, port)| format!("{host}:{port}"));
        if !held.link_up || master.as_ref() != Some(&self.replay) {
            return Some("STALE the server is not fed by this cell's replay now".to_owned());
        }
        let server = self.server.borrow();
        if server.run_id != Some(run_id) || !server.unfit.is_empty() {
            let why = Some(&*server.unfit)
                .filter(|why| !why.is_empty())
                .unwrap_or("it was just started");
            return Some(format!("STALE the server's data may not be the journal's: {why}"));
        }
        let tails = self.tails.borrow();
        let is_foreign = |lineage: &Lineage| lineage.steps().all(|step| step.replid != held.replid);
        if tails.lineage.as_ref().is_some_and(is_foreign) {
            return Some("STALE the journal does not know the server's replid".to_owned());
        }
        let reached = tails.recent.iter().rev().find(|(_, tail)| *tail <= held.offset);
        let is_recent = reached.is_some_and(|(asked, _)| self.env.now().since(*asked) <= self.age_max);
        (!is_recent).then(|| {
            format!(
                "STALE this replica may lack what was written more than {:?} ago",
                self.age_max
            )
        })
    }

    /// A connection as the server leaves a new one.
    async fn connect(&self) -> io::Result<There> {
        let mut control = Control::connect(&self.env, &self.upstream, PROVE_DEADLINE).await?;
        let said = control.call(&[b"INFO", b"server"], PROVE_DEADLINE).await?;
        let server = parse_server(said.as_bytes().unwrap_or_default()).map_err(io::Error::other)?;
        if self.upstream.login().is_some() {
            control.reset(PROVE_DEADLINE).await?;
        }
        let (conn, _) = control.into_conn()?;
        let run_id = server.run_id;
        Ok(There { conn, run_id })
    }

    /// One command after the other: so each answer is judged by itself. Ends when this cell begins to serve or ends it: who still waits
    /// for something would be told what may be lost yet.
    async fn serve(&self, mut conn: Box<dyn Conn>) -> io::Result<()> {
        let mut serving = self.serving.clone();
        serving.mark_unchanged();
        tokio::select! {
            biased;
            _ = serving.changed() => Ok(()),
            served = self.commands(&mut conn) => served,
        }
    }

    async fn commands(&self, conn: &mut Box<dyn Conn>) -> io::Result<()> {
        let mut there: Option<There> = None;
        let (mut input, mut scanner) = (BytesMut::new(), RequestScanner::new());
        let (mut kind, mut name, mut begins) = (Kind::Other, Bytes::new(), true);
        loop {
            let event = scanner.next(&mut input);
            if let Err(error) = &event {
                close_with(&self.env, conn, format!("-ERR {error}\r\n").as_bytes()).await;
            }
            match event.map_err(io::Error::other)? {
                None => {
                    input.reserve(CLIENT_READ_BYTES_MIN);
                    if conn.read_buf(&mut input).await? == 0 {
                        return Ok(());
                    }
                }
                Some(RequestEvent::Head(head)) => {
                    (kind, name, begins) = (self.kind(&head), Bytes::copy_from_slice(head.name()), true);
                }
                Some(RequestEvent::Body { last, .. }) if kind == Kind::Other => {
                    if last {
                        // A line end in the name would make a second reply of the rest.
                        let name = String::from_utf8_lossy(&name).replace(['\r', '\n'], " ");
                        let refusal =
                            format!("-ERR '{name}' is no read, and this port is for reads of a replica\r\n");
                        conn.write_all(refusal.as_bytes()).await?;
                    }
                }
                Some(RequestEvent::Body { bytes, last }) => {
                    let server = match &mut there {
                        Some(server) => server,
                        None => there.insert(self.connect().await?),
                    };
                    if std::mem::take(&mut begins) && kind == Kind::Read {
                        // In one write, so that nothing comes between the two.
                        let both = [WHAT_IS_HELD, &bytes].concat();
                        server.conn.write_all(&both).await?;
                    } else {
                        server.conn.write_all(&bytes).await?;
                    }
                    if last {
                        self.answer((conn, &mut input), server, kind).await?;
                        if name.eq_ignore_ascii_case(b"quit") {
                            return Ok(());
                        }
                    }
                }
            }
        }
    }

    /// Passes one answer on, or says why not.
    async fn answer(
        &self,
        (conn, input): (&mut Box<dyn Conn>, &mut BytesMut),
        server: &mut There,
        kind: Kind,
    ) -> io::Result<()> {
        let (mut answer, mut scanner) = (BytesMut::new(), ReplyScanner::new());
        // Whether the server has said what it holds, and whether the answer is shown.
        let (mut is_judged, mut is_shown, mut is_wanted) = (kind != Kind::Read, true, true);
        let mut unwanted_from = self.env.now();
        loop {
            if !is_judged && let Some((said, end)) = parse_frame(&answer).map_err(io::Error::other)? {
                let _ = answer.split_to(end);
                is_judged = true;
                if let Some(why) = self.refuses(server.run_id, &said) {
                    conn.write_all(format!("-{why}\r\n").as_bytes()).await?;
                    (is_shown, is_wanted, unwanted_from) = (false, false, self.env.now());
                }
            }
            if is_judged && !answer.is_empty() {
                let mut is_whole = false;
                scanner
                    .scan(&answer, |frame| is_whole |= !frame.is_push())
                    .map_err(io::Error::other)?;
                if is_shown {
                    conn.write_all(&answer).await?;
                }
                answer.clear();
                if is_whole {
                    return Ok(());
                }
            }
            answer.reserve(CLIENT_READ_BYTES_MIN);
            input.reserve(CLIENT_READ_BYTES_MIN);
            // Who waits for something that may never come can leave.
            let may_read = is_wanted && input.len() < REQUEST_HOLD_BYTES_MAX;
            let left = UNWANTED_MAX.saturating_sub(self.env.now().since(unwanted_from));
            tokio::select! {
                biased;
                read = server.conn.read_buf(&mut answer) => if read? == 0 {
                    return Err(io::Error::other("the server closed the connection"));
                },
                read = conn.read_buf(input), if may_read => if read? == 0 {
                    (is_wanted, unwanted_from) = (false, self.env.now());
                },
                () = self.env.sleep(left), if !is_wanted => {
                    return Err(io::Error::other("nobody waits for the answer"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_server_calls_a_read_is_one_but_for_scripts() {
        let text = |text: &str| Value::Bulk(Bytes::copy_from_slice(text.as_bytes()));
        let command = |name: &str, flag: &str, more: Vec<Value>| {
            let mut parts = vec![text(name), Value::Int(2), Value::Array(vec![text(flag)])];
            parts.extend((3..9).map(|_| Value::Null));
            parts.push(Value::Array(more));
            Value::Array(parts)
        };
        let encoding = command("object|encoding", "readonly", Vec::new());
        let mut reads = BTreeSet::new();
        for command in [
            command("GET", "readonly", Vec::new()),
            command("set", "write", Vec::new()),
            command("eval_ro", "readonly", Vec::new()),
            command("object", "noscript", vec![encoding]),
        ] {
            add_reads(&command, &mut reads);
        }
        assert_eq!(reads.into_iter().collect::<Vec<_>>(), ["get", "object|encoding"]);
    }
}
