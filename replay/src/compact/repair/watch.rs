//! Looks for a command that fails on replicas, and for a master that differs from the journal. Has each finding repaired.

use super::healer::Healer;
use super::rules::FORK_DIVISOR;
use super::skips;
use super::tasks::wait_for_other;
use crate::compact::build::Compaction;
use crate::compact::compactor::Compactor;
use crate::compact::error::CompactionError;
use crate::compact::inspect::inspect;
use crate::compact::live_replica::LiveError;
use crate::compact::notes::Claim;
use crate::compact::servers::servers;
use crate::config::TRIAL_DEADLINE;
use crate::scratch::memory::wait_for_shortage;
use redoubt_env::simulation;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Base, BootTime, Offset, RunId};
use std::future::pending;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// How often the standby is asked whether it has skipped a command.
const INSPECT_EVERY: Duration = Duration::from_secs(5);
/// A healthy replica gets past a broken link within this time.
const BREAK_PASSES_WITHIN: Duration = Duration::from_secs(3);
/// The verdict names a strong suspicion once the search for the command has taken this long.
const SUSPICION_SHOWN_AFTER: Duration = Duration::from_secs(10);
/// The pause after a search is this multiple of its duration, and at least [`PAUSE_MIN`].
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The longest time from the replay's start, or from a failed comparison, to the earliest comparison.
const COMPARISON_DELAY_MAX: Duration = Duration::from_secs(3600);
/// Without a standby, no server shows a failed command. So a search follows the master's writes, after this multiple of the last search's
/// duration, and at least after [`ROUTINE_PAUSE_MIN`].
const ROUTINE_PAUSE_FACTOR: u32 = 100;
const ROUTINE_PAUSE_MIN: Duration = Duration::from_secs(30);

/// A reason to search for a command that fails.
#[derive(Default)]
struct Sign {
    /// Says why a failed command is likely. A server that has only ended once gives no such reason.
    why: Option<String>,
    /// The standby that has skipped a command.
    skipping: Option<RunId>,
    /// The master's count of changes, if the search is only routine.
    routine: Option<(u64, u64)>,
}

struct Watch<'a> {
    compactor: &'a Compactor,
    /// The last standby that has skipped a command, and was searched for.
    explained: Option<RunId>,
    skipping: Option<RunId>,
    /// The last repair after which the standby's skipped commands were cleared.
    cleared_for: Option<Offset>,
    inspect_at: BootTime,
    search_at: BootTime,
    /// The earliest time of a routine search, and the master's count of changes before the last one.
    routine_at: BootTime,
    searched_changes: (u64, u64),
    /// The time of the next regular comparison, and of the next attempt after a failed one.
    compare_at: Option<BootTime>,
    retry_at: Option<BootTime>,
}

/// Runs for ever.
pub(in crate::compact) async fn run(compactor: &Compactor) {
    let env = &compactor.shared.env;
    let mut watch = Watch {
        compactor,
        explained: None,
        skipping: None,
        inspect_at: env.now().plus(INSPECT_EVERY),
        cleared_for: None,
        search_at: env.now(),
        routine_at: env.now().plus(ROUTINE_PAUSE_MIN),
        searched_changes: (0, 0),
        compare_at: None,
        retry_at: None,
    };
    // The first report has shown the cluster, which names the file.
    while compactor.shared.client.cluster().is_none() {
        env.sleep(TICK).await;
    }
    compactor.load_fault().await;
    watch.compare_at = watch.next_comparison(compactor.config.compare_master_every.min(COMPARISON_DELAY_MAX));
    let mut healer = Healer::default();
    loop {
        env.sleep(TICK).await;
        if compactor.findings().has_fault()
            && let Ok(journal) = compactor.describe().await
        {
            compactor.change_findings(|findings| findings.forget_outdated(&journal));
        }
        // A former master may have reloaded.
        compactor.store_fault();
        if compactor.findings().failure.is_none() {
            watch.search_if_suspected().await;
        }
        healer.step(compactor).await;
        if compactor.findings().failure.is_none() {
            watch.clear_skips().await;
            watch.compare_if_due().await;
        }
    }
}

impl Watch<'_> {
    /// Returns the first regular time of a comparison that is at least `delay` away. The times follow the wall clock, so restarts don't
    /// postpone a comparison for ever. They differ between journals, so that the masters of a host don't fork together.
    fn next_comparison(&self, delay: Duration) -> Option<BootTime> {
        let (shared, every) = (&self.compactor.shared, self.compactor.config.compare_master_every);
        let phase = shared
            .client
            .cluster()
            .map_or(0, |cluster| u128::from_be_bytes(*cluster.as_bytes()) >> 1);
        let earliest = phase + u128::from(shared.env.wall().ms()) + delay.as_millis();
        let passed = earliest.checked_rem(every.as_millis())?;
        Some(
            shared
                .env
                .now()
                .plus(delay.saturating_add(every.saturating_sub(Duration::from_millis(passed as u64)))),
        )
    }

    async fn search_if_suspected(&mut self) {
        let (compactor, env) = (self.compactor, &self.compactor.shared.env);
        let Some(sign) = self.find_sign().await else {
            return compactor.change_findings(|findings| findings.suspicion = None);
        };
        if env.now() < self.search_at {
            return;
        }
        let show = |state: &str| {
            let why = sign
                .why
                .as_ref()
                .map(|why| format!("{why}, so a command probably fails, and {state}"));
            compactor.change_findings(|findings| findings.suspicion = why);
        };
        let (began, breaks) = (env.now(), compactor.shared.registry().breaks.0.clone());
        let searching = async {
            let _turn = compactor.turn.lock().await;
            if sign.routine.is_none() {
                tracing::info!(
                    "a scratch server replays the journal, because a replica may have failed at a command"
                );
            }
            Compaction::new(compactor, &drop).replay_journal().await
        };
        let searched = tokio::select! {
            biased;
            searched = searching => searched,
            // The nodes may now trim the stream that the scratch server needs.
            () = wait_for_other(compactor, |base| Some(base.name)) => Err(CompactionError::BaseReplaced),
            // The replica may be loading its data again.
            () = wait_for_shortage(env), if !simulation::is_active() => Err(CompactionError::MemoryRanOut),
            never = async {
                env.sleep(SUSPICION_SHOWN_AFTER).await;
                show("the replay is looking for that command");
                pending().await
            } => never,
        };
        let (now, duration) = (env.now(), env.now().since(began));
        // An interrupted search has mostly waited.
        let is_interrupted = searched.as_ref().is_err_and(|error| error.remedy(None).is_none());
        let factor = if is_interrupted { 1 } else { PAUSE_FACTOR };
        self.search_at = now.plus(PAUSE_MIN.max(factor * duration));
        self.routine_at = now.plus(ROUTINE_PAUSE_MIN.max(ROUTINE_PAUSE_FACTOR * duration));
        if let Err(error) = &searched {
            let why = compactor.explain(error);
            // The trial and the compactions report why no scratch server can run.
            if sign.routine.is_none() || compactor.findings().failure.is_some() {
                tracing::error!("the search for a failed command: {why}");
            }
        }
        match searched {
            Err(CompactionError::NoRoomForCopy(_) | CompactionError::MemoryRanOut) => {
                return show(
                    "this host lacks the memory to name it, which `redoubt export` does on another host",
                );
            }
            Err(CompactionError::BaseReplaced) => {
                return compactor.change_findings(|findings| findings.suspicion = None);
            }
            // An election may have interrupted the search.
            Err(_) if is_interrupted => return,
            _ => compactor.change_findings(|findings| findings.suspicion = None),
        }
        self.explained = sign.skipping.or(self.explained);
        self.searched_changes = sign.routine.unwrap_or(self.searched_changes);
        let is_new = |address: &String, since| breaks.get(address).is_none_or(|it| it.since != since);
        (compactor.shared.registry().breaks.0).retain(|address, it| is_new(address, it.since));
    }

    async fn find_sign(&mut self) -> Option<Sign> {
        let (shared, config) = (&self.compactor.shared, &self.compactor.config);
        let (env, own) = (&shared.env, servers(shared).witness());
        let inspects = env.now() >= self.inspect_at;
        if inspects {
            (self.inspect_at, self.skipping) = (env.now().plus(INSPECT_EVERY), None);
            if let Some(standby) = own.as_ref().filter(|it| !it.is_master)
                && let Ok(state) = inspect(shared, config, standby).await
                && state.identity.unexpected_error_replies > Some(0)
            {
                self.skipping = Some(state.identity.run_id);
            }
        }
        if let Some(skipping) = self.skipping.filter(|it| Some(*it) != self.explained) {
            let why = Some("this replay's standby has skipped a command".to_owned());
            let skipping = Some(skipping);
            return Some(Sign {
                why,
                skipping,
                routine: None,
            });
        }
        let breaks = shared.registry().breaks.0.clone();
        for (address, it) in breaks {
            if env.now().since(it.since) < BREAK_PASSES_WITHIN {
                continue;
            }
            let why = (it.count > 1)
                .then(|| format!("the server {address} keeps ending before offset {}", it.sent));
            // A promoted server ends its link too.
            if servers(shared)
                .master()
                .is_some_and(|master| master.address == address)
            {
                shared.registry().breaks.0.remove(&address);
            } else if why.is_some()
                || matches!(
                    env.timeout(TRIAL_DEADLINE, env.net().connect(&address)).await,
                    Ok(Err(_))
                )
            {
                return Some(Sign {
                    why,
                    ..Sign::default()
                });
            } else if env.now().since(it.since) > COMPARISON_DELAY_MAX {
                shared.registry().breaks.0.remove(&address);
            }
        }
        self.find_sign_for_master(inspects).await
    }

    /// Only a replay that reaches the master can repair, so it must confirm the other replays' findings. It asks the leader and the master
    /// only if it `inspects`.
    async fn find_sign_for_master(&self, inspects: bool) -> Option<Sign> {
        let Compactor {
            shared,
            config,
            notes,
            ..
        } = self.compactor;
        let (master, findings, now) = (
            servers(shared).master()?,
            self.compactor.findings(),
            shared.env.now(),
        );
        if notes.claims().iter().any(|(claim, _)| *claim < Claim::Offers) {
            return Some(Sign::default());
        }
        // This replay gets no notes while the leader lists no standby.
        if !inspects || shared.upstreams().len() > 1 {
            return None;
        }
        if !findings.has_fault()
            && (shared.client.findings(RPC_DEADLINE).await).is_ok_and(|it| it.is_master_unique)
        {
            return Some(Sign::default());
        }
        let was_compared = findings
            .matched_at
            .is_some_and(|at| now.since(at) < ROUTINE_PAUSE_MIN);
        let is_watched = was_compared || servers(shared).own_standby().is_some();
        if now < self.routine_at || is_watched || config.compare_master_every.is_zero() {
            return None;
        }
        let changes = inspect(shared, config, &master).await.ok()?.changes?;
        (changes != self.searched_changes).then(|| Sign {
            routine: Some(changes),
            ..Sign::default()
        })
    }

    /// Clears the standby's skipped commands, once after each repair.
    async fn clear_skips(&mut self) {
        let (shared, repair) = (&self.compactor.shared, self.compactor.shared.last_repair());
        let is_due = self.skipping.is_some() && repair > self.cleared_for;
        let Some(standby) = is_due.then(|| servers(shared).own_standby()).flatten() else {
            return;
        };
        let cleared = skips::clear(self.compactor, &standby).await;
        if let Err(error) = &cleared {
            tracing::warn!(
                "{standby} stays unfit, because its count of skipped commands is not reset: {error}"
            );
        }
        // A count that is not 0 may now be from a new fault.
        (self.skipping, self.explained) = (None, None);
        if let Ok(())
        | Err(CompactionError::Live {
            source: LiveError::Refused(_),
            ..
        }) = cleared
        {
            self.cleared_for = repair;
        }
    }

    async fn compare_if_due(&mut self) {
        let (compactor, env) = (self.compactor, &self.compactor.shared.env);
        let (findings, every) = (compactor.findings(), compactor.config.compare_master_every);
        let is_own_master = servers(&compactor.shared)
            .witness()
            .is_some_and(|it| it.is_master);
        let mut is_due = findings.needs_comparison && self.retry_at.is_none();
        if self.compare_at.is_some_and(|at| env.now() >= at) {
            self.compare_at = self.next_comparison(every / 2);
            // With fewer than three cells, each compaction compares the master.
            is_due |= is_own_master && findings.matched_at.is_none_or(|at| env.now().since(at) >= every);
        }
        is_due |= self.retry_at.take_if(|at| env.now() >= *at).is_some()
            && (findings.needs_comparison || is_own_master);
        // A standby is compared at each compaction. The leader lists no master during an election.
        if let Some(standby) = servers(&compactor.shared).own_standby() {
            // Another replay feeds a former master at any other address.
            let is_foreign = |master: &mut String| !standby.own_links.contains(master);
            compactor.shared.registry().differing_master.take_if(is_foreign);
            let reaches_master = servers(&compactor.shared).master().is_some();
            compactor.change_findings(|findings| {
                findings.uncompared = None;
                findings.needs_comparison &= reaches_master;
            });
        }
        if !is_due || servers(&compactor.shared).master().is_none() {
            return;
        }
        let compared = async {
            let _turn = compactor.turn.lock().await;
            Compaction::new(compactor, &drop).compare_master().await
        };
        let compared = tokio::select! {
            biased;
            compared = compared => compared,
            () = wait_for_other(compactor, Base::repair) => Err(CompactionError::BaseReplaced),
        };
        let Err(error) = compared else { return };
        tracing::warn!(
            "the master is not compared with the journal: {}",
            compactor.explain(&error)
        );
        let mut is_shown = error.remedy(None).is_some() && compactor.findings().failure.is_none();
        if let CompactionError::NoRoomForCopy(shortage) = &error {
            // A standby's replay needs only the digest of a fork. The verdict waits for its next compaction.
            let may_fork =
                shortage.free >= shortage.needed / FORK_DIVISOR && !compactor.notes.offers().is_empty();
            let was_due = compactor.notes.ask_for_comparison(may_fork);
            is_shown = !may_fork || was_due;
            if may_fork {
                compactor.change_findings(|findings| findings.needs_comparison = false);
            }
        }
        if is_shown {
            compactor.change_findings(|findings| findings.uncompared = Some(error.to_string()));
        }
        if is_shown || !compactor.notes.awaits_comparison() {
            let pause = if is_shown {
                COMPARISON_DELAY_MAX
            } else {
                12 * PAUSE_MIN
            };
            self.retry_at = Some(env.now().plus(pause.min(every.max(PAUSE_MIN))));
        }
    }
}
