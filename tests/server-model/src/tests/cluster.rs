//! Compares cluster mode. The test acts as the only other node, as a shard's proxy does.

use super::*;
use bytes::BufMut;
use std::net::TcpListener;

const PEER: &str = "0000000000000000000000000000000000000001";
const HEADER_BYTES: usize = 2256;
const PONG: u16 = 1;
const MEET: u16 = 2;
const PUBLISH: u16 = 4;
const UPDATE: u16 = 7;

/// The other node. Its address is that of a master without cluster mode.
struct Peer {
    master: Subject,
    bus: TcpListener,
    dir: tempfile::TempDir,
    lines: Transcript,
}

impl Peer {
    /// Starts a server with the nodes.conf of the previous one. Also returns a connection to its bus.
    fn start_server(&self, kind: Kind, number: u8) -> (Subject, Connection) {
        let (port, file) = (redoubt_env::ports::free_port(), |number| {
            self.dir.path().join(format!("{number}.conf"))
        });
        if number > 0 {
            std::fs::copy(file(number - 1), file(number)).unwrap();
        }
        let args = format!(
            "--cluster-enabled yes --cluster-port {port} --cluster-config-file {} --cluster-node-timeout 315360000000 \
             --cluster-replica-no-failover yes --cluster-require-full-coverage no",
            file(number).display()
        );
        let server = Subject::start(kind, &args);
        assert_eq!(server.info("cluster_enabled"), "1");
        (
            server,
            Connection::over(TcpStream::connect(("127.0.0.1", port)).unwrap()),
        )
    }

    fn packet(&self, kind: u16, epoch: u64, body: &[u8]) -> Vec<u8> {
        let mut packet = b"RCmb".to_vec();
        packet.put_u32((HEADER_BYTES + body.len()) as u32);
        packet.extend([1, self.master.port, kind, 0].map(u16::to_be_bytes).concat());
        packet.extend([epoch, 0, 0].map(u64::to_be_bytes).concat());
        packet.extend(PEER.bytes());
        packet.resize(HEADER_BYTES - 8, 0);
        packet.extend(
            [self.bus.local_addr().unwrap().port(), 1, 0, 0]
                .map(u16::to_be_bytes)
                .concat(),
        );
        [&packet, body].concat()
    }

    /// Claims the first `bytes * 8` slots, and waits until the server has seen the claim.
    fn claim(&self, (server, bus): &mut (Subject, Connection), epoch: u64, bytes: usize) {
        let body = [
            &epoch.to_be_bytes()[..],
            PEER.as_bytes(),
            &vec![0xff; bytes],
            &vec![0; 2048 - bytes],
        ];
        bus.write(&self.packet(UPDATE, epoch, &body.concat()));
        wait_until(|| {
            server
                .connect()
                .call("CLUSTER NODES")
                .contains(&format!(" {epoch} connected"))
        });
    }

    /// Records the replies to `script`, and then the flags, epochs and slots of both nodes.
    fn run(&mut self, server: &Subject, script: &str) {
        let (mut client, port) = (server.connect(), format!(":{}", self.master.port));
        let replies = client.run(&script.replace("PEER", PEER));
        self.lines
            .extend(replies.iter().map(|line| line.replace(&port, ":PORT")));
        let nodes = client.call("CLUSTER NODES");
        let mut nodes = Vec::from_iter(nodes.trim().lines().skip(1).map(|line| {
            let words = Vec::from_iter(line.split(' '));
            [&words[2..4], &words[6..7], &words[8..]].concat().join(" ")
        }));
        nodes.sort();
        self.lines.extend(nodes);
    }
}

/// Returns the body of the next packet of this kind.
fn receive(link: &mut Connection, kind: u16) -> Bytes {
    loop {
        let header = link.take(HEADER_BYTES);
        let body = link.take((&header[4..]).get_u32() as usize - HEADER_BYTES);
        if (&header[12..]).get_u16() == kind {
            return body;
        }
    }
}

/// The key `b` is in slot 3300, and `a` is in slot 15495.
#[test]
fn a_server_changes_its_role_and_its_slots() {
    compare(|kind| {
        let mut peer = Peer {
            master: Subject::start(Kind::Model, "--repl-diskless-sync no"),
            bus: TcpListener::bind("127.0.0.1:0").unwrap(),
            dir: tempfile::tempdir().unwrap(),
            lines: Vec::new(),
        };
        peer.master.connect().run("SET a 1; SET b 2");
        let (mut first, bus_port) = (peer.start_server(kind, 0), peer.bus.local_addr().unwrap().port());
        assert_eq!(
            first
                .0
                .connect()
                .call(&format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", peer.master.port)),
            "+OK\r\n"
        );
        let mut link = Connection::over(peer.bus.accept().unwrap().0);
        receive(&mut link, MEET);
        peer.run(
            &first.0,
            "GET a; SELECT 1; REPLICAOF NO ONE; CLUSTER FAILOVER TAKEOVER; CLUSTER FORGET PEER",
        );
        link.write(&peer.packet(PONG, 0, &[]));
        wait_until(|| first.0.connect().call("CLUSTER NODES").contains(PEER));
        peer.run(
            &first.0,
            "CLUSTER DELSLOTSRANGE 3 4; CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER ADDSLOTSRANGE 3 4",
        );
        peer.claim(&mut first, 5, 2048);
        wait_until(|| first.0.info("master_link_status") == "up");
        peer.run(&first.0, "GET a; DBSIZE; CLUSTER SETSLOT 1 STABLE");
        peer.run(
            &first.0,
            "READONLY; GET a; GET b; GET c; MGET a b; SET a 1; FLUSHALL; MULTI; GET c; EXISTS c; MEMORY USAGE c SAMPLES 1; EXEC; \
             MULTI; GET a; SET a 1; EXEC; READWRITE; GET a; READONLY; RESET; GET a; MULTI; READONLY; GET a; DISCARD",
        );
        let restarted = peer.start_server(kind, 1).0;
        wait_until(|| restarted.info("master_link_status") == "up");
        peer.run(&restarted, "GET a; CLUSTER FAILOVER TAKEOVER; GET a");

        peer.run(
            &first.0,
            "CLUSTER FAILOVER TAKEOVER; DEL a b; CLUSTER SETSLOT 3300 IMPORTING PEER",
        );
        let (mut early, mut subscriber) = (first.0.connect(), first.0.connect());
        early.run("MULTI; INCR b");
        peer.run(
            &first.0,
            "CLUSTER DELSLOTSRANGE 3300 3300; GET b; CLUSTER SETSLOT 3300 NODE PEER; READONLY; GET b; READWRITE; ASKING; GET b; \
             CLUSTER SETSLOT 3300 IMPORTING PEER; ASKING; GET b; GET b; MULTI; GET b; EXEC; ASKING; MULTI; GET b; EXEC; \
             EVAL SPIN 2 b b 0 x y; CLUSTER GETKEYSINSLOT 3300 9; CLUSTER COUNTKEYSINSLOT 3300; PUBLISH news hello",
        );
        assert!(early.call("EXEC").starts_with("-MOVED 3300 "));
        subscriber.call("SUBSCRIBE news");
        first
            .1
            .write(&peer.packet(PUBLISH, 0, &receive(&mut link, PUBLISH)));
        peer.lines
            .extend([subscriber.reply(), first.0.info("master_repl_offset")]);
        drop(restarted);
        peer.run(&peer.start_server(kind, 1).0, "DBSIZE");

        peer.run(
            &first.0,
            "CLUSTER DELSLOTSRANGE 3300 3300; CLUSTER ADDSLOTSRANGE 3300 3300; GET b",
        );
        peer.claim(&mut first, 9, 1024);
        peer.run(&first.0, "DBSIZE; GET a; GET b");
        peer.lines
    });
}

#[test]
fn a_dump_of_either_server_is_restored() {
    for source in [Kind::Real, Kind::Model].map(|kind| Subject::start(kind, "")) {
        let mut source = source.connect();
        source.run("SET s text; RPUSH l 1 x; HSET h f v");
        assert_eq!(source.call("DUMP none"), "$-1\r\n");
        let [string, list, hash, functions] = ["DUMP s", "DUMP l", "DUMP h", "FUNCTION DUMP"].map(|line| {
            source.send(line);
            source.frame().unwrap().0.as_bytes().unwrap().to_vec()
        });
        let restore = |server: &Subject| {
            let (mut client, mut out) = (server.connect(), BytesMut::new());
            let (late, damaged) = ("4102444800000", list[1..].to_vec());
            let copies = [
                ("s", late, &string),
                ("l", "0", &list),
                ("h", "0", &hash),
                ("h", "1", &hash),
                ("h", "1", &hash),
                ("l", "0", &damaged),
            ];
            for (key, expiry, dump) in copies {
                encode_command(
                    &[
                        b"RESTORE",
                        key.as_bytes(),
                        expiry.as_bytes(),
                        dump,
                        b"REPLACE",
                        b"ABSTTL",
                    ],
                    &mut out,
                );
            }
            encode_command(&[b"FUNCTION", b"RESTORE", &functions, b"REPLACE"], &mut out);
            client.write(&out);
            let replies = Vec::from_iter((0..=copies.len()).map(|_| client.reply()));
            [
                replies,
                client.run("GET s; PEXPIRETIME s; LRANGE l 0 -1; UNLINK h s"),
            ]
            .concat()
        };
        compare(|kind| super::commands::with_stream(kind, "", restore));
    }
}
