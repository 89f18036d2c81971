//! Tries whether this replay could compact, long before a compaction is due. A journal that no replay compacts grows until the disks are
//! full.
//!
//! An idle replay's trial is cheap. It starts a scratch server only when the program, a module or the directory has changed. It logs in to
//! one live server, which neither forks nor logs anything. It tries the right to send `PSYNC` only after a change, because the server
//! counts that as an error reply.

use super::candidates::Candidate;
use super::error::CompactionError;
use super::live_replica::{LiveError, try_login};
use super::remedy::login_remedy;
use super::servers::{auth_for, env_towards, live_error, other_replicas, servers};
use crate::config::{
    COMPACTION_CHECK_EVERY, CompactionConfig, TRIAL_EVERY, TRIAL_REFUSED_FOR, TRIAL_RIGHTS_EVERY,
    TRIAL_SETTLE, TRIAL_TICK, TRIAL_UNREACHABLE_FOR,
};
use crate::master::Shared;
use crate::scratch::{Fingerprint, ServerProgram, check_space, read_fingerprint};
use redoubt_client::{Description, Upstream};
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use std::sync::Arc;
use tokio::sync::watch;

/// The answer of the live servers.
enum Access {
    /// One of them would send its dataset.
    Granted,
    /// No answer is possible now. For example, a server is loading, or no cell serves.
    Unknown,
    /// A server refuses, or no server can be reached.
    Denied(CompactionError),
}

struct Trial {
    shared: Arc<Shared>,
    config: CompactionConfig,
    /// The scratch server's program, with the state of its files when it was started.
    program: Option<(Fingerprint, ServerProgram)>,
    /// The journal names the master's version.
    journal: Option<(BootTime, Description)>,
    upstreams: Vec<Upstream>,
    /// The revision of the servers' users and parameters.
    revision: u64,
    /// When `upstreams` or `revision` last changed.
    changed_at: BootTime,
    /// The server that last granted all rights, and when.
    granted: Option<(String, BootTime)>,
    denied_since: Option<BootTime>,
    /// The lasting reason why no live server can be read.
    denial: Option<CompactionError>,
}

/// Repeats the trial for ever. After each trial it sends the obstacle to a compaction, or `None`.
pub(super) async fn run(
    shared: Arc<Shared>,
    config: CompactionConfig,
    obstacle: watch::Sender<Option<Warning>>,
) {
    let env = shared.env.clone();
    let mut trial = Trial {
        shared,
        config,
        program: None,
        journal: None,
        upstreams: Vec::new(),
        revision: 0,
        changed_at: env.now(),
        granted: None,
        denied_since: None,
        denial: None,
    };
    loop {
        let found = trial.find_obstacle().await;
        let former = obstacle.send_replace(found.clone());
        let is_new = |found: &Warning| former.as_ref().is_none_or(|former| former.remedy != found.remedy);
        match found {
            Some(found) if !is_new(&found) => {}
            Some(found) if found.topic == Topic::Upgrade => {
                tracing::info!(
                    "this replay leaves compactions to the others, because {}",
                    found.cause
                );
            }
            Some(found) => tracing::warn!(
                "this replay can't compact, so the journal keeps growing unless another replay compacts (if one does, set --compact \
                 off here): {found}"
            ),
            None if former.is_some() => tracing::info!("this replay can compact again"),
            None => {}
        }
        let due = env.now().plus(TRIAL_EVERY);
        while env.now() < due {
            env.sleep(TRIAL_TICK).await;
            if trial.is_denial_new() || trial.shared.upstreams() != trial.upstreams {
                break;
            }
        }
    }
}

impl Trial {
    async fn find_obstacle(&mut self) -> Option<Warning> {
        self.note_changes().await;
        let scratch_error = self.try_scratch_server().await.err();
        if scratch_error.is_none() {
            let access = self.try_live_servers().await;
            self.record(access);
        } else {
            (self.denied_since, self.denial) = (None, None);
        }
        let one_way = self.one_way();
        let (topic, error) = match scratch_error.as_ref().or(self.denial.as_ref()) {
            Some(error) => (Topic::Compaction, error),
            None => (Topic::Upgrade, one_way.as_ref()?),
        };
        let user = self.config.auth.as_ref().and_then(|auth| auth.user.as_deref());
        Some(Warning::new(topic, error.to_string(), error.remedy(user)?))
    }

    /// Returns the refusal of a compaction whose base the master's server may be unable to load.
    fn one_way(&self) -> Option<CompactionError> {
        let ((_, program), (_, journal)) = self.program.as_ref().zip(self.journal.as_ref())?;
        CompactionError::one_way(program, journal)
    }

    async fn note_changes(&mut self) {
        let (env, client) = (&self.shared.env, &self.shared.client);
        let upstreams = self.shared.upstreams();
        if upstreams != self.upstreams {
            (self.upstreams, self.changed_at) = (upstreams, env.now());
        }
        if !self.upstreams.is_empty()
            && let Ok(revision) = client.settings_revision(RPC_DEADLINE).await
            && revision != self.revision
        {
            (self.revision, self.changed_at) = (revision, env.now());
        }
        let is_current = |at: BootTime| at >= self.changed_at && env.now().since(at) < COMPACTION_CHECK_EVERY;
        // Without a quorum no compaction runs, so the former description stays.
        if !self.journal.as_ref().is_some_and(|(at, _)| is_current(*at))
            && let Ok(journal) = client.describe(RPC_DEADLINE).await
        {
            self.journal = Some((env.now(), journal));
        }
    }

    async fn try_scratch_server(&mut self) -> Result<(), CompactionError> {
        let (env, config) = (&self.shared.env, &self.config.scratch);
        let current = read_fingerprint(env, config).await?;
        self.program.take_if(|(files, _)| *files != current);
        let (_, program) = match &mut self.program {
            Some(known) => known,
            none => {
                let program = ServerProgram::probe(env, config).await?;
                none.insert((read_fingerprint(env, config).await?, program))
            }
        };
        check_space(env, config).await?;
        match &self.journal {
            Some((_, journal)) => Ok(program.check_fits(journal)?),
            None => Ok(()),
        }
    }

    /// Tries the servers that a compaction would try. One that grants access is enough.
    async fn try_live_servers(&mut self) -> Access {
        let shared = self.shared.clone();
        let servers = servers(&shared);
        let mut candidates = servers.candidates(&[]);
        // A replica may announce any address. So begin with the servers that are known to be ours, and try the others only if the
        // cells' servers are known and deny access.
        candidates.retain(|server| server.is_trusted);
        let access = self.try_each(&candidates).await;
        if matches!(access, Access::Granted) || self.upstreams.is_empty() {
            return access;
        }
        let mut rest = servers.candidates(&other_replicas(&shared, &servers).await);
        rest.retain(|server| !candidates.contains(server));
        match (access, self.try_each(&rest).await) {
            (first, _) if rest.is_empty() => first,
            (_, second) if candidates.is_empty() => second,
            (_, Access::Granted) => Access::Granted,
            (Access::Denied(CompactionError::Unreachable(_)), second) => second,
            (first, _) => first,
        }
    }

    async fn try_each(&mut self, candidates: &[Candidate]) -> Access {
        let (mut refusal, mut is_one_busy) = (None, false);
        let mut unreachable =
            "the replay knows no address of a running server to compare a base with".to_owned();
        for server in candidates {
            let Err(error) = self.try_server(server).await else {
                return Access::Granted;
            };
            match &error {
                CompactionError::Live { source, .. } => match source {
                    LiveError::Refused(why) if login_remedy(why, None).is_some() => {
                        refusal = refusal.or(Some(error))
                    }
                    LiveError::Refused(_) | LiveError::Silent(_) => is_one_busy = true,
                    _ => unreachable = error.to_string(),
                },
                _ => refusal = refusal.or(Some(error)),
            }
        }
        match refusal {
            _ if is_one_busy => Access::Unknown,
            Some(refusal) => Access::Denied(refusal),
            None if self.upstreams.iter().any(|upstream| upstream.is_master) => {
                Access::Denied(CompactionError::Unreachable(unreachable))
            }
            None => Access::Unknown,
        }
    }

    async fn try_server(&mut self, server: &Candidate) -> Result<(), CompactionError> {
        let (shared, now) = (&self.shared, self.shared.env.now());
        // A standby gets a changed user a moment after the journal has it.
        let is_proven = self.granted.as_ref().is_some_and(|(address, at)| {
            *address == server.address
                && at.since(self.changed_at) >= TRIAL_SETTLE
                && now.since(*at) < TRIAL_RIGHTS_EVERY
        });
        let env = env_towards(shared, &self.config, server)?;
        let mut tried = try_login(&env, &server.address, auth_for(shared, server), !is_proven).await;
        if matches!(&tried, Err(LiveError::Refused(why)) if why.starts_with("WRONGPASS"))
            && shared.read_login_again().await
        {
            tried = try_login(&env, &server.address, auth_for(shared, server), !is_proven).await;
        }
        if tried.is_ok() && !is_proven {
            self.granted = Some((server.address.clone(), now));
        }
        tried.map_err(|error| live_error(shared, server, error))
    }

    /// Records the answer. A denial counts only once it has lasted, because servers restart and change their passwords one by one.
    fn record(&mut self, access: Access) {
        let now = self.shared.env.now();
        match access {
            Access::Granted => (self.denied_since, self.denial) = (None, None),
            Access::Unknown => {
                self.denied_since = None;
                // A refusal outlasts a restart or an election, but a missing server may be back.
                self.denial
                    .take_if(|error| matches!(error, CompactionError::Unreachable(_)));
            }
            Access::Denied(error) => {
                let lasted = now.since(*self.denied_since.get_or_insert(now));
                let counts_after = match error {
                    CompactionError::Unreachable(_) => TRIAL_UNREACHABLE_FOR,
                    _ => TRIAL_REFUSED_FOR,
                };
                if lasted >= counts_after {
                    self.denial = Some(error);
                }
            }
        }
    }

    /// Whether a denial has not lasted long enough to count.
    fn is_denial_new(&self) -> bool {
        self.denied_since.is_some() && self.denial.is_none()
    }
}
