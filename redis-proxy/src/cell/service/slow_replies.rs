//! Logs one line when replies wait unusually long, and says where the time went.
//!
//! The path of a reply only records its longest waits. This module reads them, and asks the nodes only for a line that it will log. The nodes
//! don't time their links. So a link gets the blame if the disks don't explain a slow commit.

use crate::session::Session;
use crate::session::context::CellContext;
use redoubt_client::Survey;
use redoubt_types::RecentPeak;
use std::sync::Arc;
use std::time::Duration;

/// A reply is slow if one step takes this long.
const SLOW: Duration = Duration::from_millis(100);
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause after each line.
const LOG_EVERY: Duration = Duration::from_secs(15);

/// The recent measurements of one voter.
struct Voter {
    name: String,
    /// `None` if the node has not answered.
    longest_sync: Option<Duration>,
}

/// The recent measurements of the journal.
struct Journal {
    leader: Voter,
    longest_commit: Duration,
    is_new_leader: bool,
    followers: Vec<Voter>,
}

/// Watches `session` for ever.
pub(crate) async fn log_slow_replies(context: Arc<CellContext>, session: Arc<Session>) {
    let (env, own_delays) = (&context.env, RecentPeak::default());
    loop {
        let due = env.now().plus(CHECK_EVERY);
        env.sleep_until(due).await;
        let now = env.now();
        own_delays.record(now.since(due), now);
        let (server, hold) = (
            session.services.longest_server_time.get(now),
            session.hold.longest_hold(now),
        );
        let wait = server.max(hold);
        if wait < SLOW {
            continue;
        }
        let cause = if explains(own_delays.get(now), wait) {
            "in this proxy, which got no processor time".to_owned()
        } else if server >= hold {
            format!("for the server {}", context.upstream.address())
        } else {
            match Journal::of(&context.client.survey(&context.config.journal).await) {
                Some(journal) => journal.blame(hold),
                None => "for the journal, whose leader does not answer".to_owned(),
            }
        };
        let ms = wait.as_millis();
        tracing::warn!(
            "slow replies: they waited up to {ms} ms {cause} (docs/run/troubleshooting.md#slow-replies)"
        );
        env.sleep(LOG_EVERY).await;
    }
}

fn explains(part: Duration, whole: Duration) -> bool {
    2 * part >= whole
}

impl Journal {
    fn of(survey: &Survey) -> Option<Journal> {
        let mut statuses = survey.responses.iter().flat_map(|(_, status)| status);
        let leader = statuses.find(|status| status.role == "leader")?;
        let vitals = &leader.vitals;
        let voter = |name: &str, node| Voter {
            name: name.to_owned(),
            longest_sync: survey
                .vitals_of(node)
                .map(|it| it.longest_sync.unwrap_or(it.sync_time)),
        };
        let followers =
            (leader.standings.iter()).filter(|it| it.votes && it.member.node != leader.identity.node);
        Some(Journal {
            leader: voter(&leader.identity.name, leader.identity.node),
            longest_commit: vitals.longest_commit?,
            is_new_leader: vitals.is_new_leader,
            followers: followers
                .map(|it| voter(&it.member.name, it.member.node))
                .collect(),
        })
    }

    /// Returns the end of the line for replies that were held for `hold`.
    fn blame(&self, hold: Duration) -> String {
        let (leader, commit) = (&self.leader.name, self.longest_commit);
        if !explains(commit, hold) {
            return match self.is_new_leader {
                true => format!("for the election of {leader}"),
                false => format!("on the way to the leader {leader} and back"),
            };
        }
        let slow_disk = |voter: &Voter| {
            let sync = voter.longest_sync.filter(|sync| explains(*sync, commit))?;
            let role = if voter.name == *leader {
                ", and it leads"
            } else {
                ""
            };
            Some(format!(
                "the disk of node {} (a sync took {} ms{role})",
                voter.name,
                sync.as_millis()
            ))
        };
        let mut causes = Vec::from_iter(
            [&self.leader]
                .into_iter()
                .chain(&self.followers)
                .filter_map(slow_disk),
        );
        let (silent, others): (Vec<_>, Vec<_>) = (self.followers.iter().filter(|it| slow_disk(it).is_none()))
            .partition(|it| it.longest_sync.is_none());
        let names = |voters: &[&Voter]| Vec::from_iter(voters.iter().map(|it| &*it.name)).join(" and ");
        // With the leader, the followers with a quick disk are a majority, and should have committed in time.
        if slow_disk(&self.leader).is_none() && 2 * others.len() >= self.followers.len() {
            causes.push(match &others[..] {
                [] => format!("the leader {leader} itself"),
                _ => format!("the link from the leader {leader} to {}", names(&others)),
            });
        }
        if !silent.is_empty() {
            causes.push(format!(
                "{}, from which this proxy gets no answer",
                names(&silent)
            ));
        }
        format!("for {}", causes.join(", and for "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replies were held for 300 ms. `syncs` are those of the nodes a, b and so on, of which a leads.
    fn blame(commit_ms: u64, syncs: &[Option<u64>]) -> String {
        let mut voters = syncs.iter().zip('a'..).map(|(ms, name)| Voter {
            name: name.to_string(),
            longest_sync: ms.map(Duration::from_millis),
        });
        let journal = Journal {
            leader: voters.next().unwrap(),
            longest_commit: Duration::from_millis(commit_ms),
            is_new_leader: false,
            followers: voters.collect(),
        };
        journal.blame(Duration::from_millis(300))
    }

    #[test]
    fn a_link_gets_the_blame_only_if_the_disks_do_not_explain_the_commit() {
        let (quick, slow) = (Some(0), Some(280));
        let disk = |name| format!("the disk of node {name} (a sync took 280 ms)");
        assert_eq!(
            blame(20, &[slow, quick, quick]),
            "on the way to the leader a and back"
        );
        assert_eq!(
            blame(290, &[slow, quick, quick]),
            "for the disk of node a (a sync took 280 ms, and it leads)"
        );
        assert_eq!(
            blame(290, &[quick, slow, slow]),
            format!("for {}, and for {}", disk("b"), disk("c"))
        );
        assert_eq!(
            blame(290, &[quick, quick, quick]),
            "for the link from the leader a to b and c"
        );
        assert_eq!(blame(290, &[quick]), "for the leader a itself");
        assert_eq!(
            blame(290, &[quick, slow, quick]),
            format!("for {}, and for the link from the leader a to c", disk("b"))
        );
        assert_eq!(
            blame(290, &[quick, slow, None]),
            format!(
                "for {}, and for c, from which this proxy gets no answer",
                disk("b")
            )
        );
    }
}
