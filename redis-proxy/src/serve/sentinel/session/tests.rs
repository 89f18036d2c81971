//! Tests the Sentinel replies that a single client gets. In an expected reply, a space stands for CR LF. The system tests cover more
//! commands, and compare the replies with those of a stock Sentinel.

use super::super::topology::tests::History;
use super::super::view::{Address, PortKind};
use super::*;

struct Dialogue {
    history: History,
    session: Session,
}

impl Dialogue {
    fn new() -> Dialogue {
        Dialogue {
            history: History::new(),
            session: Session::new(7),
        }
    }

    fn execute(&mut self, line: &str) -> String {
        let words = line.split(' ').filter(|word| !word.is_empty());
        let command: Vec<_> = words.map(|word| Bytes::from(word.to_owned())).collect();
        let context = Context {
            name: "m",
            id: "id",
            view: &self.session.shown(self.history.topology.view(PortKind::Plain)),
            now: self.history.now,
            started: self.history.now,
            clients: 1,
        };
        let mut out = BytesMut::new();
        self.session.execute(&command, &context, &mut out).unwrap();
        text(&out).replace("\r\n", " ").trim_end().to_owned()
    }

    fn expect(&mut self, rows: &[(&str, &str)]) {
        for (line, reply) in rows {
            assert_eq!(self.execute(line), *reply, "{line}");
        }
    }

    fn expect_parts(&mut self, rows: &[(&str, &str)]) {
        for (line, part) in rows {
            let reply = self.execute(line);
            assert!(reply.contains(part), "{line}: {reply}");
        }
    }

    fn publish(&self, channel: &'static str) -> String {
        let (mut out, message) = (BytesMut::new(), "x".to_owned());
        self.session.publish(&Event { channel, message }, &mut out);
        text(&out).replace("\r\n", " ").trim_end().to_owned()
    }
}

#[test]
fn a_read_replica_has_priority_zero() {
    let mut dialogue = Dialogue::new();
    dialogue.expect_parts(&[("SENTINEL replicas m", "slave-priority $3 100 ")]);
    dialogue.history.report_read_replica(true);
    dialogue.history.poll(1);
    dialogue.expect_parts(&[("SENTINEL replicas m", "slave-priority $1 0 ")]);
}

#[test]
fn a_client_learns_where_its_master_is() {
    let mut dialogue = Dialogue::new();
    dialogue.expect(&[
        ("SENTINEL get-master-addr-by-name m", "*2 $1 a $1 1"),
        ("sentinel get-master-addr-by-name other", "*-1"),
        ("SENTINEL replicas other", "-ERR No such master with that name"),
        ("", ""),
    ]);
    dialogue.expect_parts(&[
        ("SENTINEL MASTERS", "flags $6 master "),
        ("SENTINEL master m", "num-other-sentinels $1 1"),
        (
            "SENTINEL replicas m",
            "*1 *42 $4 name $3 b:2 $2 ip $1 b $4 port $1 2",
        ),
        ("SENTINEL ckquorum m", "+OK 2 usable"),
        ("SENTINEL failover m", "redoubt failover"),
    ]);
    let ipv6 = Address::parse("[::1]:6380").unwrap();
    assert_eq!(
        (ipv6.host_and_port(), ipv6.to_string()),
        ("::1 6380".into(), "[::1]:6380".into())
    );
}

#[test]
fn flags_and_status_follow_the_master() {
    let mut dialogue = Dialogue::new();
    dialogue.expect_parts(&[("INFO", "name=m,status=ok,address=a:1,slaves=1,sentinels=2")]);
    dialogue.history.fail(0);
    dialogue.history.fail(3);
    dialogue.expect_parts(&[
        ("INFO sentinel", "status=sdown"),
        ("SENTINEL masters", " s_down,master,disconnected "),
        ("SENTINEL slaves m", " s_down,slave,disconnected "),
        ("SENTINEL ckquorum m", "-NOQUORUM silence"),
    ]);
    dialogue.history.report.writer.released = true;
    dialogue.history.poll(0);
    dialogue.history.poll(3);
    dialogue.expect_parts(&[
        ("INFO ALL", "status=odown"),
        ("SENTINEL masters", " s_down,o_down,master,disconnected "),
        ("SENTINEL masters", "s-down-time $4 3000 $11 o-down-time $1 0"),
    ]);
}

#[test]
fn a_resp2_subscriber_may_only_ping_and_change_its_subscriptions() {
    let mut dialogue = Dialogue::new();
    dialogue.expect(&[
        ("UNSUBSCRIBE", "*3 $11 unsubscribe $-1 :0"),
        (
            "SUBSCRIBE +sdown b",
            "*3 $9 subscribe $6 +sdown :1 *3 $9 subscribe $1 b :2",
        ),
        ("PSUBSCRIBE [-+]sdown", "*3 $10 psubscribe $9 [-+]sdown :3"),
        ("PING", "*2 $4 pong $0"),
        ("PING x", "*2 $4 pong $1 x"),
    ]);
    dialogue.expect_parts(&[("CLIENT ID", "-ERR Can't execute 'client|id'")]);
    assert_eq!(
        dialogue.publish("+sdown"),
        "*3 $7 message $6 +sdown $1 x *4 $8 pmessage $9 [-+]sdown $6 +sdown $1 x"
    );
    assert_eq!(dialogue.publish("+slave"), "");
    dialogue.expect(&[
        (
            "UNSUBSCRIBE",
            "*3 $11 unsubscribe $6 +sdown :2 *3 $11 unsubscribe $1 b :1",
        ),
        ("RESET", "+RESET"),
        ("PING", "+PONG"),
    ]);
}

#[test]
fn a_resp3_subscriber_gets_pushes_and_may_send_any_command() {
    let mut dialogue = Dialogue::new();
    dialogue.expect_parts(&[
        ("HELLO 3 nonsense", "-ERR Syntax error"),
        ("HELLO", "*12 "),
        ("HELLO 3 AUTH u p SETNAME app", "%6 "),
        ("HELLO", "proto :3 $2 id :7"),
    ]);
    dialogue.expect(&[
        ("SUBSCRIBE +slave", ">3 $9 subscribe $6 +slave :1"),
        ("PING", "+PONG"),
        ("CLIENT ID", ":7"),
        ("CLIENT GETNAME", "$3 app"),
        ("SENTINEL get-master-addr-by-name other", "_"),
    ]);
    assert_eq!(dialogue.publish("+slave"), ">3 $7 message $6 +slave $1 x");
}

#[test]
fn node_redis_learns_of_a_replica_that_came_up_before_it_subscribed() {
    Dialogue::new().expect(&[
        ("PSUBSCRIBE x*", "*3 $10 psubscribe $2 x* :1"),
        (
            "PSUBSCRIBE +slave +sentinel",
            "*3 $10 psubscribe $6 +slave :2 *3 $10 psubscribe $9 +sentinel :3 \
             *4 $8 pmessage $6 +slave $6 +slave $21 slave b:2 b 2 @ m a 1",
        ),
    ]);
}

#[test]
fn line_break_in_a_command_name_produces_no_second_reply() {
    let refusal = "-ERR unknown command 'x  +OK', with args beginning with:";
    Dialogue::new().expect(&[("x\r\n+OK", refusal)]);
}

#[test]
fn only_lettuce_is_told_about_the_masters_port_for_reads() {
    for (library, is_told) in [("redis-py", false), ("Lettuce(spring-data-redis)", true)] {
        let mut dialogue = Dialogue::new();
        dialogue.expect(&[(&format!("CLIENT SETINFO lib-name {library}"), "+OK")]);
        let replicas = dialogue.execute("SENTINEL replicas m");
        assert!(replicas.contains("b:2"), "{replicas}");
        assert_eq!(replicas.contains("a:2"), is_told, "{replicas}");
    }
}
