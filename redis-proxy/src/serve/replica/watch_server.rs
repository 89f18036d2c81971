//! Checks that the standby's server holds the journal's bytes up to a tail, from before a batch of reads until after it (H33).
//!
//! The checks use the proxy's own connection, so a client needs no right to `INFO`.

use super::cell::{CATCH_UP_MAX, ReplicaCell};
use super::expiry::sets_field_deadline;
use crate::serve::own_server::connect_as_proxy;
use crate::session::upstream::{Control, OWN};
use redoubt_client::ConfirmedTail;
use redoubt_resp::info::{Role, parse_info, parse_replication};
use redoubt_types::limits::PROVE_DEADLINE;
use redoubt_types::{HostPort, Offset, ReplId, RunId};
use std::time::Duration;

/// How often the server is asked without a pause. It usually lacks only the bytes that are on their way.
const QUICK_POLLS: u32 = 3;
const POLL_PAUSE: Duration = Duration::from_micros(500);

/// The state of a replica that its replay feeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) replid: ReplId,
    pub(super) offset: Offset,
    /// The bytes from the replay that were not the stream's next bytes. A full sync changes this number, and takes the data back.
    other_input: u64,
    /// Set if no field of a hash and no member of a set has a deadline. Counts the commands that could have given one (H34).
    field_deadlines_set: Option<u64>,
}

impl Sample {
    /// Returns `None` unless the reply to `INFO` is that of a replica with a link to `replay`.
    pub(super) fn parse(text: &[u8], replay: &str, shows_fields: bool) -> Option<Sample> {
        let (info, replication) = (parse_info(text), parse_replication(text).ok()?);
        let master = HostPort::new(replication.master_host.as_ref()?, replication.master_port?);
        let is_fed = replication.link_up && Some(master) == HostPort::parse(replay);
        let [input, stream] =
            ["total_net_repl_input_bytes", "slave_read_repl_offset"].map(|name| info.number(name));
        (replication.role == Role::Replica && is_fed).then_some(Sample {
            replid: replication.replid,
            offset: replication.offset,
            other_input: input?.wrapping_sub(stream?),
            field_deadlines_set: shows_fields.then(|| field_deadlines_set(text)).flatten(),
        })
    }

    fn covers(&self, tail: &ConfirmedTail) -> bool {
        self.replid == tail.replid && self.offset >= tail.tail
    }

    /// Whether the server has only applied further bytes of its stream since the `earlier` sample.
    pub(super) fn continues(&self, earlier: &Sample) -> bool {
        (self.replid, self.other_input) == (earlier.replid, earlier.other_input)
            && self.offset >= earlier.offset
    }

    /// Whether no field has had a deadline at any time since the `earlier` sample.
    pub(super) fn hid_no_field_since(&self, earlier: &Sample) -> bool {
        self.field_deadlines_set.is_some() && self.field_deadlines_set == earlier.field_deadlines_set
    }
}

/// Returns [`Sample::field_deadlines_set`], from the sections `keyspace` and `commandstats`.
fn field_deadlines_set(text: &[u8]) -> Option<u64> {
    let mut calls = 0;
    for (name, value) in parse_info(text).fields() {
        let (name, mut parts) = (str::from_utf8(name).ok()?, str::from_utf8(value).ok()?.split(','));
        let command = name.strip_prefix("cmdstat_").unwrap_or_default();
        // `HSETEX` and `SADDEX` are examples.
        let writes_with_deadline = command.starts_with(['h', 's']) && command.ends_with("ex");
        if sets_field_deadline(command) || writes_with_deadline || command.starts_with("restore") {
            calls += parts.next()?.strip_prefix("calls=")?.parse::<u64>().ok()?;
        } else if name.starts_with("db")
            && !parts.any(|part| matches!(part, "subexpiry=0" | "keys_with_volatile_items=0"))
        {
            return None;
        }
    }
    Some(calls)
}

/// One thread's view of the server.
#[derive(Default)]
pub(super) struct ServerWatch {
    control: Option<(Control, RunId)>,
    /// The last sample of that connection.
    last: Option<Sample>,
    /// The tail that the server has not reached in time. No read waits for the server until it has reached that tail (H29).
    missed: Option<ConfirmedTail>,
}

impl ServerWatch {
    /// Asks the process `run_id` for its state.
    pub(super) async fn sample(
        &mut self,
        cell: &ReplicaCell,
        run_id: RunId,
        shows_fields: bool,
    ) -> Option<Sample> {
        self.last = None;
        let (mut control, reached) = match self.control.take().filter(|(_, reached)| *reached == run_id) {
            Some(open) => open,
            None => connect_as_proxy(&cell.context)
                .await
                .map(|(control, server)| (control, server.run_id))
                .ok()?,
        };
        let command: &[&[u8]] = match shows_fields {
            true => &[
                b"INFO",
                b"replication",
                b"stats",
                b"keyspace",
                b"commandstats",
                OWN,
            ],
            false => &[b"INFO", b"replication", b"stats", OWN],
        };
        let reply = control
            .call(command, PROVE_DEADLINE)
            .await
            .ok()
            .filter(|_| reached == run_id)?;
        self.control = Some((control, run_id));
        self.last = Sample::parse(reply.as_bytes()?, &cell.context.config.replay, shows_fields);
        self.last
    }

    /// Returns the last sample, if it is one of the process `run_id`.
    pub(super) fn last_of(&self, run_id: RunId) -> Option<Sample> {
        let is_same_process = self
            .control
            .as_ref()
            .is_some_and(|(_, reached)| *reached == run_id);
        self.last.filter(|_| is_same_process)
    }

    /// Returns a sample that covers `tail`, unless the server is too far behind.
    pub(super) async fn catch_up(
        &mut self,
        cell: &ReplicaCell,
        run_id: RunId,
        tail: &ConfirmedTail,
        shows_fields: bool,
    ) -> Option<Sample> {
        let is_enough =
            |last: &Sample| last.covers(tail) && (!shows_fields || last.field_deadlines_set.is_some());
        if let Some(last) = self.last_of(run_id).filter(is_enough) {
            return Some(last);
        }
        let env = &cell.context.env;
        let until = env.now().plus(CATCH_UP_MAX);
        for polls in 1.. {
            let sample = self.sample(cell, run_id, shows_fields).await?;
            self.missed.take_if(|missed| sample.offset >= missed.tail);
            if sample.covers(tail) {
                return Some(sample);
            } else if self.missed.is_some() || sample.replid != tail.replid || env.now() >= until {
                break;
            } else if polls >= QUICK_POLLS {
                env.sleep(POLL_PAUSE).await;
            }
        }
        self.missed = Some(*tail);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(offset: u64, input: u64, more: &str) -> Option<Sample> {
        let text = format!(
            "role:slave\nmaster_host:::1\nmaster_port:1\nmaster_link_status:up\nmaster_replid:{}\nmaster_repl_offset:{offset}\n\
             slave_read_repl_offset:{offset}\ntotal_net_repl_input_bytes:{input}\n{more}",
            "a".repeat(40)
        );
        Sample::parse(text.as_bytes(), "[::1]:1", true)
    }

    #[test]
    fn a_full_sync_between_two_samples_is_noticed() {
        let before = sample(100, 30, "").unwrap();
        assert!(sample(150, 80, "").unwrap().continues(&before));
        assert!(!sample(150, 500, "").unwrap().continues(&before));
        for change in ["role:master", "master_link_status:down", "master_port:2"] {
            assert_eq!(sample(100, 30, change), None, "{change}");
        }
    }

    #[test]
    fn a_field_that_has_a_deadline_only_between_two_samples_is_noticed() {
        let before = sample(1, 1, "db0:keys=1,subexpiry=0\ncmdstat_hpexpireat:calls=2,usec=1").unwrap();
        let is_safe = |more: &str| sample(1, 1, more).unwrap().hid_no_field_since(&before);
        assert!(is_safe(
            "db0:keys=1,keys_with_volatile_items=0\ncmdstat_hpexpireat:calls=2\ncmdstat_hexists:calls=9"
        ));
        assert!(!is_safe(
            "db0:keys=1,subexpiry=0\ncmdstat_hpexpireat:calls=2\ncmdstat_hsetex:calls=1"
        ));
        let after = |command| is_safe(&format!("cmdstat_hpexpireat:calls=2\ncmdstat_{command}:calls=1"));
        assert_eq!(["spexpireat", "saddex", "restore"].map(after), [false; 3]);
        assert_eq!(["pexpireat", "lindex", "sadd"].map(after), [true; 3]);
        assert!(!is_safe(
            "db0:keys=1,subexpiry=0\ndb1:keys=1,subexpiry=1\ncmdstat_hpexpireat:calls=2"
        ));
    }
}
