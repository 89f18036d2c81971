//! Adoption copies a running server into a new journal, while the server keeps serving.
//!
//! The dataset at one offset becomes the journal's first base. The replication stream from that offset is appended after it. Adoption uses
//! two connections, so that neither transfer delays the other. One carries only the RDB ([`snapshot`]). The other carries the stream, which
//! waits on disk ([`spool`]) during the transfer of the base and then goes to the journal ([`follow`]). During adoption, clients write
//! directly to the server, so Redoubt guarantees nothing for their writes. A proxy serves no client until the journal holds all the data
//! (H22).
//!
//! The *adopter*, which is the process that runs this module, is the journal's writer and renews the lease. It releases the lease once the
//! journal has caught up. A proxy then acquires the next epoch. The proxy finds the server's replid at the end of the lineage (the
//! journal's list of replids), just as it would after a restart of the proxy.
//!
//! Clients keep writing directly to the adopted server even after the journal has caught up. So until a proxy serves, that server may have
//! writes that exist nowhere else. Every proxy can recognize this state, because the journal has data but no session record yet. If a proxy
//! in this situation can't continue with the adopted server, the proxy leaves all servers unchanged.
//!
//! A proxy that takes over must read the writes that the journal still lacks from the server's replication backlog, which has a limited
//! size. So if no proxy takes the lease, the adopter acquires an epoch again and appends the new writes. This keeps the journal's lag small
//! enough to fit in the backlog. If the server writes too fast for that, a further connection makes it keep more ([`anchor`]).

mod anchor;
pub(crate) mod code;
mod error;
mod follow;
mod memory;
pub(crate) mod snapshot;
mod spool;

pub use code::ServerCode;
pub use error::AdoptError;
pub use memory::memory_warning;

use crate::cell::configuration;
use crate::cell::server::Server;
use crate::cell::server_state::ServerState;
use crate::session::append::lease::LeaseTerms;
use crate::session::append::renewal::LeaseKeeper;
use crate::session::capture::link::Target;
use crate::session::limits::JOURNAL_DEADLINE;
use crate::session::upstream::Upstream;
use follow::Follower;
use redoubt_client::{
    ADOPTED, ADOPTING, AppendStart, Client, ClientError, Grant, ReplicaReport, Writer, WriterError,
};
use redoubt_env::files::{Mode, remove_if_present};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, Task};
use redoubt_resp::configuration::Lines;
use redoubt_types::limits::{LEASE, LEASE_MARGIN, LEASE_RENEW_EVERY};
use redoubt_types::{Base, BaseName, Chain, ClusterId, Db, HolderId, Lineage, Offset, ReplId};
use snapshot::Snapshot;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long the commit of the base may take. The commit involves every node.
const COMMIT_DEADLINE: Duration = Duration::from_secs(60);
/// How long to wait for another holder's lease to expire. That holder is a proxy that has died, or an earlier adopter that was killed.
const CLAIM_DEADLINE: Duration = Duration::from_secs(30);
/// After the adopter releases the lease, it waits this long for a proxy to claim the lease. Then the adopter takes the lease again. A
/// waiting proxy checks every 3 s.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(10);
/// The time between two checks for a successor.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The time between two reports for `redoubt status`.
const REPORT_EVERY: Duration = Duration::from_secs(1);
const HAS_SERVED: &str = "that writer has already served clients; run `redoubt adopt` again";

/// Checks that a server loads the RDB file at a path. Its error names the cause and the remedy.
pub type LoadCheck = Arc<dyn Fn(PathBuf) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The settings of one adoption.
#[derive(Clone)]
pub struct Adoption {
    /// The server's address and credentials.
    pub upstream: Upstream,
    /// The directory for the RDB and the spooled stream.
    pub dir: PathBuf,
    /// The rate limit for uploading the base to the nodes.
    pub bytes_per_second_max: Option<NonZeroU64>,
    /// Checks the first base before its upload.
    pub check: Option<LoadCheck>,
}

/// The proxy that serves the adopted server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopted {
    /// The proxy's name.
    pub by: String,
    /// The offset at which its session began.
    pub at: Offset,
}

struct Adopter<'a> {
    env: &'a Env,
    client: &'a Client,
    adoption: &'a Adoption,
    /// The journal's id.
    cluster: ClusterId,
    holder: HolderId,
    server_state: ServerState,
    /// The progress that the reporting task sends to `redoubt status`.
    status: watch::Sender<ReplicaReport>,
    progress: &'a (dyn Fn(String) + Send + Sync),
}

/// Makes the server's dataset the journal's first base, and follows its stream until a proxy serves it. Resumes an interrupted adoption.
/// It first records the server's `lines`. The cells and the scratch servers learn the new names of commands from them.
///
/// # Errors
/// When the server, the journal or the working directory prevents the adoption. [`AdoptError`] lists the cases.
pub fn adopt<'a>(
    env: &'a Env,
    client: &'a Client,
    adoption: &'a Adoption,
    lines: Lines,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<Adopted, AdoptError>> {
    // With a boxed future, the code is compiled in this crate instead of in each calling program.
    Box::pin(adopt_unboxed(env, client, adoption, lines, progress))
}

async fn adopt_unboxed(
    env: &Env,
    client: &Client,
    adoption: &Adoption,
    lines: Lines,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<Adopted, AdoptError> {
    let mut server = Server::new(env.clone(), adoption.upstream.clone(), "");
    let server_state = server.inspect().await.map_err(server_error)?;
    if let Some(why) = server_state.unsupported() {
        return Err(AdoptError::Unfit(why));
    }
    if !server_state.is_master() {
        let master = server_state.master_address().unwrap_or_default();
        let why = format!("it is a replica; adopt its master, {master}");
        return Err(AdoptError::Unfit(why));
    }
    let journal = client.describe(JOURNAL_DEADLINE).await?;
    if let Some(adopted) = finished_adoption(&server_state, journal.writer)? {
        return Ok(adopted);
    }
    code::refuse_set_repl(env, &adoption.upstream, progress).await?;
    let is_resumed = resumes_adoption(&server_state, &journal.lineage, journal.position.tail)?;
    // Set up the backlog before any request for the stream, so that a broken link can always be resumed.
    let backlog = server.backlog.for_adoption();
    server.set_backlog(backlog).await.map_err(server_error)?;
    let status = ReplicaReport {
        address: adoption.upstream.address().to_owned(),
        acked: journal.position.tail,
        sent: server_state.replication.offset,
        replid: server_state.replication.replid,
        state: if is_resumed { ADOPTED } else { ADOPTING }.to_owned(),
        full_syncs: 0,
    };
    let adopter = Adopter {
        env,
        client,
        adoption,
        cluster: journal.cluster,
        holder: holder(env),
        server_state,
        status: watch::Sender::new(status),
        progress,
    };
    let _reporter = adopter.spawn_status_reporter();
    let (grant, keeper) = match adopter.acquire_lease().await {
        Ok(claimed) => claimed,
        // After an interrupted run, the server's proxy may have finished the adoption meanwhile.
        Err(error) => {
            return match client.describe(JOURNAL_DEADLINE).await {
                Ok(journal) => finished_adoption(&adopter.server_state, journal.writer)?.ok_or(error),
                Err(_) => Err(error),
            };
        }
    };
    // Check again: another adoption may have finished since `describe` returned.
    if grant.session.is_some() {
        return Err(AdoptError::Fenced(HAS_SERVED.to_owned()));
    }
    configuration::record(client, grant.epoch, &lines).await?;
    let (follower, chain) = if resumes_adoption(&adopter.server_state, &grant.lineage, grant.position.tail)? {
        progress("resuming an interrupted adoption".to_owned());
        let (replid, at) = (adopter.server_state.replication.replid, grant.position);
        (adopter.attach(replid, at.tail, at.db).await?, at.tail_chain)
    } else {
        adopter.copy_dataset(&mut server, &grant).await?
    };
    let adopted = match adopter
        .hand_over(&mut server, follower, grant, keeper, chain)
        .await
    {
        // These errors may lead the user to delete the journal. But a proxy may have acknowledged writes before the server was lost.
        Err(lost @ (AdoptError::Lost(_) | AdoptError::Server(_))) => {
            adopter.serving_proxy().await?.ok_or(lost)?
        }
        result => result?,
    };
    adopter.fresh_file_path("stream")?;
    Ok(adopted)
}

/// Returns the adoption of this server if a proxy has finished it, because repeating a finished adoption succeeds.
fn finished_adoption(server_state: &ServerState, writer: Writer) -> Result<Option<Adopted>, AdoptError> {
    match writer.session {
        Some(session) if session.run_id == server_state.server.run_id => Ok(Some(Adopted {
            by: writer.holder_name,
            at: session.at,
        })),
        Some(_) => Err(AdoptError::Taken),
        None => Ok(None),
    }
}

/// Returns `true` if this run resumes an earlier adoption of the server, and `false` if it begins a new adoption. The journal must have no
/// session record.
fn resumes_adoption(server_state: &ServerState, lineage: &Lineage, tail: Offset) -> Result<bool, AdoptError> {
    match lineage.last().replid == server_state.replication.replid {
        true => Ok(true),
        false if tail == Offset::ZERO => Ok(false),
        false => Err(AdoptError::Cut),
    }
}

fn server_error(error: impl ToString) -> AdoptError {
    AdoptError::Server(error.to_string())
}

fn holder(env: &Env) -> HolderId {
    loop {
        if let Some(holder) = HolderId::new(env.random_nonzero()) {
            return holder;
        }
    }
}

impl Adopter<'_> {
    /// Becomes the writer. If an earlier holder has not released its lease, first waits for that lease to expire. The wait ends
    /// with an error once a proxy serves.
    async fn acquire_lease(&self) -> Result<(Grant, LeaseKeeper), AdoptError> {
        let name = format!("adopting {}", self.adoption.upstream);
        let until = self.env.now().plus(CLAIM_DEADLINE);
        let grant = loop {
            let acquired = self.client.acquire(self.holder, &name, LEASE, JOURNAL_DEADLINE);
            match acquired.await {
                Ok(grant) => break grant,
                Err(WriterError::LeaseHeld { retry_after, .. }) if self.env.now() < until => {
                    self.env.sleep(retry_after.max(CHECK_EVERY)).await;
                    if let Ok(Some(_)) = self.serving_proxy().await {
                        return Err(AdoptError::Fenced(HAS_SERVED.to_owned()));
                    }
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
        let (client, holder) = (self.client.clone(), self.holder);
        let keeper = LeaseKeeper::start(self.env, client, grant.epoch, holder, terms, grant.sent_at);
        Ok((grant, keeper))
    }

    async fn attach(&self, replid: ReplId, from: Offset, db: Db) -> Result<Follower, AdoptError> {
        let target = Target {
            upstream: self.adoption.upstream.clone(),
            run_id: self.server_state.server.run_id,
            under: replid,
            from,
            listening_port: 0,
        };
        Follower::attach(self.env, target, db, &self.fresh_file_path("stream")?).await
    }

    /// Returns the path of a working file. First removes any file that a killed adopter left at that path. The file name contains the
    /// journal's id, because adoptions for several journals may share a directory.
    fn fresh_file_path(&self, suffix: &str) -> Result<PathBuf, AdoptError> {
        let name = format!("redoubt-adopt.{}.{suffix}", self.cluster);
        let path = self.adoption.dir.join(name);
        remove_if_present(&**self.env.files(), &path).map_err(AdoptError::Spool)?;
        Ok(path)
    }

    /// Makes the server's dataset the first base of an empty journal, and spools the stream meanwhile.
    async fn copy_dataset(
        &self,
        server: &mut Server,
        grant: &Grant,
    ) -> Result<(Follower, Chain), AdoptError> {
        let info = &self.server_state.server;
        let request_snapshot = || Snapshot::request(self.env, &self.adoption.upstream, info.run_id);
        let mut snapshot = request_snapshot().await?;
        if snapshot.at == Offset::ZERO {
            // The server never had a replica, so it has not counted its offset until now. In a journal, offset 0 means that nothing was
            // written, so the base can't be at offset 0. Advance the offset with a write that changes no data, and request a new snapshot.
            drop(snapshot);
            // The server's `timeout` may have closed the idle connection meanwhile.
            server.inspect().await.map_err(server_error)?;
            server.write_no_op().await.map_err(server_error)?;
            snapshot = request_snapshot().await?;
        }
        // Start to receive the stream before the RDB arrives. Then no write is missed, even if the RDB takes a long time.
        let mut follower = match self.attach(snapshot.replid, snapshot.at, Db::default()).await {
            // The writes since the fork have already overrun the backlog.
            Err(AdoptError::Lost(_)) => {
                drop(snapshot);
                snapshot =
                    Snapshot::request_with_stream(self.env, &self.adoption.upstream, info.run_id).await?;
                self.attach(snapshot.replid, snapshot.at, Db::default()).await?
            }
            attached => attached?,
        };
        let base = follower.spool_until(self.commit_base(snapshot, grant)).await??;
        self.status
            .send_modify(|status| status.state = ADOPTED.to_owned());
        Ok((follower, base.chain))
    }

    /// Receives the RDB of `snapshot` and commits it as the journal's first base.
    async fn commit_base(&self, snapshot: Snapshot, grant: &Grant) -> Result<Base, AdoptError> {
        let (replid, at, captured) = (snapshot.replid, snapshot.at, self.env.wall());
        let path = self.fresh_file_path("rdb")?;
        let on_progress =
            |bytes: u64| (self.progress)(format!("received {bytes} bytes of the server's dataset"));
        let file = self.env.files().open(&path, Mode::CreateNew);
        let file = file.map_err(AdoptError::Spool)?;
        let (summary, checksum) = snapshot.write_to(&*file, on_progress).await?;
        if let Some(check) = &self.adoption.check
            && let Err(why) = check(path.clone()).await
        {
            self.fresh_file_path("rdb")?;
            return Err(AdoptError::Unfit(why));
        }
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
            digest: summary.digest.to_u128(),
        };
        let rate = self.adoption.bytes_per_second_max;
        self.client
            .upload_base(&base, &path, rate, |text| (self.progress)(text))
            .await?;
        self.client
            .adopt_base(&base, grant.epoch, COMMIT_DEADLINE)
            .await?;
        self.fresh_file_path("rdb")?;
        Ok(base)
    }

    /// Keeps the journal up to date with the server until a proxy takes over.
    async fn hand_over(
        &self,
        server: &mut Server,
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
            let mut on_progress = |committed: Offset, sent: Offset| {
                self.status
                    .send_modify(|status| (status.acked, status.sent) = (committed, sent));
                let behind = sent.since(committed).unwrap_or(0);
                (self.progress)(format!("the journal is {behind} bytes behind the server"));
            };
            loop {
                follower
                    .catch_up_journal(&mut appender, &keeper, &mut on_progress)
                    .await?;
                let tail = follower.committed();
                if follower.spool_until(anchor::reaches(server, tail)).await? {
                    break;
                }
                follower.set_anchor(server).await;
            }
            drop((appender, keeper));
            self.client
                .release(grant.epoch, self.holder, None, JOURNAL_DEADLINE)
                .await?;
            (self.progress)(
                "the journal has caught up with the server: its proxy can serve now. If it does not, `redoubt status` says why".to_owned(),
            );
            let tail = follower.committed();
            if let Some(adopted) = follower
                .spool_until(self.wait_for_successor(server, tail))
                .await?
            {
                return Ok(adopted);
            }
            (grant, keeper) = match follower.spool_until(self.acquire_lease()).await? {
                Ok(claimed) => claimed,
                // A proxy may have taken the lease at that moment.
                Err(e) => return self.serving_proxy().await.ok().flatten().ok_or(e),
            };
            chain = grant.position.tail_chain;
            if !follower.spool_until(anchor::reaches(server, tail)).await? {
                follower.set_anchor(server).await;
            }
            if grant.position.tail != follower.committed() {
                return Err(AdoptError::Fenced(
                    "that writer appended to the journal, and then stopped; run `redoubt adopt` again"
                        .to_owned(),
                ));
            }
        }
    }

    /// Waits a limited time for a proxy to serve. The wait ends early when a proxy could no longer capture from the journal's `tail`.
    async fn wait_for_successor(&self, server: &mut Server, tail: Offset) -> Option<Adopted> {
        let until = self.env.now().plus(SUCCESSOR_WAIT);
        while self.env.now() < until {
            if let Ok(Some(adopted)) = self.serving_proxy().await {
                return Some(adopted);
            }
            if !anchor::reaches(server, tail).await {
                break;
            }
            self.env.sleep(CHECK_EVERY).await;
        }
        None
    }

    /// Returns the proxy that has begun to serve, if there is one. The journal had no session record before the adoption, so any session
    /// must be a session with the adopted server.
    async fn serving_proxy(&self) -> Result<Option<Adopted>, ClientError> {
        let writer = self.client.describe(JOURNAL_DEADLINE).await?.writer;
        Ok(writer.session.map(|session| Adopted {
            by: writer.holder_name,
            at: session.at,
        }))
    }

    /// Reports the progress to the nodes until the returned task is dropped.
    fn spawn_status_reporter(&self) -> Task<()> {
        let (env, client, status) = (self.env.clone(), self.client.clone(), self.status.clone());
        self.env.spawn(async move {
            loop {
                let report = status.borrow().clone();
                client.report_replay("redoubt adopt", &[report], &[], &[]).await;
                env.sleep(REPORT_EVERY).await;
            }
        })
    }
}
