//! Decides when a problem raises an alarm, and when that alarm ends. This module is pure.
//!
//! Example: a standby crashes every 4 s, and is missing for half of the time. The problem is never absent for [`END_AFTER`], so its
//! durations add up. After 20 s they reach [`RAISE_AFTER`], which raises one alarm. A single restart raises none.

use crate::metrics::Verdicts;
use redoubt_executor::{Notice, NoticeState, Weight};
use redoubt_types::BootTime;
use redoubt_verdict::{Kind, Level, Problem, Verdict};
use std::collections::BTreeMap;
use std::time::Duration;

/// A problem raises an alarm once it has been seen for this long in sum.
const RAISE_AFTER: Duration = Duration::from_secs(10);
/// A problem has ended once it has been absent for this long.
const END_AFTER: Duration = Duration::from_secs(10);
/// The most time that one round adds to a problem. So a pause of the operator does not make a short problem look long.
const ROUND_MAX: Duration = Duration::from_secs(5);
/// The target of the problems that all journals share. No instance can have this name.
const NODES: &str = "journal nodes";

#[derive(Default)]
pub(super) struct Alarms {
    /// The current problems, by target and kind.
    problems: BTreeMap<(String, Kind), TrackedProblem>,
    last_round: Option<BootTime>,
}

struct TrackedProblem {
    seen_for: Duration,
    seen_at: BootTime,
    /// The alarm that this operator has raised.
    raised: Option<Notice>,
}

impl Alarms {
    /// Returns the alarms for one round of verdicts. Only the acting operator raises alarms, except for a lost quorum.
    pub(super) fn update(&mut self, now: BootTime, verdicts: &Verdicts, is_acting: bool) -> Vec<Notice> {
        let round = now
            .since(self.last_round.replace(now).unwrap_or(now))
            .min(ROUND_MAX);
        let mut notices = Vec::new();
        for ((target, kind), problems) in by_target_and_kind(verdicts) {
            let known = self.problems.entry((target.clone(), kind));
            let tracked = known
                .and_modify(|tracked| tracked.seen_for += round)
                .or_insert(TrackedProblem {
                    seen_for: Duration::ZERO,
                    seen_at: now,
                    raised: None,
                });
            tracked.seen_at = now;
            // No operator can act while the journal that holds the operators' lease has no quorum.
            let stops_operators =
                kind == Kind::NoQuorum && [NODES, redoubt_store::JOURNAL].contains(&&*target);
            if tracked.raised.is_none() && tracked.seen_for >= RAISE_AFTER && (is_acting || stops_operators) {
                notices.push(tracked.raised.insert(notice(target, &problems)).clone());
            }
        }
        // Without the leader's answer, a verdict lacks most other problems, although they may last.
        let is_blind = [Kind::NoQuorum, Kind::LeaderSilent].into_iter().any(|kind| {
            let tracked = self.problems.get(&(NODES.to_owned(), kind));
            tracked.is_some_and(|tracked| tracked.seen_at == now)
        });
        self.problems.retain(|_, tracked| {
            if is_blind && tracked.raised.is_some() {
                tracked.seen_at = now;
            }
            let lasts = now.since(tracked.seen_at) < END_AFTER;
            if !lasts && let Some(raised) = tracked.raised.take() {
                notices.push(Notice {
                    state: NoticeState::Ended,
                    ..raised
                });
            }
            lasts
        });
        notices
    }
}

fn by_target_and_kind(verdicts: &Verdicts) -> BTreeMap<(String, Kind), Vec<&Problem>> {
    let is_no_quorum = |problem: &Problem| problem.kind == Kind::NoQuorum;
    let has_lost_quorum = |verdict: &Verdict| verdict.problems.iter().any(is_no_quorum);
    let have_all_lost_quorum = verdicts.values().all(has_lost_quorum);
    let mut found = BTreeMap::<_, Vec<&Problem>>::new();
    for (journal, verdict) in verdicts {
        for problem in &verdict.problems {
            // One journal can lose its quorum alone, for example if its copies are damaged.
            let is_shared =
                problem.kind.is_about_nodes() && (problem.kind != Kind::NoQuorum || have_all_lost_quorum);
            let target = if is_shared { NODES } else { journal };
            let same = found.entry((target.to_owned(), problem.kind)).or_default();
            if !same.iter().any(|known| known.message == problem.message) {
                same.push(problem);
            }
        }
    }
    found
}

fn notice(target: String, problems: &[&Problem]) -> Notice {
    let first = problems[0];
    let messages = Vec::from_iter(problems.iter().map(|problem| problem.message.as_str()));
    Notice {
        weight: match (first.level, first.kind) {
            (Level::Down, _) => Weight::Critical,
            // Every roll-out has these problems for a while.
            (_, Kind::Setting | Kind::VersionsDiffer) => Weight::Normal,
            _ => Weight::High,
        },
        target,
        kind: first.kind.name(),
        text: format!("{} {}", messages.join(" "), first.remedy),
        state: NoticeState::Firing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one round a second. In `history`, `s` is a silent cell, `m` a missing member, `q` a lost quorum, `o` a lost quorum
    /// of the operators' journal alone, `c` an old cluster, `l` a silent leader, and a dot is no problem.
    fn alarms_of(history: &str, is_acting: bool) -> String {
        let (mut alarms, mut lines) = (Alarms::default(), Vec::new());
        for (second, letter) in (0..).zip(history.chars()) {
            let kinds = [
                ('s', Kind::CellSilent),
                ('m', Kind::MemberMissing),
                ('c', Kind::OldCluster),
                ('l', Kind::LeaderSilent),
                ('q', Kind::NoQuorum),
                ('o', Kind::NoQuorum),
            ];
            let mut verdict = Verdict::default();
            let kind = kinds.iter().find(|(known, _)| *known == letter);
            verdict
                .problems
                .extend(kind.map(|(_, kind)| Problem::new(*kind, "", "")));
            let journals: &[&str] = match letter {
                's' => &["orders"],
                'o' => &["operator"],
                _ => &["orders", "carts"],
            };
            let mut verdicts = Verdicts::from([("carts".to_owned(), Verdict::default())]);
            verdicts.extend(journals.iter().map(|&name| (name.to_owned(), verdict.clone())));
            for notice in alarms.update(BootTime::new(Duration::from_secs(second)), &verdicts, is_acting) {
                lines.push(format!(
                    "{second} {} {} {:?} {:?}",
                    notice.target, notice.kind, notice.weight, notice.state
                ));
            }
        }
        lines.join("; ")
    }

    #[test]
    fn a_lasting_or_recurring_problem_raises_one_alarm_that_ends() {
        let well = ".".repeat(12);
        assert_eq!(alarms_of(&format!("ssssss{well}ssssss{well}"), true), "");
        assert_eq!(
            alarms_of(&format!("{}{well}", "s".repeat(20)), true),
            "10 orders cell_silent High Firing; 29 orders cell_silent High Ended"
        );
        assert_eq!(
            alarms_of(&"ss..".repeat(10), true),
            "20 orders cell_silent High Firing"
        );
    }

    #[test]
    fn a_problem_of_the_nodes_raises_one_alarm_for_all_journals() {
        assert_eq!(
            alarms_of(&"m".repeat(20), true),
            "10 journal nodes member_missing High Firing"
        );
        assert_eq!(
            alarms_of(&"c".repeat(20), true),
            "10 journal nodes old_cluster High Firing"
        );
    }

    #[test]
    fn an_operator_without_the_lease_reports_only_a_lost_quorum() {
        assert_eq!(alarms_of(&"s".repeat(20), false), "");
        assert_eq!(
            alarms_of(&"q".repeat(20), false),
            "10 journal nodes no_quorum Critical Firing"
        );
        assert_eq!(
            alarms_of(&"o".repeat(20), false),
            "10 operator no_quorum Critical Firing"
        );
    }

    #[test]
    fn no_alarm_ends_while_the_leader_is_silent() {
        let alarms = alarms_of(&("s".repeat(12) + &"l".repeat(30)), true);
        assert!(!alarms.contains("Ended"), "{alarms}");
    }

    #[test]
    fn no_alarm_ends_while_the_quorum_is_lost() {
        let alarms = alarms_of(&("s".repeat(12) + &"q".repeat(30)), true);
        assert!(!alarms.contains("Ended"), "{alarms}");
    }
}
