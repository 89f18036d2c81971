//! Compares servers that run the busy script.

use super::commands::with_stream;
use super::*;

#[test]
fn a_busy_server_agrees() {
    compare(|kind| {
        with_stream(kind, "--busy-reply-threshold 100", |server| {
            let (mut runner, mut other) = (server.connect(), server.connect());
            let mut log = runner.run(
                "EVAL SPIN 2 a b 0 x y; EVAL SPIN 2 a b 5 '' y; MULTI; EVAL SPIN 2 a b 5 x y; INCR n; EXEC",
            );

            runner.send("EVAL SPIN 2 a b 1000 x y");
            runner.send("LLEN b");
            wait_until(|| other.call("PING").starts_with("-BUSY"));
            log.extend(other.run("INFO replication; SCRIPT KILL; FUNCTION KILL; NOPE; WATCH z; MULTI; GET a; EXEC; RESET; SHUTDOWN"));
            log.push(server.connect().call("PING"));
            log.extend([runner.reply(), runner.reply()]);

            runner.send("EVAL SPIN 2 a b 60000 '' y");
            wait_until(|| other.call("PING").starts_with("-BUSY"));
            log.extend(other.run("FUNCTION KILL; SCRIPT KILL"));
            // Redis adds the script's hash and line to an error.
            log.push(runner.reply()[..40].to_owned());
            log.extend(runner.run("SET s 1"));
            log.push(runner.call("EVAL SPIN 2 a s 1 x y")[..60].to_owned());
            log
        })
    });
}

#[test]
fn an_unreplicated_write_agrees() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        (server.connect()).run("EVAL UNREPLICATED 1 a; EVAL UNREPLICATED 2 b c; STRLEN a; EXISTS b; STRLEN c")
    });
}

#[test]
fn scripts_are_called_by_their_hashes() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        let mut client = server.connect();
        let loaded = client.call("SCRIPT LOAD SPIN");
        let (sha, other) = (loaded.lines().last().unwrap(), "0".repeat(40));
        client.run(&format!(
            "SCRIPT EXISTS {sha} {other}; EVALSHA {sha} 2 a b 0 x y; EVALSHA {other} 0; SCAN 0 MATCH a* COUNT 100"
        ))
    });
}

#[test]
fn a_short_script_delays_other_clients_without_an_error() {
    compare(|kind| {
        let server = Subject::start(kind, "");
        let (mut runner, mut other) = (server.connect(), server.connect());
        runner.send("EVAL SPIN 2 a a 300 x y");
        let mut length = String::new();
        wait_until(|| {
            length = other.call("LLEN a");
            length != ":0\r\n"
        });
        vec![length, runner.reply()]
    });
}
