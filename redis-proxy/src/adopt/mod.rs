//! Adoption: a server that served before there was a journal becomes the one that the journal is of, while it serves.
//!
//! Its dataset at one offset becomes the journal's first base, and its stream from there on follows. Two connections, so that neither holds
//! the other up: one for the RDB alone ([`snapshot`]), one for the stream, which is kept on disk ([`spool`]) for as long as the base is on its
//! way, and then handed to the journal ([`follow`]). Nobody is promised anything meanwhile: clients write to the server itself as before, and a
//! proxy serves none of them until the journal holds all of it (H22).
//!
//! Whoever adopts holds the writer's epoch, renews its lease, and gives it back once the journal is level with the server. The next one to claim
//! it is a proxy, which finds the server's replid as the lineage's last, as after a restart of its own. There is no session record before: so
//! every proxy knows that the server has writes which are nowhere else, and leaves it and all others as they are if it can't go on with it. If
//! none comes, the epoch is taken again, so that the journal never falls behind the server's backlog.

mod follow;
pub(crate) mod snapshot;
mod spool;

use crate::append::keeper::LeaseKeeper;
use crate::append::lease::LeaseTerms;
use crate::capture::link::Target;
use crate::takeover::look::Look;
use crate::takeover::server::Server;
use crate::upstream::Upstream;
use follow::Follower;
use redoubt_client::{
    ADOPTED, ADOPTING, AppendStart, Client, ClientError, Grant, NoMajority, ReplicaReport, WriterError,
};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, Task};
use redoubt_types::limits::{LEASE, LEASE_MARGIN, LEASE_RENEW_EVERY};
use redoubt_types::{Base, BaseName, Chain, ClusterId, Db, HolderId, Lineage, Offset, ReplId};
use snapshot::Snapshot;
use std::io;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long the journal may take to answer.
const JOURNAL_DEADLINE: Duration = Duration::from_secs(10);
/// How long making the base the journal's may take: every node is asked.
const COMMIT_DEADLINE: Duration = Duration::from_secs(60);
/// How long another holder's lease is waited for: one of a proxy that is gone, or of an adoption that was killed.
const CLAIM_DEADLINE: Duration = Duration::from_secs(30);
/// How long a proxy has to claim the epoch that was given back, before it is taken again. A proxy that waits looks every 3 s.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(10);
/// How often it is looked whether one has.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How often `redoubt status` is told.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// What is to be adopted, and with what.
#[derive(Clone, Debug)]
pub struct Adoption {
    /// The way to the server.
    pub upstream: Upstream,
    /// Where its RDB and what it writes meanwhile are kept.
    pub dir: PathBuf,
    /// How fast the base is given to the nodes at most, bytes a second.
    pub bytes_per_second_max: Option<NonZeroU64>,
}

/// Why a server was not adopted. It serves as before, whatever happened.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    /// It does not answer, or not as it should.
    #[error("nothing is adopted: {0}")]
    Server(String),
    /// It can't be adopted as it is.
    #[error("the server can't be adopted: {0}")]
    Unfit(String),
    /// The journal holds something else.
    #[error(
        "the journal holds another history already: a server can be adopted only by a journal that nobody has written to"
    )]
    Taken,
    /// An adoption can't be gone on with.
    #[error(
        "the journal begins with the dataset of a server that was never served, and that is another one or was started anew since: \
         bootstrap the journal anew and adopt again; nothing in it was promised to anybody"
    )]
    Cut,
    /// No quorum answers.
    #[error("the journal's tail can't be confirmed: {0}")]
    Journal(#[from] ClientError),
    /// The journal refuses.
    #[error("nothing is adopted: {0}")]
    Refused(#[from] WriterError),
    /// Somebody else became the writer.
    #[error("another writer came in between: {0}")]
    Fenced(String),
    /// Its dataset did not come.
    #[error("the server's dataset did not come: {0}")]
    Snapshot(String),
    /// The nodes don't take it.
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    /// There is a file in the way, or no room.
    #[error("can't keep what the server sends: {0}")]
    Spool(io::Error),
    /// The server's stream can't be had from where it was cut.
    #[error(
        "the server's stream was lost: {0}; bootstrap the journal anew and adopt again: nothing in it was promised to anybody"
    )]
    Lost(String),
}

/// Who serves now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopted {
    /// The proxy's name.
    pub by: String,
    /// The offset that it went on from.
    pub at: Offset,
}

/// How far it is; read by the task that tells `redoubt status`.
#[derive(Clone, Copy, Debug)]
struct Told {
    sent: Offset,
    committed: Offset,
    has_base: bool,
}

struct Adopter<'a> {
    env: &'a Env,
    client: &'a Client,
    adoption: &'a Adoption,
    /// The journal's id.
    cluster: ClusterId,
    holder: HolderId,
    look: Look,
    told: Arc<Mutex<Told>>,
    progress: &'a (dyn Fn(String) + Send + Sync),
}

/// Has the journal begin with the server's dataset and follow its stream until a proxy serves it. Run again after it was cut short, it goes on.
///
/// # Errors
/// [`AdoptError`].
pub fn adopt<'a>(
    env: &'a Env,
    client: &'a Client,
    adoption: &'a Adoption,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<Adopted, AdoptError>> {
    // Boxed, so that it is compiled here and not by the program that adopts.
    Box::pin(adopt_unboxed(env, client, adoption, progress))
}

async fn adopt_unboxed(
    env: &Env,
    client: &Client,
    adoption: &Adoption,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<Adopted, AdoptError> {
    let said = |e: &dyn std::fmt::Display| AdoptError::Server(e.to_string());
    let mut server = Server::new(env.clone(), adoption.upstream.clone(), "");
    let look = server.look().await.map_err(|e| said(&e))?;
    if let Some(why) = look.unsupported() {
        return Err(AdoptError::Unfit(why));
    }
    if !look.is_master() {
        return Err(AdoptError::Unfit(format!("it is {look}; adopt its master")));
    }
    let journal = client.describe(JOURNAL_DEADLINE).await?;
    let begun = match journal.writer.session {
        // Whoever asks again after it was done hears that it is.
        Some(session) if session.run_id == look.server.run_id => {
            return Ok(Adopted {
                by: journal.writer.holder_name,
                at: session.at,
            });
        }
        Some(_) => return Err(AdoptError::Taken),
        None => goes_on(&look, &journal.lineage, journal.position.tail)?,
    };
    // Before anything is asked of its stream: from here on it can be gone on with after a cut.
    server.keep_backlog().await.map_err(|e| said(&e))?;
    let told = Told {
        sent: look.replication.offset,
        committed: journal.position.tail,
        has_base: begun,
    };
    let adopter = Adopter {
        env,
        client,
        adoption,
        cluster: journal.cluster,
        holder: holder(env),
        look,
        told: Arc::new(Mutex::new(told)),
        progress,
    };
    let _telling = adopter.tell_status();
    let (grant, keeper) = adopter.claim().await?;
    // What was described before may be from before another adoption.
    if grant.session.is_some() {
        return Err(AdoptError::Fenced(
            "and has served already; run this once more".to_owned(),
        ));
    }
    let (follower, chain) = if goes_on(&adopter.look, &grant.lineage, grant.position.tail)? {
        adopter.say("going on from where an adoption was cut short".to_owned());
        let (replid, at) = (adopter.look.replication.replid, grant.position);
        (adopter.attach(replid, at.tail, at.db).await?, at.tail_chain)
    } else {
        adopter.begin(&mut server, &grant).await?
    };
    let adopted = adopter.hand_over(follower, grant, keeper, chain).await?;
    adopter.file("stream")?;
    Ok(adopted)
}

/// Whether an adoption of this server is gone on with, rather than begun, where no proxy ever served.
fn goes_on(look: &Look, lineage: &Lineage, tail: Offset) -> Result<bool, AdoptError> {
    match lineage.last().replid == look.replication.replid {
        true => Ok(true),
        false if tail == Offset::ZERO => Ok(false),
        false => Err(AdoptError::Cut),
    }
}

fn holder(env: &Env) -> HolderId {
    loop {
        if let Some(holder) = HolderId::new(env.random_nonzero()) {
            return holder;
        }
    }
}

impl Adopter<'_> {
    fn say(&self, text: String) {
        (self.progress)(text);
    }

    fn told(&self, change: impl FnOnce(&mut Told)) {
        change(&mut self.told.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Becomes the writer, waiting for a lease that nobody renews any more.
    async fn claim(&self) -> Result<(Grant, LeaseKeeper), AdoptError> {
        let name = format!("adopting {}", self.adoption.upstream);
        let until = self.env.now().plus(CLAIM_DEADLINE);
        let grant = loop {
            match self
                .client
                .acquire(self.holder, &name, LEASE, JOURNAL_DEADLINE)
                .await
            {
                Ok(grant) => break grant,
                Err(WriterError::LeaseHeld { retry_after, .. }) if self.env.now() < until => {
                    self.env.sleep(retry_after.max(LOOK_EVERY)).await;
                }
                Err(WriterError::LeaseRenewed) if self.env.now() < until => {}
                Err(e) => return Err(e.into()),
            }
        };
        let terms = LeaseTerms {
            duration: LEASE,
            margin: LEASE_MARGIN,
            renew_every: LEASE_RENEW_EVERY,
        };
        let keeper = LeaseKeeper::start(
            self.env,
            self.client.clone(),
            grant.epoch,
            self.holder,
            terms,
            grant.sent_at,
        );
        Ok((grant, keeper))
    }

    async fn attach(&self, under: ReplId, from: Offset, db: Db) -> Result<Follower, AdoptError> {
        let target = Target {
            upstream: self.adoption.upstream.clone(),
            run_id: self.look.server.run_id,
            under,
            from,
            listening_port: 0,
        };
        Follower::attach(self.env, target, db, &self.file("stream")?).await
    }

    /// The path of a working file, after removing the file that a killed adoption left there. Each journal has its own names, since
    /// adoptions may share a directory.
    fn file(&self, what: &str) -> Result<PathBuf, AdoptError> {
        let path = self
            .adoption
            .dir
            .join(format!("redoubt-adopt.{}.{what}", self.cluster));
        match self.env.files().remove(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(AdoptError::Spool(e)),
            _ => Ok(path),
        }
    }

    /// From a server and an empty journal to a journal that begins with the server's dataset.
    async fn begin(&self, server: &mut Server, grant: &Grant) -> Result<(Follower, Chain), AdoptError> {
        let said = |e: &dyn std::fmt::Display| AdoptError::Server(e.to_string());
        let info = &self.look.server;
        let ask = || Snapshot::ask(self.env, &self.adoption.upstream, info.run_id);
        let mut snapshot = ask().await?;
        if snapshot.at == Offset::ZERO {
            // It never had a replica: only now does it count, and offset 0 is where nothing was written yet.
            server.stir().await.map_err(|e| said(&e))?;
            snapshot = ask().await?;
        }
        let (replid, at) = (snapshot.replid, snapshot.at);
        // Attached before the RDB comes: from here on nothing that the server writes can be missed, however long that takes.
        let mut follower = self.attach(replid, at, Db::default()).await?;
        let base = follower.meanwhile(self.take(snapshot, grant)).await??;
        self.told(|told| told.has_base = true);
        Ok((follower, base.chain))
    }

    /// Has the journal begin with what `snapshot` brings.
    async fn take(&self, snapshot: Snapshot, grant: &Grant) -> Result<Base, AdoptError> {
        let (replid, at, captured) = (snapshot.replid, snapshot.at, self.env.wall());
        let path = self.file("rdb")?;
        let (summary, checksum) = snapshot
            .write_to(&path, |bytes| {
                self.say(format!("{bytes} bytes of the server's dataset have come"))
            })
            .await?;
        let base = Base {
            name: BaseName { at, checksum },
            replid,
            chain: Chain::behind_adopted(checksum),
            groups: 0,
            db: summary.stream_db.unwrap_or_default(),
            captured,
            bytes: summary.bytes,
            rdb_version: summary.version,
            server: summary.server.unwrap_or_default(),
            keys: summary.keys,
            digest: u128::from_be_bytes(summary.digest.to_bytes()),
        };
        let rate = self.adoption.bytes_per_second_max;
        self.client
            .give_base(&base, &path, rate, |text| self.say(text))
            .await?;
        self.client
            .adopt_base(&base, grant.epoch, COMMIT_DEADLINE)
            .await?;
        self.file("rdb")?;
        Ok(base)
    }

    /// Keeps the journal level with the server until a proxy goes on from there.
    async fn hand_over(
        &self,
        mut follower: Follower,
        mut grant: Grant,
        mut keeper: LeaseKeeper,
        mut chain: Chain,
    ) -> Result<Adopted, AdoptError> {
        loop {
            let start = AppendStart {
                epoch: grant.epoch,
                replid: follower.replid(),
                start: follower.committed(),
                chain,
            };
            let mut appender = self.client.appender(start);
            let mut heard = |committed: Offset, sent: Offset| {
                self.told(|told| (told.committed, told.sent) = (committed, sent));
                let behind = sent.since(committed).unwrap_or(0);
                self.say(format!("the journal is {behind} bytes behind the server"));
            };
            follower.bring(&mut appender, &keeper, &mut heard).await?;
            drop((appender, keeper));
            self.client
                .release(grant.epoch, self.holder, JOURNAL_DEADLINE)
                .await?;
            self.say("the journal is level with the server; a proxy in front of it can serve now".to_owned());
            if let Some(adopted) = follower.meanwhile(self.successor()).await? {
                return Ok(adopted);
            }
            (grant, keeper) = match follower.meanwhile(self.claim()).await? {
                Ok(claimed) => claimed,
                // It may have been a proxy, which came just then.
                Err(e) => return self.served().await.ok_or(e),
            };
            chain = grant.position.tail_chain;
            if grant.position.tail != follower.committed() {
                return Err(AdoptError::Fenced(
                    "and is gone again; run this once more".to_owned(),
                ));
            }
        }
    }

    /// Waits for a proxy that serves, but not for ever.
    async fn successor(&self) -> Option<Adopted> {
        let until = self.env.now().plus(SUCCESSOR_WAIT);
        while self.env.now() < until {
            let served = self.served().await;
            if served.is_some() {
                return served;
            }
            self.env.sleep(LOOK_EVERY).await;
        }
        None
    }

    /// Who has served the server, if anybody has. There is no session before, and none but of this server.
    async fn served(&self) -> Option<Adopted> {
        let journal = self.client.describe(JOURNAL_DEADLINE).await.ok()?;
        let session = journal.writer.session?;
        Some(Adopted {
            by: journal.writer.holder_name,
            at: session.at,
        })
    }

    /// Tells the nodes how far it is, until what is returned is dropped.
    fn tell_status(&self) -> Task<()> {
        let (env, client, told) = (self.env.clone(), self.client.clone(), self.told.clone());
        let (address, replid) = (
            self.adoption.upstream.address().to_owned(),
            self.look.replication.replid,
        );
        self.env.spawn(async move {
            loop {
                let Told {
                    sent,
                    committed,
                    has_base,
                } = *told.lock().unwrap_or_else(PoisonError::into_inner);
                let report = ReplicaReport {
                    address: address.clone(),
                    acked: committed,
                    sent,
                    replid,
                    state: if has_base { ADOPTED } else { ADOPTING }.to_owned(),
                    full_syncs: 0,
                };
                client.report_replicas("redoubt adopt", &[report], &[]).await;
                env.sleep(REPORT_EVERY).await;
            }
        })
    }
}
