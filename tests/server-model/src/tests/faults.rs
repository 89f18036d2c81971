//! Compares the refusals of a server that has a fault of its own state.

use super::*;
use crate::Fault;

const COMMANDS: &str =
    "SETRANGE none 0 ''; PING a; GET a; SET a 1; DEL a; MULTI; GET a; EXEC; MULTI; SET a 1; EXEC";

#[test]
fn refusals_without_memory_agree() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        let mut client = server.connect();
        match &server.process {
            Process::Real(_) => drop(client.call("CONFIG SET maxmemory 1")),
            Process::Model { server, .. } => server.begin_fault(Fault::OutOfMemory),
        }
        client.run(&format!("{COMMANDS}; INFO errorstats marker"))
    });
}

#[test]
fn refusals_after_a_failed_snapshot_agree() {
    compare(|kind| {
        let server = Subject::start(kind, "--save 3600 1 --repl-diskless-sync no");
        let mut client = server.connect();
        match &server.process {
            Process::Real(_) => {
                // The server can't rename its snapshot to the name of a directory.
                let setting = client.call("CONFIG GET dir");
                std::fs::create_dir(format!("{}/dump.rdb", setting.lines().last().unwrap())).unwrap();
                client.call("BGSAVE");
            }
            Process::Model { server, .. } => server.begin_fault(Fault::FailedSnapshot),
        }
        wait_until(|| server.info("rdb_last_bgsave_status") == "err");
        // The server refuses PING, but still serves a replica.
        let mut replica = server.connect();
        replica.send("PSYNC ? -1");
        assert!(replica.line().starts_with("+FULLRESYNC"));
        client.run(&format!(
            "{COMMANDS}; INFO errorstats marker; CONFIG GET stop-writes-on-bgsave-error; CONFIG GET replica-ignore-disk-write-errors; \
             CONFIG SET stop-writes-on-bgsave-error no; {COMMANDS}"
        ))
    });
}
