//! Reads two live servers at the same offset: this cell's standby, and the server of a [witness](super::witness).
//!
//! The replay holds its standby, and the witness's server forks as soon as it has passed the held offset. The replay then feeds the standby
//! up to the offset of that fork, lets it fork too, and ends the hold. Only the offsets that the servers send with their RDBs count. So a
//! hold that goes wrong costs an attempt, and never gives a wrong base.

use super::candidates::Candidate;
use super::compactor::Compactor;
use super::error::CompactionError;
use super::evidence::{Evidence, Finding, Stamp};
use super::inspect::{Inspection, Inspector, unchanged_stamp};
use super::live_replica::{Forked, LiveDataset};
use super::notes::{Answer, Fork, Notes, Offer, Others, Request, Step};
use super::servers::{fork, live_error, servers};
use crate::config::{
    CHILD_POLL_EVERY, COMPACTION_CONFIRM_DEADLINE, HOLD_MAX, HOLD_POLL_EVERY, LIVE_REPLICA_WAIT,
    LIVE_REPLY_DEADLINE, LIVE_SILENCE_MAX, MASTER_COMMIT_WAIT, TAKEOVER_POLL_EVERY,
};
use crate::master::Hold;
use crate::scratch::{WorkDir, work_dir, writer_of};
use redoubt_client::Description;
use redoubt_env::{planted, simulation};
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_types::{Offset, WallTime};
use std::path::PathBuf;
use std::time::Duration;

/// The name of the standby's RDB, in a directory of its own.
const RDB: &str = "standby.rdb";
/// How often each other standby is asked, before the master is.
const ATTEMPTS_PER_STANDBY: usize = 3;

/// Why the replay has read no pair of servers.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoPair {
    #[error("this replay feeds no standby")]
    NoStandby,
    #[error("no other cell's replay offers its server for a comparison")]
    NoWitness,
    #[error("no standby is qualified yet")]
    Unqualified,
    #[error("this cell's standby can't make a base: {0}")]
    Unsuitable(&'static str),
    #[error("the other cell's replay has failed: {0}")]
    Witness(String),
    #[error("the two servers have not forked at the same offset: {0}")]
    Apart(&'static str),
    #[error(transparent)]
    Failed(#[from] CompactionError),
}

/// The RDBs of two servers at one offset.
pub(super) struct Pair<'a> {
    pub(super) standby: Candidate,
    pub(super) live: LiveDataset,
    /// The standby's RDB, in `dir`.
    pub(super) rdb: PathBuf,
    pub(super) dir: WorkDir,
    /// The standby's stamp when it forked.
    pub(super) stamp: Option<Stamp>,
    /// The journal just before the hold. Its tail is not after the RDBs' offset.
    pub(super) journal: Description,
    /// The latest capture time that this replay had seen when the standby forked.
    pub(super) latest_captured: WallTime,
    pub(super) finding: Finding,
    /// Whether the standby was qualified when it forked. Only then may its RDB become the base, because a comparison ignores some state.
    pub(super) is_qualified: bool,
    pub(super) witness: AskedWitness<'a>,
    /// How long the standby needed to send its RDB.
    pub(super) save_time: Duration,
    /// The CPU time of the standby's children, before it forked.
    pub(super) children_time: Option<Duration>,
}

/// A witness that has read its server, and waits for the result.
pub(super) struct AskedWitness<'a> {
    request: OpenRequest<'a>,
    pub(super) evidence: Evidence,
}

impl AskedWitness<'_> {
    /// Tells the witness the result of comparing its server with a qualified one.
    pub(super) fn tell(mut self, finding: Finding) {
        match finding {
            Finding::Proven => self.request.set(Step::Matches),
            Finding::Differs => self.request.set(Step::Differs),
            _ => {}
        }
    }
}

/// A request in this replay's note. Dropping it withdraws the request, unless it has become a result.
struct OpenRequest<'a> {
    notes: &'a Notes,
    request: Request,
}

impl OpenRequest<'_> {
    fn set(&mut self, step: Step) {
        self.request.step = step;
        self.notes.write(|note| note.request = Some(self.request));
    }

    /// Returns `None` if the witness has not answered yet.
    fn answer_in(&self, others: &Others) -> Result<Option<Answer>, NoPair> {
        let note = others.get(&self.request.witness);
        let note = note.ok_or_else(|| NoPair::Witness("it has fallen silent".to_owned()))?;
        match note.answer.clone().filter(|(id, _)| *id == self.request.id) {
            Some((_, Answer::Failed(why))) => Err(NoPair::Witness(why)),
            answer => Ok(answer.map(|(_, answer)| answer)),
        }
    }

    fn answer(&self) -> Result<Option<Answer>, NoPair> {
        self.answer_in(&self.notes.others.borrow())
    }

    /// Waits until the witness has read the RDB whose fork it has announced.
    async fn evidence(&self) -> Result<Evidence, NoPair> {
        let mut others = self.notes.others.subscribe();
        loop {
            match self.answer_in(&others.borrow_and_update())? {
                Some(Answer::Read(_, evidence)) => return Ok(evidence),
                Some(_) => {}
                None => return Err(NoPair::Witness("it has turned to another request".to_owned())),
            }
            let _never_closed = others.changed().await;
        }
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        if !matches!(self.request.step, Step::Matches | Step::Differs) {
            let is_other = |request: &Request| request.id != self.request.id;
            self.notes
                .write(|note| note.request = note.request.filter(is_other));
        }
    }
}

impl Compactor {
    /// Reads this cell's standby and another server, of which one is probably qualified. Other standbys come before the master.
    pub(super) async fn read_pair(
        &self,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Pair<'_>, NoPair> {
        let (mut tried, mut last_error) = (Vec::new(), None);
        loop {
            let standby = servers(&self.shared).own_standby().ok_or(NoPair::NoStandby)?;
            let offers = self.notes.offers();
            if offers.is_empty() {
                return Err(NoPair::NoWitness);
            }
            let mut inspector = Inspector::connect(&self.shared, &self.config, &standby).await?;
            let inspection = inspector.inspect().await?;
            let is_qualified = self.check_standby(&inspection).await?;
            let attempts = |holder: &u64| tried.iter().filter(|it| *it == holder).count();
            let witnesses = offers.into_iter().filter(|(offer, holder)| match offer {
                Offer::QualifiedStandby => attempts(holder) < ATTEMPTS_PER_STANDBY,
                Offer::Standby => is_qualified && attempts(holder) < ATTEMPTS_PER_STANDBY,
                Offer::Master => is_qualified && attempts(holder) == 0,
            });
            let next = witnesses.min_by_key(|(offer, holder)| {
                let is_master = *offer == Offer::Master;
                (
                    !(is_master && self.notes.is_due(*holder)),
                    is_master,
                    attempts(holder),
                )
            });
            let Some((_, witness)) = next else {
                let cannot_qualify = inspection.stamp.err().map(NoPair::Unsuitable);
                return Err(last_error.or(cannot_qualify).unwrap_or(NoPair::Unqualified));
            };
            tried.push(witness);
            match self.read_with(witness, &standby, inspector, progress).await {
                Ok(pair) => return Ok(pair),
                Err(error) => tracing::info!("the compaction tries again: {}", last_error.insert(error)),
            }
            // A takeover may have changed the servers' roles.
            self.shared.wait_for_upstreams(LIVE_REPLICA_WAIT).await;
        }
    }

    /// Checks that the standby's RDB could become a base. Returns whether the standby is qualified.
    async fn check_standby(&self, standby: &Inspection) -> Result<bool, NoPair> {
        let is_qualified = self.qualifies(standby.stamp.as_ref().ok());
        if !is_qualified {
            self.standby().qualified = None;
        }
        let (journal, needs_scratch) = (self.describe().await?, self.standby().needs_scratch);
        // Only a scratch server or another RDB can show that this has changed.
        if needs_scratch && self.shortage(&journal).await.is_none() {
            let why = "its last RDB had a module's value, an unknown type or no checksum";
            return Err(NoPair::Unsuitable(why));
        }
        // A newer server or module may write a format that the master can't load (H24).
        let is_like = |master: &ServerCapabilities| {
            let databases = master.databases().unwrap_or_default();
            let own = ServerCapabilities::new(&standby.identity, databases, standby.modules.clone());
            own.name() == master.name()
                && own.passes_over(master).is_none()
                && own.newer_module(master).is_none()
        };
        if !writer_of(&journal).is_some_and(|master| is_like(&master)) {
            let why = "its version or its modules differ from the master's";
            return Err(NoPair::Unsuitable(why));
        }
        Ok(is_qualified)
    }

    pub(super) async fn describe(&self) -> Result<Description, CompactionError> {
        let journal = self.shared.client.describe(COMPACTION_CONFIRM_DEADLINE).await?;
        // A replica from before a repair must neither supply nor witness a base.
        self.shared.learn_repair(&journal);
        Ok(journal)
    }

    async fn read_with(
        &self,
        witness: u64,
        standby: &Candidate,
        mut inspector: Inspector<'_>,
        progress: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Pair<'_>, NoPair> {
        let (shared, env) = (&self.shared, &self.shared.env);
        let dir = work_dir(env, &self.config.scratch)
            .await
            .map_err(CompactionError::from)?;
        let (id, step) = (env.random_nonzero(), Step::Prepare);
        let mut request = OpenRequest {
            notes: &self.notes,
            request: Request { id, witness, step },
        };
        request.set(step);
        progress(format!(
            "waiting until {standby} and another cell's server can fork"
        ));
        let before = self.wait_until_both_can_fork(&request, &mut inspector).await?;
        let was_qualified = self.qualifies(before.stamp.as_ref().ok());
        let journal = self.describe().await?;
        let forking = self.fork_both(&mut request, (standby, &before), inspector, &journal);
        let forked = tokio::select! {
            biased;
            () = self.wait_for_takeover(&journal) => return Err(NoPair::Apart("a cell takes over")),
            forked = env.timeout(LIVE_SILENCE_MAX, forking) => {
                forked.map_err(|_| NoPair::Apart("this cell's standby is too far behind"))??
            }
        };
        let latest_captured = shared.registry().latest_captured;
        progress(format!("reading the dataset of {standby} for the new base"));
        let (began, rdb) = (env.now(), dir.path.join(RDB));
        let reading = async {
            let live = forked.read(Some(&rdb)).await;
            let live = live.map_err(|error| live_error(shared, standby, error))?;
            Ok((live, env.now().since(began)))
        };
        let ((live, save_time), evidence) = tokio::try_join!(reading, request.evidence())?;
        let stamp = unchanged_stamp(shared, &self.config, standby, before.stamp.ok()).await;
        let own = self.evidence(&live.content, stamp.as_ref().filter(|_| was_qualified));
        let theirs = match planted::on("h19_standby_is_compared_with_itself") {
            true => &own,
            false => &evidence,
        };
        Ok(Pair {
            standby: standby.clone(),
            finding: own.compare(theirs),
            is_qualified: own.is_qualified,
            witness: AskedWitness { request, evidence },
            live,
            rdb,
            dir,
            latest_captured,
            stamp,
            journal,
            save_time,
            children_time: before.children_time,
        })
    }

    /// Waits until neither server has a child, such as that of a snapshot. Returns the standby's state.
    async fn wait_until_both_can_fork(
        &self,
        request: &OpenRequest<'_>,
        standby: &mut Inspector<'_>,
    ) -> Result<Inspection, NoPair> {
        let (env, mut others) = (&self.shared.env, self.notes.others.subscribe());
        let began = env.now();
        loop {
            let inspection = standby.inspect().await?;
            match (request.answer()?, env.now().since(began)) {
                (Some(Answer::Ready), _) if !inspection.has_child => return Ok(inspection),
                (None, waited) if waited > LIVE_REPLICA_WAIT => {
                    return Err(NoPair::Witness("it does not answer".to_owned()));
                }
                (_, waited) if waited > LIVE_REPLY_DEADLINE => {
                    return Err(NoPair::Apart("one of them is always saving"));
                }
                _ => drop(env.timeout(CHILD_POLL_EVERY, others.changed()).await),
            }
        }
    }

    /// Returns once the epoch of `journal` has ended. The next master may be the held standby.
    async fn wait_for_takeover(&self, journal: &Description) {
        loop {
            self.shared.env.sleep(TAKEOVER_POLL_EVERY).await;
            if (self.describe().await).is_ok_and(|now| now.writer.epoch != journal.writer.epoch) {
                simulation::reached("a takeover ends a standby's hold");
                return;
            }
        }
    }

    /// Holds the standby until both servers have forked at one offset. Returns the standby's fork.
    async fn fork_both(
        &self,
        request: &mut OpenRequest<'_>,
        (standby, state): (&Candidate, &Inspection),
        mut inspector: Inspector<'_>,
        journal: &Description,
    ) -> Result<Forked, NoPair> {
        let (shared, env) = (&self.shared, &self.shared.env);
        let link = standby.own_links.first().ok_or(NoPair::NoStandby)?;
        let mut hold = Hold::begin(shared, link, journal.position.tail).ok_or(NoPair::NoStandby)?;
        request.set(Step::Fork(hold.limit().get()));
        // The witness's fork probably takes as long as the standby's.
        let wait_max = HOLD_MAX + state.fork_time;
        let waited_since = |since: Option<_>| since.map_or(Duration::ZERO, |since| env.now().since(since));
        let mut waits_since = None;
        let theirs = loop {
            if let Some(Answer::Forked(fork) | Answer::Read(fork, _)) = request.answer()? {
                break fork;
            }
            match waits_since {
                // This limit may lie inside a transaction, which a server applies only whole.
                None if hold.withholds() && inspector.read_offset().await? >= hold.limit() => {
                    waits_since = Some(env.now());
                }
                Some(since) if env.now().since(since) > wait_max => {
                    shared.compaction_counters().held(waited_since(waits_since));
                    return Err(NoPair::Apart(
                        "the other server lags behind, or its repl-diskless-sync-delay is not 0",
                    ));
                }
                _ => env.sleep(HOLD_POLL_EVERY).await,
            }
        };
        let waited = waited_since(waits_since);
        hold.raise_to(Offset::new(theirs.at));
        simulation::delay_at("a held standby forks late").await;
        self.feed_up_to(&hold, &mut inspector).await?;
        let mut waits_since = None;
        let overdue = async {
            while !hold.withholds() {
                env.sleep(HOLD_POLL_EVERY).await;
            }
            waits_since = Some(env.now());
            env.sleep(wait_max.saturating_sub(waited) + state.fork_time).await;
        };
        let forked = tokio::select! {
            biased;
            forked = fork(shared, &self.config, standby, state.identity.announced_version()) => Some(forked),
            () = overdue => None,
        };
        drop(hold);
        shared
            .compaction_counters()
            .held(waited + waited_since(waits_since));
        let forked = forked.ok_or(NoPair::Apart(
            "this cell's standby is slow, or its repl-diskless-sync-delay is not 0",
        ))??;
        let Fork { run_id, replid, at } = theirs;
        if run_id == state.identity.run_id.to_string() {
            return Err(NoPair::Witness("it reads this cell's server".to_owned()));
        }
        match (forked.replid.to_string(), forked.at.get()) == (replid, at) {
            true => Ok(forked),
            false => Err(NoPair::Apart("a link has changed meanwhile")),
        }
    }

    /// Waits until the standby has applied the stream up to the hold's limit.
    async fn feed_up_to(&self, hold: &Hold<'_>, standby: &mut Inspector<'_>) -> Result<(), NoPair> {
        let env = &self.shared.env;
        let mut check_at = Some(env.now().plus(MASTER_COMMIT_WAIT));
        while hold.is_ahead_of_link() || standby.offset().await? < hold.limit() {
            if check_at.take_if(|at| env.now() >= *at).is_some()
                && self.describe().await?.position.tail < hold.limit()
            {
                return Err(NoPair::Apart("the master's last writes are not committed"));
            }
            env.sleep(HOLD_POLL_EVERY).await;
        }
        Ok(())
    }
}
