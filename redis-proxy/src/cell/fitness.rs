//! Checks that a standby would serve after a takeover, although its data is in order: it must make progress, reach the leader quickly,
//! and pass a rehearsal.

use crate::session::upstream::cause::{Cause, Diagnosis};
use crate::session::upstream::remedy;
use crate::session::upstream::{Control, OWN, Upstream};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_types::limits::PROVE_DEADLINE;
use redoubt_types::warning::with_remedy;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

/// How long a server may stay behind the tail without applying anything.
const STALL_MAX: Duration = Duration::from_secs(2);
/// A server that reads this much between two inspections is receiving a large command, which it can't apply yet.
const LARGE_READ_BYTES: u64 = 256 * 1024;

/// Follows a replica's offset. This type is pure.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The bytes that the server had applied, and had read.
    last: (Offset, u64),
    stalled_since: Option<BootTime>,
}

impl Progress {
    /// Whether the server has stalled. It has applied `applied` and read `read`, and `tail` is a tail from before that inspection.
    pub(super) fn has_stalled(
        &mut self,
        applied: Offset,
        read: u64,
        tail: Option<Offset>,
        now: BootTime,
    ) -> bool {
        let (applied_before, read_before) = std::mem::replace(&mut self.last, (applied, read));
        let moves = applied != applied_before || read >= read_before + LARGE_READ_BYTES;
        if moves || tail.is_none_or(|tail| applied >= tail) {
            self.stalled_since = None;
            return false;
        }
        now.since(*self.stalled_since.get_or_insert(now)) >= STALL_MAX
    }
}

/// Follows the leader's answers to this cell's reports. This type is pure.
#[derive(Debug, Default)]
pub(super) struct LeaderLink {
    /// Whether the last report got no answer.
    pub(super) is_unanswered: bool,
    /// How many answers in a row were slow.
    slow_answers: u32,
}

impl LeaderLink {
    /// A writer sends one renewal at a time. So its lease has gaps if a round trip takes more than half of `lease`.
    pub(super) fn record_answer(&mut self, round_trip: Duration, lease: Duration) {
        self.slow_answers = match round_trip > lease / 2 {
            true => self.slow_answers.saturating_add(1),
            false => 0,
        };
    }

    /// Returns a warning if the answers are slow. The cell stays fit, because slow service is better than none. One slow answer does not
    /// count, because its report may have waited for an election.
    pub(super) fn warning(&self) -> Option<String> {
        (self.slow_answers > 1).then(|| {
            with_remedy(
                "its round trip to the journal's leader takes more than half of its lease, so its replies would stall after a takeover",
                "Check the network between this cell and the nodes, and the load of their hosts. If the delay is normal, restart its \
                 `redoubt-proxy` with a larger `--lease-ms`.",
            )
        })
    }
}

/// Tries on a new connection what a takeover and its clients will need. Returns why they would fail. Changes nothing on the server.
///
/// If `with_commands` is set, the rehearsal also sends the commands of a takeover, with invalid arguments. The server counts those as
/// errors, so the caller asks for them only after a change.
pub(super) async fn rehearse(
    env: &Env,
    upstream: &Upstream,
    with_commands: bool,
    is_in_cluster_mode: bool,
) -> Result<(), String> {
    const MIN_REPLICAS: &str = "min-replicas-to-write";
    let fails = |failed: &str, error: Diagnosis| {
        let remedy = remedy::for_cause(&error.cause, upstream);
        Err(with_remedy(&format!("{failed}: {error}"), &remedy))
    };
    let mut requests: Vec<&[&[u8]]> = vec![&[b"PING", OWN], &[b"CONFIG", b"GET", b"min-replicas-to-write"]];
    if with_commands {
        requests.push(match is_in_cluster_mode {
            false => &[b"REPLICAOF", OWN, OWN],
            true => &[b"CLUSTER", b"FAILOVER", OWN],
        });
        // The server refuses this `PSYNC` for its offset, and also because earlier replies are still unsent.
        requests.extend::<[&[&[u8]]; 3]>([&[b"CLIENT", b"INFO"], &[b"REPLCONF", OWN], &[b"PSYNC", OWN, OWN]]);
    }
    let call = async {
        let mut control = Control::connect(env, upstream, PROVE_DEADLINE).await?;
        control.call_all(&requests, PROVE_DEADLINE).await
    };
    let replies = match call.await {
        Ok(replies) => replies,
        Err(error) => return fails("its server takes no new connection", Diagnosis::of(&error)),
    };
    for error in replies.iter().filter_map(Value::as_error) {
        let error = Diagnosis::of_reply(error, error);
        let failed = match error.cause {
            Cause::TooManyClients => "its server takes no new connection",
            Cause::Misconf | Cause::AofFails => "its server would refuse every write",
            Cause::NoPermission(_) | Cause::NoAuth | Cause::UnknownCommand => {
                "its server refuses a command that a takeover needs"
            }
            _ => continue,
        };
        return fails(failed, error);
    }
    let wanted = replies
        .get(1)
        .and_then(|reply| reply.field(MIN_REPLICAS)?.as_str()?.parse().ok());
    match wanted {
        Some(wanted @ 2_u64..) => fails(
            "its server would refuse every write",
            Diagnosis {
                message: format!("NOREPLICAS, because its {MIN_REPLICAS} is {wanted}"),
                cause: Cause::NoReplicas,
            },
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_too_slow_from_its_second_slow_answer_to_its_next_quick_one() {
        let mut link = LeaderLink::default();
        for (millis, is_too_slow) in [
            (1900, false),
            (750, false),
            (751, false),
            (751, true),
            (1900, true),
            (1, false),
        ] {
            link.record_answer(Duration::from_millis(millis), Duration::from_millis(1500));
            assert_eq!(link.warning().is_some(), is_too_slow, "{millis}");
        }
    }

    #[test]
    fn a_server_stalls_only_behind_the_tail_and_without_a_large_read() {
        let mut progress = Progress::default();
        // Each step has the second, the applied bytes, the read bytes, the tail, and whether the server has stalled.
        for (second, applied, read, tail, has_stalled) in [
            (0, 10, 10, Some(10), false),
            (9, 10, 10, Some(10), false),
            (10, 10, 10, Some(20), false),
            (12, 10, 20, Some(20), true),
            (13, 10, 1 << 20, Some(1 << 30), false),
            (16, 10, 2 << 20, Some(1 << 30), false),
            (17, 15, 2 << 20, Some(1 << 30), false),
            (20, 15, 2 << 20, None, false),
        ] {
            let now = BootTime::new(Duration::from_secs(second));
            let found = progress.has_stalled(Offset::new(applied), read, tail.map(Offset::new), now);
            assert_eq!(found, has_stalled, "{second}");
        }
    }
}
