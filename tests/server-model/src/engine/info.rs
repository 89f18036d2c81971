//! Implements `INFO` and `ROLE`. `INFO replication` has all of Redis' fields that Redoubt could read. The other sections have only a few.

use super::{ClientId, Engine, Fault};
use crate::wire::{Outcome, Reply, is};
use bytes::Bytes;
use std::fmt::{Display, Write};

/// The text of an `INFO` reply.
struct Page(String);

impl Page {
    fn field(&mut self, name: impl Display, value: impl Display) {
        // Writing to a string can't fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }
}

type Section = fn(&Engine, &mut Page);

const SECTIONS: [(&str, Section); 12] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", |_, page| page.field("used_memory", 1_000_000)),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_, _| {}),
    ("Commandstats", commandstats),
    ("Errorstats", errorstats),
    ("Cluster", |_, page| page.field("cluster_enabled", 1)),
    ("Keyspace", keyspace),
];

impl Engine {
    pub(super) fn info(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        let names = |section| args[1..].iter().any(|arg| is(arg, section));
        let wants_all = args.len() == 1 || ["default", "all", "everything"].into_iter().any(names);
        let mut page = Page(String::with_capacity(512));
        for (name, write_section) in SECTIONS {
            if ((wants_all && name != "Commandstats") || names(name))
                && (name != "Cluster" || self.cluster.is_some())
            {
                let separator = if page.0.is_empty() { "" } else { "\r\n" };
                page.0.extend([separator, "# ", name, "\r\n"]);
                write_section(self, &mut page);
            }
        }
        Ok(Reply::Verbatim(page.0))
    }

    pub(super) fn role(&mut self, _: ClientId, _: &[Bytes]) -> Outcome {
        let offset = self.history.offset as i64;
        let Some(upstream) = &self.upstream else {
            let online = self.replicas.values().filter(|replica| replica.is_online());
            let replicas = online.map(|r| {
                Reply::bulks([r.ip.clone(), r.port.to_string(), r.acked.to_string()].map(Bytes::from))
            });
            let replicas = Reply::Array(replicas.collect());
            return Ok(Reply::Array(vec![
                Reply::text("master"),
                Reply::Int(offset),
                replicas,
            ]));
        };
        Ok(Reply::Array(vec![
            Reply::text("slave"),
            Reply::text(&upstream.host),
            Reply::Int(upstream.port.into()),
            Reply::text(upstream.state_name()),
            Reply::Int(self.master_client().map_or(-1, |_| offset)),
        ]))
    }
}

fn server(engine: &Engine, page: &mut Page) {
    page.field("redis_version", engine.config.version);
    page.field("redis_mode", engine.mode());
    page.field("process_id", engine.config.pid);
    page.field("run_id", engine.run_id);
    page.field("tcp_port", engine.config.text("port"));
    page.field("uptime_in_seconds", engine.now.wall_s() - engine.started_s);
}

fn clients(engine: &Engine, page: &mut Page) {
    page.field(
        "connected_clients",
        engine.listed_clients().count() - engine.replicas.len(),
    );
    page.field("blocked_clients", engine.waiting.len());
}

fn persistence(engine: &Engine, page: &mut Page) {
    let has = |fault| engine.faults.contains(&fault);
    let status = |fault| if has(fault) { "err" } else { "ok" };
    page.field("loading", u8::from(engine.is_loading()));
    page.field("rdb_bgsave_in_progress", u8::from(engine.has_child()));
    page.field("rdb_last_load_keys_loaded", engine.stats.loaded_keys);
    page.field("rdb_last_bgsave_status", status(Fault::FailedSnapshot));
    page.field("aof_enabled", u8::from(has(Fault::FailedAof)));
    page.field("aof_last_write_status", status(Fault::FailedAof));
}

fn commandstats(engine: &Engine, page: &mut Page) {
    for (name, (calls, failed)) in &engine.stats.calls {
        page.field(
            format_args!("cmdstat_{name}"),
            format_args!("calls={calls},failed_calls={failed}"),
        );
    }
}

fn errorstats(engine: &Engine, page: &mut Page) {
    for (code, count) in &engine.stats.errors {
        page.field(format_args!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn stats(engine: &Engine, page: &mut Page) {
    page.field("total_net_repl_input_bytes", engine.stats.replication_input_bytes);
    page.field("evicted_keys", engine.stats.evicted_keys);
    page.field("sync_full", engine.stats.sync_full);
    page.field("sync_partial_ok", engine.stats.sync_partial_ok);
    page.field("sync_partial_err", engine.stats.sync_partial_err);
    page.field("unexpected_error_replies", engine.stats.unexpected_error_replies);
}

fn replication(engine: &Engine, page: &mut Page) {
    let (history, now_s) = (&engine.history, engine.now.wall_s());
    page.field("role", if engine.is_master() { "master" } else { "slave" });
    if let Some(upstream) = &engine.upstream {
        let link = engine.master_client().map(|id| &engine.clients[&id]);
        // A replica that has no place in a master's stream prints 1.
        let has_offset = link.is_some() || upstream.resumable_in_db.is_some();
        let applied = if has_offset { history.offset } else { 1 };
        page.field("master_host", &upstream.host);
        page.field("master_port", upstream.port);
        page.field("master_link_status", link.map_or("down", |_| "up"));
        page.field(
            "master_last_io_seconds_ago",
            link.map_or(-1, |link| now_s - link.heard_s),
        );
        page.field(
            "master_sync_in_progress",
            u8::from(upstream.state_name() == "sync"),
        );
        page.field(
            "slave_read_repl_offset",
            applied + upstream.unapplied.len() as u64,
        );
        page.field("slave_repl_offset", applied);
        page.field("slave_priority", 100);
        page.field(
            "slave_read_only",
            u8::from(engine.config.is_on("replica-read-only")),
        );
        page.field("replica_announced", 1);
    }
    page.field("connected_slaves", engine.replicas.len());
    if let Some(good) = engine.good_replicas() {
        page.field("min_slaves_good_slaves", good);
    }
    for (nth, replica) in engine.replicas.values().enumerate() {
        let (state, lag) = match replica.is_online() {
            true => ("online", now_s - replica.acked_s),
            false => ("wait_bgsave", 0),
        };
        let (ip, port, offset) = (&replica.ip, replica.port, replica.acked);
        page.field(
            format_args!("slave{nth}"),
            format_args!("ip={ip},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
    let previous = history.previous.as_ref();
    let no_replid = "0000000000000000000000000000000000000000";
    page.field("master_failover_state", "no-failover");
    page.field("master_replid", history.replid);
    page.field(
        "master_replid2",
        previous.map_or(no_replid, |(replid, _)| replid.as_str()),
    );
    page.field("master_repl_offset", history.offset);
    page.field(
        "second_repl_offset",
        previous.map_or(-1, |(_, end)| *end as i64 + 1),
    );
    let held = history.backlog_bytes();
    page.field("repl_backlog_active", u8::from(history.has_backlog()));
    page.field("repl_backlog_size", engine.config.text("repl-backlog-size"));
    page.field(
        "repl_backlog_first_byte_offset",
        held.map_or(0, |held| history.offset - held + 1),
    );
    page.field("repl_backlog_histlen", held.unwrap_or(0));
}

fn cpu(_: &Engine, page: &mut Page) {
    page.field("used_cpu_sys", "0.000000");
    page.field("used_cpu_user", "0.000000");
}

fn keyspace(engine: &Engine, page: &mut Page) {
    for (db, keys) in engine.data.databases() {
        let (keys, expires) = (keys.len(), engine.data.expiring_count(db));
        page.field(
            format_args!("db{db}"),
            format_args!("keys={keys},expires={expires},avg_ttl=0"),
        );
    }
}
