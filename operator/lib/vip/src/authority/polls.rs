//! Polls each voter (a journal node or a Sentinel) on a separate task, so that a hung voter delays no other voter.
//!
//! A subscription to changes at one voter could not replace the polls. The subscription delivers nothing during an election, and nothing
//! during a network partition, so the two cases would look the same.

use crate::decide::{Vote, is_recent};
use crate::limits::{POLL_EVERY, POLL_TIMEOUT};
use crate::settings::Voters;
use redoubt_env::{Env, Task};
use redoubt_types::BootTime;
use std::io;
use std::time::Duration;
use tokio::sync::watch;

/// Asks one voter where the master is. Each voter has its own clone of the probe. That clone stays in use when the connection to the voter
/// is replaced.
pub(super) trait Probe: Clone + Send + Sync + 'static {
    type Connection: Send;
    type Response: Send + Sync;

    fn connect(&self, env: &Env, voter: &str) -> impl Future<Output = io::Result<Self::Connection>> + Send;

    /// Asks the voter once. A result of `None` means that the voter abstains. If the voter may currently be able to appoint a master,
    /// this method MUST NOT return `None`.
    fn query(
        &mut self,
        connection: &mut Self::Connection,
        voter: &str,
    ) -> impl Future<Output = io::Result<Option<Self::Response>>> + Send;
}

/// A voter's latest response. If `response` is `None`, the voter abstains.
pub(super) struct VoterResponse<A> {
    pub(super) voter: String,
    pub(super) requested_at: BootTime,
    pub(super) response: Option<A>,
}

pub(super) struct Polls<A> {
    pub(super) responses: watch::Receiver<Vec<VoterResponse<A>>>,
    _tasks: Vec<Task<()>>,
}

impl<A: Send + Sync + 'static> Polls<A> {
    /// Starts polling. Until a voter first responds, it counts as abstaining rather than as silent. The difference is that a silent voter
    /// may have helped to appoint a master on another host, while an abstaining voter can't have. A host drops its virtual IP if a majority
    /// of the voters is silent, but keeps the IP if they abstain. So the host keeps the IP while new polls wait for their first responses.
    /// New polls start when the keeper (the task that manages the addresses) restarts, or when the set of voters changes.
    pub(super) fn start(env: &Env, voters: &Voters, probe: &impl Probe<Response = A>) -> Self {
        let abstention = |voter: &String| VoterResponse {
            voter: voter.clone(),
            requested_at: env.now(),
            response: None,
        };
        let (sender, responses) = watch::channel(voters.iter().map(abstention).collect());
        let tasks = voters.iter().enumerate().map(|(index, voter)| {
            let polling = poll(env.clone(), probe.clone(), voter.clone(), index, sender.clone());
            env.spawn(polling)
        });
        Polls {
            responses,
            _tasks: tasks.collect(),
        }
    }

    /// Returns one vote for each voter. `interpret` turns a recent response into a vote. A voter without a recent response gets
    /// `Vote::Silent`.
    pub(super) fn votes(&self, now: BootTime, lease: Duration, interpret: impl Fn(&A) -> Vote) -> Vec<Vote> {
        let vote = |latest: &VoterResponse<A>| match &latest.response {
            _ if !is_recent(latest.requested_at, now, lease) => Vote::Silent,
            Some(response) => interpret(response),
            None => Vote::Abstain,
        };
        self.responses.borrow().iter().map(vote).collect()
    }
}

async fn poll<P: Probe>(
    env: Env,
    mut probe: P,
    voter: String,
    index: usize,
    responses: watch::Sender<Vec<VoterResponse<P::Response>>>,
) {
    let shift = POLL_EVERY * index as u32 / responses.borrow().len() as u32;
    let (mut connection, mut was_silent) = (None, false);
    loop {
        let requested_at = env.now();
        let request = async {
            match query(&env, &mut probe, &voter, &mut connection).await {
                Err(_) if refuses_connections(&env, &voter).await => Ok(None),
                outcome => outcome,
            }
        };
        let outcome = env.timeout(POLL_TIMEOUT, request).await;
        let outcome = outcome.unwrap_or_else(|elapsed| Err(io::Error::other(elapsed)));
        if !was_silent && let Err(error) = &outcome {
            tracing::warn!(voter, %error, "can't ask a journal node or Sentinel which host has the master of a virtual IP");
        }
        was_silent = outcome.is_err();
        if let Ok(response) = outcome {
            responses.send_modify(|responses| {
                let latest = &mut responses[index];
                (latest.requested_at, latest.response) = (requested_at, response);
            });
        }
        // Polls start at fixed times on the clock. So the process can wake up once and send the polls of all Redis instances together.
        let period_elapsed = (requested_at.since_boot() + shift).as_nanos() % POLL_EVERY.as_nanos();
        env.sleep_until(requested_at.plus(POLL_EVERY - Duration::from_nanos(period_elapsed as u64)))
            .await;
    }
}

/// Asks a voter once, on the `idle` connection or on a new connection. A failure or a cancellation closes the connection.
async fn query<P: Probe>(
    env: &Env,
    probe: &mut P,
    voter: &str,
    idle: &mut Option<P::Connection>,
) -> io::Result<Option<P::Response>> {
    let mut connection = match idle.take() {
        Some(connection) => connection,
        None => probe.connect(env, voter).await?,
    };
    let response = probe.query(&mut connection, voter).await?;
    *idle = Some(connection);
    Ok(response)
}

/// Whether the voter's port refuses connections. A refusal shows that the voter's host is reachable, and that the voter is not running.
async fn refuses_connections(env: &Env, voter: &str) -> bool {
    let connected = env.net().connect(voter).await;
    connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
