//! A private master that sends the journal to one server, up to an exact offset called the *goal*. It uses a replica link, never client
//! commands (H20).
//!
//! A server replicates only over TCP, so other processes can reach this master's port too. The port therefore requires a random password.
//! Only the server that is being fed gets this password (H28).

mod failed;
mod trace;

pub(crate) use failed::FailedCommands;

use crate::config::{FEED_FULL_SYNCS_MAX, FEED_POLL_EVERY, FEED_STALL_MAX};
use crate::error::Error;
use crate::master::{Shared, Span, accept, listen_on};
use crate::server::{ServerConnection, ServerError};
use crate::source::{HistoryError, StreamPosition};
use redoubt_client::Client;
use redoubt_env::{Env, Task, planted};
use redoubt_resp::info::{ReplicationInfo, Role};
use redoubt_security::limits::PortOptions;
use redoubt_types::{Base, HostPort, Offset, ReplId};
use std::path::PathBuf;
use std::sync::Arc;
use trace::{Sightings, Trace};

/// A server is asked this often without a pause, because it reaches a near offset within one round trip.
const QUICK_POLLS: u32 = 3;

tokio::task_local! {
    /// Receives the lines about the skipped commands, if the user has consented to skip them.
    static ON_SKIP: fn(&str);
}

/// Runs `work`, in which every restore and rebuild skips the commands of the journal that fail. Their results are lost. `report` receives a
/// line for each such command, and for each key that may have another value than on the master.
pub async fn skipping_failed_commands<T>(report: fn(&str), work: impl Future<Output = T>) -> T {
    ON_SKIP.scope(report, work).await
}

/// Returns the function that reports a loss, if the user has consented to losses.
pub(crate) fn consent() -> Option<fn(&str)> {
    ON_SKIP.try_with(|report| *report).ok()
}

/// Reports the `failed` commands as skipped, or returns why the user's dataset can't be made.
pub(crate) fn skip_with_consent(failed: &FailedCommands) -> Result<(), String> {
    ON_SKIP.try_with(|report| failed.lines().iter().for_each(|line| report(line))).map_err(|_| {
        if let Some(bad) = &failed.bad_base {
            return format!(
                "{failed}. In an archive, `redoubt restore --to-offset {}` also tries the bases before the newest one. If the master serves, \
                 follow `redoubt health`. Or pass --skip-failed-commands to lose the keys that don't load",
                bad.goal
            );
        }
        format!(
            "{failed}. Restore up to offset {}, or from the next repair in `redoubt events` on. If there is no such repair yet, and the master \
             serves, `redoubt compact --from-master` makes one without a loss. Or pass --skip-failed-commands to lose the results of the failed \
             commands",
            failed.from
        )
    })
}

/// A feed without progress asks this often whether the journal still has its bytes.
const TRIM_CHECK_EVERY: std::time::Duration = std::time::Duration::from_secs(2);

/// The progress of a server that is fed up to an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The offset that the server has reached.
    pub fed: Offset,
    /// The offset that it must reach.
    pub goal: Offset,
}

/// A master that serves the journal up to the goal and then idles. Dropping it stops the master.
pub(crate) struct Feed {
    shared: Arc<Shared>,
    /// The `host:port` that the server must connect to.
    pub(crate) address: String,
    host: String,
    password: Option<String>,
    base: Option<Base>,
    goal: Offset,
    _serving: Task<()>,
}

impl Feed {
    /// Returns a random password for one feed.
    pub(crate) fn new_password(env: &Env) -> String {
        format!("{:032x}", u128::from_be_bytes(env.random_bytes()))
    }

    /// Listens on a free port of the IP address `host`, to serve `base` and the stream after it up to `goal`. The server's `masterauth`
    /// must be `password`.
    pub(crate) async fn listen(
        env: &Env,
        client: Client,
        host: &str,
        password: Option<String>,
        base: Option<Base>,
        goal: Offset,
    ) -> Result<Self, Error> {
        let listener = listen_on(env, &HostPort::new(host, 0).to_string(), &PortOptions::default()).await?;
        let span = Span::new(base.clone(), goal);
        let shared = Arc::new(Shared::for_rebuild(env.clone(), client, span, password.clone()));
        Ok(Feed {
            address: listener.local_addr(),
            host: host.to_owned(),
            password,
            base,
            goal,
            _serving: env.spawn(accept(shared.clone(), listener)),
            shared,
        })
    }

    /// Makes this feed send the `file` of the given size in place of the base's RDB.
    pub(crate) fn replace_rdb(&self, file: Option<(PathBuf, u64)>) {
        self.shared.registry().starts.file = file;
    }

    /// Returns the stream's position at the goal, once a server has reached it. Call it only once.
    pub(crate) fn take_position(&self) -> Result<StreamPosition, HistoryError> {
        let span = self.shared.span.as_ref();
        span.ok_or(HistoryError::Short(self.goal))?.take_position()
    }

    /// Makes `server` a replica of this feed, and waits until the server has reached the goal. Returns the replid that the feed gave to the
    /// server, and the commands that have failed. A replica skips those, and still reaches the goal. To name them, the server is fed again.
    /// If it [lacks](FailedCommands::lacking) a command, it stays before the goal.
    ///
    /// # Errors
    /// When the server fails or stops making progress. The server then remains a replica.
    pub(crate) async fn drive_to_goal(
        &mut self,
        server: &mut ServerConnection,
        progress: &mut (impl FnMut(Progress) + Send),
    ) -> Result<(ReplId, Option<FailedCommands>), ServerError> {
        let (before, goal) = (server.failed_calls().await?, self.goal);
        let (mut seen, mut last) = (Sightings::default(), (Offset::ZERO, before.total));
        server.replicate_from(&self.address).await?;
        let mut observe = |fed, errors| {
            if errors > last.1 {
                seen.ranges.push(last.0..=fed);
            }
            if fed > std::mem::replace(&mut last, (fed, errors)).0 || fed == goal {
                progress(Progress { fed, goal });
            }
        };
        let replid = self.wait_for(server, goal, &mut observe).await?;
        if seen.ranges.is_empty() {
            return Ok((replid, None));
        }
        seen.names = server.failed_calls().await?.names_since(&before);
        let (shared, password, base) = (&self.shared, self.password.clone(), self.base.clone());
        let again = Feed::listen(
            &shared.env,
            shared.client.clone(),
            &self.host,
            password,
            base,
            goal,
        )
        .await;
        let file = shared.registry().starts.file.clone();
        *self = again.map_err(|error| ServerError::Unexpected(error.to_string()))?;
        self.replace_rdb(file);
        let failed = Trace::run(self, server, seen).await?;
        // The journal may have a newer replid by now.
        let replid = self
            .shared
            .registry()
            .only_link()
            .map_or(replid, |(replid, _)| replid);
        Ok((replid, Some(failed)))
    }

    /// Fails if a link has failed, and the journal no longer has the bytes after `fed`. No further link can succeed then.
    async fn check_not_trimmed(&self, fed: Offset) -> Result<(), ServerError> {
        let needed = fed.max(self.base.as_ref().map_or(Offset::ZERO, Base::at));
        let trouble = self.shared.registry().last_error.clone();
        if let Some(trouble) = trouble
            && (self.shared.client.bases().await).is_ok_and(|(_, beginning)| beginning > needed)
        {
            let why = format!("the journal has trimmed offset {needed} meanwhile, so try again: {trouble}");
            return Err(ServerError::Unexpected(why));
        }
        Ok(())
    }

    /// Waits until `server` has reached `goal`. `observe` receives its offsets on the way, each with its number of failed commands.
    async fn wait_for(
        &self,
        server: &mut ServerConnection,
        goal: Offset,
        observe: &mut (impl FnMut(Offset, u64) + Send),
    ) -> Result<ReplId, ServerError> {
        let env = &self.shared.env;
        let (mut fed, mut progressed_at, mut polls) = (Offset::ZERO, env.now(), 0);
        let (began, mut asked_at) = (progressed_at, progressed_at);
        loop {
            polls += 1;
            if polls > QUICK_POLLS {
                // A small dataset is fed within milliseconds.
                let pause = env.now().since(began) / 8 + FEED_POLL_EVERY / 50;
                env.sleep(FEED_POLL_EVERY.min(pause)).await;
            }
            let (replication, errors) = server.progress().await?;
            let (served, full_syncs) = {
                let registry = self.shared.registry();
                (registry.only_link(), registry.all_full_syncs())
            };
            if let Some((replid, sent)) = served
                && sent == goal
                && has_reached_goal(&replication, replid, goal)
            {
                observe(goal, errors);
                return Ok(replid);
            }
            // Only a new highest offset counts as progress. A link that keeps reconnecting does not count as progress.
            let now = replication.slave_repl_offset.filter(|_| replication.link_up);
            if let Some(now) = now.filter(|now| *now > fed) {
                (fed, progressed_at) = (now, env.now());
                observe(fed, errors);
            }
            // Loading a base counts as progress, however long it takes. A server that stops reading the base is still noticed, because the
            // link that sends the base then closes.
            if replication.sync_in_progress && full_syncs <= FEED_FULL_SYNCS_MAX {
                progressed_at = env.now();
            }
            if env.now().since(progressed_at.max(asked_at)) > TRIM_CHECK_EVERY {
                asked_at = env.now();
                self.check_not_trimmed(fed).await?;
            }
            if env.now().since(progressed_at) > FEED_STALL_MAX {
                let link = if replication.link_up { "up" } else { "down" };
                let trouble = self.shared.registry().last_error.clone();
                return Err(ServerError::Unexpected(format!(
                    "the server stayed at offset {fed} of {goal} for {FEED_STALL_MAX:?}, and its replication link is {link}{}",
                    trouble.map(|t| format!(": {t}")).unwrap_or_default()
                )));
            }
        }
    }
}

/// Whether a server holds exactly the stream up to `goal`, under the `replid` that its link was given.
///
/// The offset alone proves nothing: a failed full sync leaves `master_repl_offset` at the goal, with no keys and the link down.
fn has_reached_goal(replication: &ReplicationInfo, replid: ReplId, goal: Offset) -> bool {
    if planted::on("h16_offset_alone") {
        return replication.offset == goal;
    }
    replication.role == Role::Replica
        && replication.link_up
        && !replication.sync_in_progress
        && replication.slave_repl_offset == Some(goal)
        && replication.offset == goal
        && replication.replid == replid
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use redoubt_resp::info::parse_replication;

    pub(crate) const X: &str = "0123456789abcdef0123456789abcdef01234567";
    pub(crate) const NONE: &str = "0000000000000000000000000000000000000000";

    pub(crate) fn replica(link: &str, at: u64) -> ReplicationInfo {
        let text = format!(
            "role:slave\r\nmaster_host:127.0.0.1\r\nmaster_port:1\r\nmaster_link_status:{link}\r\n\
             slave_repl_offset:{at}\r\nmaster_replid:{X}\r\nmaster_replid2:{NONE}\r\n\
             master_repl_offset:{at}\r\nsecond_repl_offset:-1\r\nconnected_slaves:0\r\n"
        );
        parse_replication(text.as_bytes()).unwrap()
    }

    #[test]
    fn catches_a_feed_that_trusts_the_offset_alone() {
        redoubt_env::planted::assert_catches(
            "h16_a_matching_offset_counts_only_while_the_link_is_up",
            "h16_offset_alone",
        );
    }

    #[test]
    fn h16_a_matching_offset_counts_only_while_the_link_is_up() {
        let (x, goal) = (ReplId::parse(X.as_bytes()).unwrap(), Offset::new(90));
        assert!(has_reached_goal(&replica("up", 90), x, goal));
        assert!(!has_reached_goal(&replica("down", 90), x, goal));
        assert!(!has_reached_goal(&replica("up", 89), x, goal));
        assert!(!has_reached_goal(&replica("up", 91), x, goal));
        let other = ReplId::parse(NONE.as_bytes()).unwrap();
        assert!(!has_reached_goal(&replica("up", 90), other, goal));
        let mut master = replica("up", 90);
        master.role = Role::Master;
        assert!(!has_reached_goal(&master, x, goal));
    }
}
