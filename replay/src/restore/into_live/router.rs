//! Takes each request to the master of its slot, and repeats it across moves and failovers. A server outside cluster mode counts as the
//! master of all slots.

mod request;

pub(super) use request::{Answer, Request};

use super::error::GiveError;
use super::options::FIRST_DB;
use super::topology::{Redirect, Topology};
use crate::client_mode::endpoint::Endpoint;
use crate::client_mode::target::{Target, TargetError};
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_resp::reply::Value;
use redoubt_shards::Slots;
use redoubt_types::{BootTime, Db};
use request::{Pipeline, record};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The shortest and the longest pause between two attempts.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a request is retried before the first write.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a later request is retried. The time is long enough to outlast a failover.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection, and its selected database.
struct Link {
    target: Target,
    db: Db,
}

/// The means to connect to any node of the target.
struct Dialer {
    env: Env,
    net: Arc<dyn Net>,
    seed: Endpoint,
}

impl Dialer {
    /// Sends a pipeline over `link`, or else over a new connection. An error comes with whether the pipeline may have been executed.
    async fn exchange(
        &self,
        (address, link): (&str, Option<Link>),
        db: Db,
        pipeline: &Pipeline,
    ) -> Result<(Link, Vec<Value>), (TargetError, bool)> {
        let mut link = match link {
            Some(link) => link,
            None => {
                let opened = Target::open(&self.env, &self.net, &self.seed.at(address)).await;
                let target = opened.map_err(|error| (error, false))?;
                Link { target, db: FIRST_DB }
            }
        };
        // SELECT has its own round trip. If it failed inside the pipeline, the other commands would write to the wrong database.
        if link.db != db {
            link.target.select(db).await.map_err(|error| (error, false))?;
            link.db = db;
        }
        let replies = link.target.pipeline(&pipeline.bytes, pipeline.owners.len()).await;
        Ok((link, replies.map_err(|error| (error, true))?))
    }
}

/// The connections to a target.
pub(super) struct Router {
    dialer: Dialer,
    pub(super) is_cluster: bool,
    topology: Topology,
    links: BTreeMap<String, Link>,
    /// The number of times that the topology was requested. Each request goes to another node.
    refreshes: usize,
    /// Whether the target may have changed. It decides what an error says, and how long a request is retried.
    pub(super) has_written: bool,
}

impl Router {
    /// Logs in at `seed`. This first attempt is not repeated, so that a wrong address or password fails at once.
    pub(super) async fn connect(env: &Env, net: Arc<dyn Net>, seed: &Endpoint) -> Result<Self, GiveError> {
        let unfit = |why: String| GiveError::Unfit {
            target: seed.address().to_owned(),
            why,
        };
        let failed = |error: TargetError| match error {
            TargetError::Temporary(_) => unfit(format!(
                "{error}. Check the address, and that the URL begins with rediss:// exactly if the port has TLS"
            )),
            TargetError::Refused { .. } => {
                unfit(format!("{error} (check the URL's user, and --password-file)"))
            }
        };
        let mut target = Target::open(env, &net, seed).await.map_err(failed)?;
        let state = target.state().await.map_err(failed)?;
        let mut topology = Topology::single(seed.address());
        if state.is_cluster {
            let reply = target.call(&[b"CLUSTER", b"SLOTS"]).await.map_err(failed)?;
            let parsed = Topology::parse(&reply, seed.address());
            topology = parsed.ok_or_else(|| unfit("its reply to CLUSTER SLOTS is invalid".to_owned()))?;
        } else if state.is_replica {
            let why = "it is a replica: restore into its master, or through the proxy";
            return Err(unfit(why.to_owned()));
        }
        Ok(Router {
            dialer: Dialer {
                env: env.clone(),
                net,
                seed: seed.clone(),
            },
            is_cluster: state.is_cluster,
            topology,
            links: BTreeMap::from([(seed.address().to_owned(), Link { target, db: FIRST_DB })]),
            refreshes: 0,
            has_written: false,
        })
    }

    /// Returns the endpoint that the user has named.
    pub(super) fn seed(&self) -> &Endpoint {
        &self.dialer.seed
    }

    /// Returns the error for a target that was not changed.
    pub(super) fn unfit(&self, why: String) -> GiveError {
        let target = self.seed().address().to_owned();
        GiveError::Unfit { target, why }
    }

    /// Returns the error for a command or key, `what`, that the target refuses.
    pub(super) fn refusal(&self, what: String, error: &str) -> GiveError {
        if !self.has_written {
            return self.unfit(format!("it refuses {what}: {error}"));
        }
        let (target, error) = (self.seed().address().to_owned(), error.to_owned());
        GiveError::Refused { target, what, error }
    }

    /// Returns the current slots of each master. It waits until every slot has a master.
    pub(super) async fn masters(&mut self) -> Result<Vec<Slots>, GiveError> {
        let since = self.dialer.env.now();
        loop {
            let unserved = self.topology.unserved();
            if unserved.is_empty() {
                return Ok(self.topology.masters.values().cloned().collect());
            }
            self.pause(since, format!("no master serves the slots {unserved:.200}"))
                .await?;
        }
    }

    /// Sends one command to every master, and returns each master's slots and answer.
    pub(super) async fn ask_masters(&mut self, args: &[&[u8]]) -> Result<Vec<(Slots, Answer)>, GiveError> {
        let masters = self.masters().await?;
        let requests = Vec::from_iter(masters.iter().map(|slots| Request::to(slots).and(args)));
        let answers = self.send(FIRST_DB, &requests).await?;
        Ok(masters.into_iter().zip(answers).collect())
    }

    /// Sends one request. An error reply is the refusal of `what`.
    pub(super) async fn call(&mut self, db: Db, request: Request, what: &str) -> Result<Answer, GiveError> {
        let answer = self.send(db, &[request]).await?.remove(0);
        self.check(&answer, what).map(|()| answer)
    }

    /// Turns an error reply in `answer` into a refusal of `what`.
    pub(super) fn check(&self, answer: &Answer, what: &str) -> Result<(), GiveError> {
        match answer.error() {
            Some(error) => Err(self.refusal(what.to_owned(), error)),
            None => Ok(()),
        }
    }

    /// Sends `requests` in pipelines, until each has an answer.
    pub(super) async fn send(&mut self, db: Db, requests: &[Request]) -> Result<Vec<Answer>, GiveError> {
        let mut answers = Vec::from_iter(requests.iter().map(|_| Answer::default()));
        let since = self.dialer.env.now();
        while let Some(why) = self.attempt(db, requests, &mut answers).await? {
            self.pause(since, why).await?;
        }
        Ok(answers)
    }

    /// Sends `request` once, over the connection that has just given `earlier`. Returns `None` if the caller must begin again.
    pub(super) async fn follow_up(
        &mut self,
        db: Db,
        earlier: &Answer,
        request: Request,
    ) -> Result<Option<Answer>, GiveError> {
        if !self.links.contains_key(&earlier.address) {
            return Ok(None);
        }
        let redirect = Some(Redirect {
            address: earlier.address.clone(),
            is_ask: false,
        });
        let mut answers = [Answer {
            redirect,
            ..Answer::default()
        }];
        let failure = self.attempt(db, &[request], &mut answers).await?;
        Ok(answers.into_iter().next().filter(|_| failure.is_none()))
    }

    /// Sends each unanswered request once. Returns the reason if some are still unanswered.
    async fn attempt(
        &mut self,
        db: Db,
        requests: &[Request],
        answers: &mut [Answer],
    ) -> Result<Option<String>, GiveError> {
        let (pipelines, mut failure) = self.divide(requests, answers);
        let mut exchanges = Vec::new();
        for (address, pipeline) in &pipelines {
            let link = self.links.remove(address);
            exchanges.push(self.dialer.exchange((address.as_str(), link), db, pipeline));
        }
        let results = join_all(exchanges).await;
        for ((address, pipeline), result) in pipelines.iter().zip(results) {
            match result {
                Ok((link, replies)) => match record(address, pipeline, replies, answers) {
                    // The connection is dropped, because a request may have left it inside a transaction.
                    Some(why) => failure = Some(format!("{address} answers {why}")),
                    None => drop(self.links.insert(address.clone(), link)),
                },
                Err((TargetError::Temporary(why), was_sent)) => {
                    for index in pipeline.owners.iter().flatten() {
                        answers[*index].is_repeated |= was_sent;
                        answers[*index].redirect = None;
                    }
                    failure = Some(match self.is_cluster {
                        true => format!("{address}: {why}"),
                        false => why,
                    });
                }
                Err((TargetError::Refused { command, error }, _)) => {
                    return Err(self.refusal(format!("{command} at {address}"), &error));
                }
            }
        }
        Ok(failure)
    }

    /// Returns the unanswered requests for each node, and the reason if some have no node.
    fn divide(
        &self,
        requests: &[Request],
        answers: &[Answer],
    ) -> (BTreeMap<String, Pipeline>, Option<String>) {
        let (mut pipelines, mut failure) = (BTreeMap::<String, Pipeline>::new(), None);
        for (index, (request, answer)) in requests.iter().zip(answers).enumerate() {
            let redirected = answer.redirect.as_ref().map(|redirect| redirect.address.as_str());
            match redirected.or_else(|| self.topology.master_of(request.slot)) {
                _ if !answer.replies.is_empty() => {}
                Some(address) => {
                    let pipeline = pipelines.entry(address.to_owned()).or_default();
                    pipeline.push(index, request, answer.is_asking());
                }
                None => failure = Some(format!("no master serves slot {}", request.slot)),
            }
        }
        (pipelines, failure)
    }

    /// Prepares the next attempt, or gives up with `why` if the first attempt, at `since`, is too long ago.
    pub(super) async fn pause(&mut self, since: BootTime, why: String) -> Result<(), GiveError> {
        let waited = self.dialer.env.now().since(since);
        if !self.has_written && waited > CHECK_TIMEOUT {
            return Err(self.unfit(why));
        } else if waited > RETRY_TIMEOUT {
            let target = self.seed().address().to_owned();
            return Err(GiveError::Lost { target, why });
        }
        self.dialer.env.sleep(waited.clamp(PAUSE_MIN, PAUSE_MAX)).await;
        self.refresh().await;
        Ok(())
    }

    /// Asks one node of a cluster for the topology. After a failure, the old topology stays.
    pub(super) async fn refresh(&mut self) {
        if !self.is_cluster {
            return;
        }
        let turn = self.refreshes % (self.topology.nodes.len() + 1);
        self.refreshes += 1;
        let listed = self.topology.nodes.iter().nth(turn).cloned();
        let address = listed.unwrap_or_else(|| self.seed().address().to_owned());
        let mut pipeline = Pipeline::default();
        pipeline.push(0, &Request::about(b"").and(&[b"CLUSTER", b"SLOTS"]), false);
        let link = self.links.remove(&address);
        let result = self
            .dialer
            .exchange((address.as_str(), link), FIRST_DB, &pipeline)
            .await;
        if let Ok((link, replies)) = result
            && let Some(topology) = Topology::parse(&replies[0], &address)
        {
            self.topology = topology;
            self.links.insert(address, link);
        }
    }
}
