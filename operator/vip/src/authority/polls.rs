//! Polls each voter (a journal node or a Sentinel) on a separate task, so that a hung voter delays no other voter.
//!
//! Subscribing to changes at one voter would not work: the stream falls silent during an election, just as it does in a partition.

use super::Voters;
use crate::decide::{Vote, is_recent};
use crate::limits::{ASK_DEADLINE, ASK_EVERY};
use redoubt_env::{Env, Task};
use redoubt_types::BootTime;
use std::io;
use std::time::Duration;
use tokio::sync::watch;

/// Asks one voter where the master is. Each voter has its own clone of the probe, which is kept when the connection is replaced.
pub(super) trait Probe: Clone + Send + Sync + 'static {
    type Connection: Send;
    type Answer: Send + Sync;

    fn connect(&self, env: &Env, voter: &str) -> impl Future<Output = io::Result<Self::Connection>> + Send;

    /// Asks the voter once. It MUST return `None` only if the voter is currently unable to appoint a master.
    fn ask(
        &mut self,
        connection: &mut Self::Connection,
        voter: &str,
    ) -> impl Future<Output = io::Result<Option<Self::Answer>>> + Send;
}

/// A voter's latest response. If `answer` is `None`, the voter abstains.
pub(super) struct Ballot<A> {
    pub(super) voter: String,
    pub(super) asked: BootTime,
    pub(super) answer: Option<A>,
}

pub(super) struct Polls<A> {
    pub(super) ballots: watch::Receiver<Vec<Ballot<A>>>,
    _tasks: Vec<Task<()>>,
}

impl<A: Send + Sync + 'static> Polls<A> {
    /// Starts polling. Each voter counts as abstaining until its first response. An address therefore stays in place when its keeper
    /// restarts, or when the set of voters changes.
    pub(super) fn start(env: &Env, voters: &Voters, probe: &impl Probe<Answer = A>) -> Self {
        let abstention = |voter: &String| Ballot {
            voter: voter.clone(),
            asked: env.now(),
            answer: None,
        };
        let (sender, ballots) = watch::channel(voters.iter().map(abstention).collect());
        let tasks = voters.iter().enumerate().map(|(seat, voter)| {
            env.spawn(poll(
                env.clone(),
                probe.clone(),
                voter.clone(),
                seat,
                sender.clone(),
            ))
        });
        Polls {
            ballots,
            _tasks: tasks.collect(),
        }
    }

    /// Returns one vote for each voter. `interpret` turns a recent response into a vote. A voter without a recent response is silent.
    pub(super) fn votes(&self, now: BootTime, lease: Duration, interpret: impl Fn(&A) -> Vote) -> Vec<Vote> {
        let vote = |ballot: &Ballot<A>| match &ballot.answer {
            _ if !is_recent(ballot.asked, now, lease) => Vote::Silent,
            Some(answer) => interpret(answer),
            None => Vote::Abstain,
        };
        self.ballots.borrow().iter().map(vote).collect()
    }
}

async fn poll<P: Probe>(
    env: Env,
    mut probe: P,
    voter: String,
    seat: usize,
    ballots: watch::Sender<Vec<Ballot<P::Answer>>>,
) {
    let shift = ASK_EVERY * seat as u32 / ballots.borrow().len() as u32;
    let (mut connection, mut was_silent) = (None, false);
    loop {
        let asked = env.now();
        let asking = async {
            match ask(&env, &mut probe, &voter, &mut connection).await {
                Err(_) if refuses_connections(&env, &voter).await => Ok(None),
                outcome => outcome,
            }
        };
        let outcome = env.timeout(ASK_DEADLINE, asking).await;
        let outcome = outcome.unwrap_or_else(|elapsed| Err(io::Error::other(elapsed)));
        if !was_silent && let Err(error) = &outcome {
            tracing::warn!(voter, %error, "can't ask where a virtual IP belongs");
        }
        was_silent = outcome.is_err();
        if let Ok(answer) = outcome {
            ballots.send_modify(|ballots| (ballots[seat].asked, ballots[seat].answer) = (asked, answer));
        }
        // Polls are aligned to fixed times on the clock, so the polls of all instances share their wake-ups.
        let into_turn = (asked.since_boot() + shift).as_nanos() % ASK_EVERY.as_nanos();
        env.sleep_until(asked.plus(ASK_EVERY - Duration::from_nanos(into_turn as u64)))
            .await;
    }
}

/// Asks a voter once, on the `idle` connection or on a new connection. A failure or a cancellation closes the connection.
async fn ask<P: Probe>(
    env: &Env,
    probe: &mut P,
    voter: &str,
    idle: &mut Option<P::Connection>,
) -> io::Result<Option<P::Answer>> {
    let mut connection = match idle.take() {
        Some(connection) => connection,
        None => probe.connect(env, voter).await?,
    };
    let answer = probe.ask(&mut connection, voter).await?;
    *idle = Some(connection);
    Ok(answer)
}

/// Whether the voter's port refuses connections. A refusal shows that the voter's host is reachable, and that the voter is not running.
async fn refuses_connections(env: &Env, voter: &str) -> bool {
    let connected = env.net().connect(voter).await;
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
