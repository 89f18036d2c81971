//! Collects the commands between `MULTI` and `EXEC`. No server gets them before `EXEC`. This module is pure.

use super::commands::{CROSSSLOT, Class, Query, QueryKind, Route, ScriptUse};
use super::expiry::Evidence;
use super::requests::{REQUEST_BYTES_MAX, Request};
use redoubt_resp::command_table::Fact;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";
const NOT_ALLOWED: &str = "-ERR Command not allowed inside a transaction";
const MIXED: &str = "-EXECABORT Transaction discarded because of: a replica can't run commands about data together with commands \
                     about itself";

/// An open transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    queued: Vec<(Request, Route)>,
    pub(super) bytes: usize,
    has_failed: bool,
}

/// The way to run a transaction.
#[derive(Debug)]
pub(super) enum Execution {
    Query(Query),
    /// The commands read no data, so they can run one by one.
    Each(Vec<(Request, Route)>),
    Refuse(&'static str),
}

impl Transaction {
    /// Takes a command, and returns the reply.
    pub(super) fn queue(&mut self, request: Request, route: Route) -> Route {
        self.bytes += size_of::<(Request, Route)>() + request.bytes.as_ref().map_or(0, |bytes| bytes.len());
        let refusal = match route {
            _ if self.bytes > REQUEST_BYTES_MAX => {
                Route::Reply("-ERR this transaction is too large for a replica".to_owned())
            }
            Route::Query(_) | Route::Other(Class::AnyServer | Class::OwnServer) => {
                self.queued.push((request, route));
                return Route::Reply("+QUEUED".to_owned());
            }
            Route::Other(_) => Route::Reply(NOT_ALLOWED.to_owned()),
            refusal => refusal,
        };
        self.has_failed = true;
        refusal
    }

    pub(super) fn execution(self) -> Execution {
        if self.has_failed {
            return Execution::Refuse(ABORTED);
        } else if !self
            .queued
            .iter()
            .any(|(_, route)| matches!(route, Route::Query(_)))
        {
            return Execution::Each(self.queued);
        }
        let mut all = Query {
            bytes: Default::default(),
            transaction: Some(self.queued.len()),
            keys: Vec::new(),
            slot: None,
            kind: QueryKind::Read(Evidence::Probe),
            reads_fields: false,
            has_scan: false,
            script_use: ScriptUse::Other,
        };
        let mut bytes = Vec::new();
        for (request, route) in self.queued {
            let Route::Query(query) = route else {
                if !request.head.facts().has(Fact::NoData) {
                    return Execution::Refuse(MIXED);
                }
                bytes.extend_from_slice(&request.bytes.unwrap_or_default());
                continue;
            };
            if all
                .slot
                .zip(query.slot)
                .is_some_and(|(first, next)| first != next)
            {
                return Execution::Refuse(CROSSSLOT);
            }
            all.has_scan |= query.has_scan;
            all.kind = match (all.kind, query.kind) {
                (kind, QueryKind::Read(_)) => kind,
                (QueryKind::Change, _) | (_, QueryKind::Change) => QueryKind::Change,
                // No command blocks inside a transaction.
                _ => QueryKind::MasterRead,
            };
            bytes.extend_from_slice(&query.bytes);
            all.keys.extend(query.keys);
            all.slot = all.slot.or(query.slot);
            all.reads_fields |= query.reads_fields;
            if query.script_use != ScriptUse::Other {
                all.script_use = ScriptUse::Runs;
            }
        }
        all.bytes = bytes.into();
        Execution::Query(all)
    }
}

#[cfg(test)]
mod tests {
    use super::super::commands::tests::table;
    use super::*;

    fn execution(lines: &str) -> String {
        let (table, mut transaction) = (table(true), Transaction::default());
        for request in lines.split(',').map(Request::of) {
            let route = table.route(&request, true);
            transaction.queue(request, route);
        }
        match transaction.execution() {
            Execution::Query(query) => {
                format!("{:?} {:?} {}", query.kind, query.transaction, query.keys.len())
            }
            Execution::Each(commands) => format!("each of {}", commands.len()),
            Execution::Refuse(line) => line.to_owned(),
        }
    }

    #[test]
    fn a_transaction_runs_where_all_its_commands_can() {
        assert_eq!(execution("GET a,PING,HGET {a}h f"), "Read(Probe) Some(3) 2");
        assert_eq!(execution("KEYS *,GET a"), "MasterRead Some(2) 1");
        assert_eq!(execution("SPUBLISH a m,KEYS *"), "Change Some(2) 0");
        assert_eq!(execution("INFO,PING"), "each of 2");
        assert_eq!(execution("GET a,GET b"), CROSSSLOT);
        assert_eq!(execution("GET a,INFO"), MIXED);
        for failing in ["MSET a b", "FLUSHALL", "SELECT 1", "GET"] {
            assert_eq!(execution(&format!("GET a,{failing}")), ABORTED);
        }
    }
}
