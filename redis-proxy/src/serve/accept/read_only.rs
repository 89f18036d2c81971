//! Sends the clients of a mirror's client port back to their Sentinels, or to the source's shards. No command reaches the server.
//!
//! A library looks for the master again when it finds a replica, or gets `READONLY`. Some libraries repeat a failed handshake for ever
//! instead. So every handshake succeeds, although nothing checks the password. A refused command ends the connection.

use super::incoming::IncomingClient;
use super::thread_state::{ThreadContext, drain_requested};
use crate::cell::shard::ShardCell;
use crate::protocol::login::{Step, steps};
use crate::protocol::reply::{Reply, bulk};
use crate::protocol::resp_version::Protocol;
use crate::session::watched::wait_until;
use bytes::BytesMut;
use redoubt_resp::request::{Name, RequestEvent, RequestHead, RequestScanner};
use redoubt_security::limits::close_with;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// For this long after a switch has begun, a Sentinel may still name this cell.
const NAMED_FOR: Duration = Duration::from_secs(3);

/// Confirms each channel of a `SUBSCRIBE` or `PSUBSCRIBE`.
fn confirmations(head: &RequestHead) -> Option<Vec<Reply>> {
    let name = matches!(head.command, Name::Subscribe | Name::Psubscribe).then(|| head.command.text())?;
    let confirm = |(count, channel)| Reply::Push(vec![bulk(name), Reply::Bulk(channel), Reply::Int(count)]);
    Some(
        (0..)
            .zip(head.args.iter().cloned())
            .skip(1)
            .map(confirm)
            .collect(),
    )
}

/// Returns a replica's reply to a command of a handshake. A `HELLO` may change the connection's `protocol`.
fn handshake_reply(head: &RequestHead, protocol: &mut Protocol) -> Option<&'static str> {
    if let [Step::Version(Some(version)), ..] = steps(head)[..] {
        *protocol = version;
    }
    Some(match head.command {
        Name::Auth | Name::Select => "+OK\r\n",
        Name::Client if head.is(1, "setname") || head.is(1, "setinfo") || head.is(1, "tracking") => "+OK\r\n",
        Name::Client => "-ERR unknown subcommand at a mirror\r\n",
        Name::Hello if *protocol == Protocol::Resp3 => {
            "%3\r\n+proto\r\n:3\r\n+mode\r\n+standalone\r\n+role\r\n+replica\r\n"
        }
        Name::Hello => "*6\r\n+proto\r\n:2\r\n+mode\r\n+standalone\r\n+role\r\n+replica\r\n",
        Name::Info => "$27\r\n# Replication\r\nrole:slave\r\n\r\n",
        _ => return None,
    })
}

pub(super) async fn serve(
    common: &ThreadContext,
    mut client: IncomingClient,
    why: &str,
    shard: Option<&ShardCell>,
) {
    // A library forgets a subscription that is refused, but renews one whose connection closes.
    let source_at = common.writer_location.borrow().source_at;
    let is_named = source_at.is_some_and(|at| common.env.now().since(at) < NAMED_FOR);
    let lifetime = if is_named {
        NAMED_FOR
    } else {
        common.options.release_deadline
    };
    let answer = async {
        let (mut scanner, mut protocol) = (RequestScanner::new(), Protocol::Resp2);
        loop {
            match scanner.next(&mut client.input).ok()? {
                Some(RequestEvent::Head(head)) => {
                    let confirmed = || confirmations(&scanner.whole_head()?).filter(|_| is_named);
                    let mut output = BytesMut::new();
                    if let Some(reply) = handshake_reply(&head, &mut protocol) {
                        output.extend(reply.as_bytes());
                    } else if let Some(replies) = confirmed() {
                        replies
                            .iter()
                            .for_each(|reply| reply.write(protocol, &mut output));
                    } else if let Some(shard) = shard
                        && let Some(reply) = shard.redirect_to_source(&head, client.port).await
                    {
                        reply.write(protocol, &mut output);
                    } else {
                        break;
                    }
                    client.conn.write_all(&output).await.ok()?;
                }
                Some(RequestEvent::Body { .. }) => {}
                None => {
                    client.conn.flush().await.ok()?;
                    client.read().await?;
                }
            }
        }
        close_with(
            &common.env,
            &mut client.conn,
            format!("-READONLY {why}\r\n").as_bytes(),
        )
        .await;
        Some(())
    };
    let mut location = common.writer_location.clone();
    tokio::select! {
        biased;
        () = wait_until(&mut location, |known| known.why_read_only().is_none()) => {}
        _ = common.env.timeout(lifetime, answer) => {}
        () = drain_requested(common) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn hello_is_answered_in_the_last_version_that_the_client_chose() {
        let mut protocol = Protocol::Resp2;
        for (line, expected, start) in [
            ("HELLO", Protocol::Resp2, "*6"),
            ("hello 3 AUTH app secret", Protocol::Resp3, "%3"),
            ("HELLO", Protocol::Resp3, "%3"),
            ("SELECT 2", Protocol::Resp3, "+OK"),
            ("HELLO 2", Protocol::Resp2, "*6"),
        ] {
            let reply = handshake_reply(&head(line), &mut protocol).unwrap();
            assert!(reply.starts_with(start), "{line}: {reply}");
            assert_eq!(protocol, expected, "{line}");
        }
    }

    #[test]
    fn each_channel_gets_its_confirmation() {
        let confirm = |line: &'static str| confirmations(&RequestHead::whole(&line.into()).unwrap());
        let both = [("a", 1), ("bc", 2)]
            .map(|(name, count)| Reply::Push(vec![bulk("subscribe"), bulk(name), Reply::Int(count)]));
        assert_eq!(confirm("SUBSCRIBE a bc\n"), Some(both.to_vec()));
        assert_eq!(confirm("GET a\n"), None);
    }
}
