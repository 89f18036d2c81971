//! Begins an automatic repair when it is this replay's turn, and tells the verdict why a fault stays.
//!
//! Only a replay that reaches the master can repair. The replay that finds a difference always does. But a standby's replay usually finds a
//! failed command first, so the replays tell each other of that fault in a [`Claim`].

use super::heal::Outcome;
use super::rules::{Obstacle, Pace, yields};
use crate::compact::build::Compaction;
use crate::compact::compactor::Compactor;
use crate::compact::notes::Claim;
use crate::compact::servers::servers;
use redoubt_types::BootTime;
use std::time::Duration;

/// The replays hear each other's claims within this time.
const CLAIMS_HEARD_WITHIN: Duration = Duration::from_millis(1500);
/// With a small dataset, the master's replay confirms another replay's finding within this time.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Healer {
    /// Each kind of fault has its own pace, so that frequent differences don't keep the standbys down.
    failures: Pace,
    differences: Pace,
    /// The time since which this replay has had a claim.
    claimed_since: Option<BootTime>,
    /// Whether this replay has begun to repair a failed command before. It stays the first choice, because it knows the pause.
    is_chosen: bool,
}

impl Healer {
    /// Repairs the fault in the findings, if there is one and the rules allow that.
    pub(super) async fn step(&mut self, compactor: &Compactor) {
        let obstacle = self.try_repair(compactor).await.err();
        let user = compactor
            .config
            .auth
            .as_ref()
            .and_then(|auth| auth.user.as_deref());
        compactor.change_findings(|findings| findings.unrepaired = obstacle.map(|it| it.warning(user)));
    }

    async fn try_repair(&mut self, compactor: &Compactor) -> Result<(), Obstacle> {
        let (env, notes, findings) = (&compactor.shared.env, &compactor.notes, compactor.findings());
        let has_failure = findings.failure.is_some();
        if !has_failure {
            self.failures.end_fault();
        }
        if findings.difference.is_none() {
            self.differences.end_fault();
        }
        let reaches_master = servers(&compactor.shared).master().is_some();
        let claim = match (has_failure, reaches_master) {
            (false, _) => findings.suspicion.is_some().then_some(Claim::Reports),
            (true, false) => Some(Claim::Reports),
            _ if self.failures.has_obstacle() => Some(Claim::Hindered),
            _ if self.is_chosen => Some(Claim::Repairs),
            _ => Some(Claim::Offers),
        };
        notes.write(|note| note.claim = claim);
        self.claimed_since = claim.map(|_| self.claimed_since.unwrap_or(env.now()));
        let claimed_for = self.claimed_since.map(|since| env.now().since(since));
        let others = notes.claims();
        if !reaches_master || !findings.has_fault() {
            let is_taken_up = others.iter().any(|(other, _)| *other > Claim::Reports);
            return match claimed_for > Some(CONFIRMED_WITHIN) && !is_taken_up {
                true => Err(Obstacle::Unconfirmed),
                false => Ok(()),
            };
        }
        let pace = match has_failure {
            true => &mut self.failures,
            false => &mut self.differences,
        };
        pace.check(env.now())?;
        if let Some(claim) = claim.filter(|_| has_failure) {
            if claimed_for < Some(CLAIMS_HEARD_WITHIN) || yields((claim, notes.holder.get()), &others) {
                return Ok(());
            }
            self.is_chosen = true;
            notes.write(|note| note.claim = Some(Claim::Repairs));
        }
        let _turn = compactor.turn.lock().await;
        let (began, mut has_forked) = (env.now(), false);
        let healed = Compaction::new(compactor, &drop).heal(&mut has_forked).await;
        match &healed {
            Ok(Outcome::Repaired) => pace.record_repair(began, env.now()),
            Ok(Outcome::NoFault) => {}
            Err(obstacle) => {
                tracing::warn!("the journal is not repaired automatically, because {obstacle}");
                pace.record_obstacle(obstacle.clone(), has_forked, env.now());
            }
        }
        healed.map(drop)
    }
}
