//! Builds the replies to `SENTINEL` and `INFO`, with the same fields and order as a stock Sentinel. This module does no I/O.

use super::topology::DOWN_AFTER;
use super::view::{Instance, View};
use crate::protocol::reply::{Reply, bulk};
use bytes::Bytes;
use redoubt_types::BootTime;

/// The version of Sentinel that these replies follow.
pub(super) const SENTINEL_VERSION: &str = "7.0.0";

type Fields = Vec<(&'static str, Reply)>;

/// The state from which one reply is built.
pub(super) struct Context<'a> {
    /// The master's name.
    pub(super) name: &'a str,
    /// This Sentinel's run id.
    pub(super) id: &'a str,
    pub(super) view: &'a View,
    pub(super) now: BootTime,
    pub(super) started: BootTime,
    /// Open connections.
    pub(super) clients: usize,
}

impl Context<'_> {
    /// Answers a `SENTINEL` subcommand. The caller has already checked that the subcommand is supported. `name` is the master that the
    /// client asks for.
    pub(super) fn sentinel_reply(&self, subcommand: &str, name: &[u8]) -> Result<Reply, String> {
        let (view, is_ours) = (self.view, name == self.name.as_bytes());
        let master = || view.master.as_ref().map(|master| self.master_entry(master));
        Ok(match subcommand {
            "get-master-addr-by-name" => match view.master.as_ref().filter(|_| is_ours) {
                Some(Instance { address, .. }) => Reply::Array(vec![bulk(&address.host), bulk(address.port)]),
                None => Reply::NullArray,
            },
            "myid" => bulk(self.id),
            "pending-scripts" => Reply::Array(Vec::new()),
            "masters" => Reply::Array(master().into_iter().collect()),
            _ if !is_ours => return Err("ERR No such master with that name".to_owned()),
            "master" => master().ok_or("ERR No cell has served yet")?,
            "sentinels" => Reply::Array(view.sentinels.iter().map(|s| self.sentinel_entry(s)).collect()),
            "ckquorum" => {
                if let Some(why) = &view.no_quorum {
                    return Err(format!("NOQUORUM {why}"));
                }
                let usable = 1 + view.sentinels.iter().filter(|other| !other.is_down()).count();
                Reply::Simple(format!(
                    "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
                ))
            }
            _ => Reply::Array(view.replicas.iter().map(|r| self.replica_entry(r)).collect()),
        })
    }

    fn milliseconds_since(&self, time: BootTime) -> Reply {
        bulk(self.now.since(time).as_millis())
    }

    /// The fields that every entry begins with.
    fn common_fields(
        &self,
        name: String,
        instance: &Instance,
        role: &str,
        odown_since: Option<BootTime>,
    ) -> Fields {
        let flags = match (instance.is_down(), odown_since) {
            (false, _) if role == "master" && self.view.is_master_disconnected => {
                "master,disconnected".to_owned()
            }
            (false, _) => role.to_owned(),
            (true, None) => format!("s_down,{role},disconnected"),
            (true, Some(_)) => format!("s_down,o_down,{role},disconnected"),
        };
        let silence = self.milliseconds_since(instance.last_up);
        let mut fields = vec![
            ("name", bulk(name)),
            ("ip", bulk(&instance.address.host)),
            ("port", bulk(instance.address.port)),
            ("runid", bulk(&instance.run_id)),
            ("flags", bulk(flags)),
            ("link-pending-commands", bulk(0)),
            ("link-refcount", bulk(1)),
            ("last-ping-sent", bulk(0)),
            ("last-ok-ping-reply", silence.clone()),
            ("last-ping-reply", silence.clone()),
        ];
        for (field, since) in [("s-down-time", instance.down_since), ("o-down-time", odown_since)] {
            fields.extend(since.map(|since| (field, self.milliseconds_since(since))));
        }
        fields.push(("down-after-milliseconds", bulk(DOWN_AFTER.as_millis())));
        match role {
            "sentinel" => fields.push(("last-hello-message", silence)),
            _ => fields.extend([
                ("info-refresh", silence),
                ("role-reported", bulk(role)),
                ("role-reported-time", bulk(0)),
            ]),
        }
        fields
    }

    fn master_entry(&self, master: &Instance) -> Reply {
        let mut fields = self.common_fields(self.name.to_owned(), master, "master", self.view.odown_since);
        fields.extend([
            ("config-epoch", bulk(self.view.epoch)),
            ("num-slaves", bulk(self.view.replicas.len())),
            ("num-other-sentinels", bulk(self.view.sentinels.len())),
            ("quorum", bulk(1)),
            ("failover-timeout", bulk(0)),
            ("parallel-syncs", bulk(1)),
        ]);
        Reply::Map(fields)
    }

    fn replica_entry(&self, replica: &Instance) -> Reply {
        let master = self.view.master.as_ref().map(|master| &master.address);
        let down_time = self.milliseconds_since(replica.down_since.unwrap_or(self.now));
        let link_status = if replica.is_down() { "err" } else { "ok" };
        let mut fields = self.common_fields(replica.address.to_string(), replica, "slave", None);
        fields.extend([
            ("master-link-down-time", down_time),
            ("master-link-status", bulk(link_status)),
            ("master-host", bulk(master.map_or("?", |master| &master.host))),
            ("master-port", bulk(master.map_or(0, |master| master.port))),
            (
                "slave-priority",
                bulk(if replica.is_read_replica { 0 } else { 100 }),
            ),
            ("slave-repl-offset", bulk(replica.offset)),
            ("replica-announced", bulk(1)),
        ]);
        Reply::Map(fields)
    }

    fn sentinel_entry(&self, other: &Instance) -> Reply {
        let mut fields = self.common_fields(other.run_id.clone(), other, "sentinel", None);
        fields.extend([("voted-leader", bulk("?")), ("voted-leader-epoch", bulk(0))]);
        Reply::Map(fields)
    }

    /// The text of `INFO`, for the `wanted` sections.
    pub(super) fn info(&self, wanted: &[Bytes]) -> String {
        let view = self.view;
        let status = match &view.master {
            Some(master) if !master.is_down() => "ok",
            Some(_) if view.odown_since.is_none() => "sdown",
            _ => "odown",
        };
        let address = view.master.as_ref().map(|master| &master.address);
        let address = address.map_or_else(String::new, |at| format!("{}:{}", at.host, at.port));
        let (id, name, uptime) = (self.id, self.name, self.now.since(self.started).as_secs());
        let (replicas, sentinels) = (view.replicas.len(), view.sentinels.len() + 1);
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{SENTINEL_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{id}\r\nuptime_in_seconds:{uptime}"
                ),
            ),
            ("Clients", format!("connected_clients:{}", self.clients)),
            (
                "Sentinel",
                format!(
                    "sentinel_masters:1\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n\
                     sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n\
                     master0:name={name},status={status},address={address},slaves={replicas},sentinels={sentinels}"
                ),
            ),
        ];
        let asks_for = |section: &str| {
            wanted
                .iter()
                .any(|word| word.eq_ignore_ascii_case(section.as_bytes()))
        };
        let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(asks_for);
        let sections = sections.iter().filter(|(title, _)| wants_all || asks_for(title));
        let sections: Vec<_> = sections
            .map(|(title, lines)| format!("# {title}\r\n{lines}\r\n"))
            .collect();
        sections.join("\r\n")
    }
}
