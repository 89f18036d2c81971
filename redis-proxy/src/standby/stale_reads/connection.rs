//! Serves one client of the stale-reads port, one command at a time.

use super::commands::{Kind, refusal};
use super::freshness::{LACKS_USERS, SubscriberStatus};
use super::logins;
use super::replies::{Awaited, Replies};
use super::state::SharedState;
use crate::standby::own_server::{connect_as_proxy, connect_for_client};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_resp::request::{RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_security::limits::close_with;
use redoubt_types::limits::{CLIENT_READ_BYTES_MIN, RELEASE_DEADLINE, REQUEST_HOLD_BYTES_MAX};
use redoubt_types::{BootTime, RunId};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// How long to wait for a reply that the client no longer needs.
const UNWANTED_MAX: Duration = Duration::from_secs(1);

/// Serves a client until it leaves, or until this cell starts or stops serving as the primary. A master holds uncommitted writes, so a
/// client that stayed connected across that change could see one.
pub(super) async fn serve(common: Arc<SharedState>, client: Box<dyn Conn>) -> io::Result<()> {
    let mut serving = common.status.serving.clone();
    serving.mark_unchanged();
    let connection = Connection {
        common: &common,
        client,
        input: BytesMut::new(),
        is_sending: true,
        command: None,
        server: None,
        replies: Replies::new(common.marker.clone()),
        subscription: None,
        unwanted_since: None,
    };
    tokio::select! {
        biased;
        _ = serving.changed() => Ok(()),
        served = connection.run() => served,
    }
}

struct Connection<'a> {
    common: &'a SharedState,
    client: Box<dyn Conn>,
    input: BytesMut,
    /// False once the client has closed its side.
    is_sending: bool,
    /// The command that has only partly arrived.
    command: Option<Command>,
    server: Option<Server>,
    replies: Replies,
    /// The status that applies to all subscribers, and the value that its `closings` counter had when this client subscribed. The client is
    /// closed when the counter changes. `None` until the client subscribes.
    subscription: Option<(watch::Receiver<SubscriberStatus>, u64)>,
    unwanted_since: Option<BootTime>,
}

enum Command {
    Dropped,
    /// The command is forwarded to the server. The buffer holds the bytes that must be sent before the command.
    Forwarded(BytesMut),
}

/// The client's connection to the server.
struct Server {
    conn: Box<dyn Conn>,
    run_id: RunId,
    /// The round of settings in which the client has logged in.
    round: Option<u64>,
    input: BytesMut,
}

impl Connection<'_> {
    async fn run(mut self) -> io::Result<()> {
        let mut scanner = RequestScanner::new();
        loop {
            while self.command.is_some() || self.replies.is_idle() {
                match scanner.next(&mut self.input) {
                    Ok(Some(RequestEvent::Head(head))) => {
                        self.command = Some(self.begin_command(&head).await?)
                    }
                    Ok(Some(RequestEvent::Body { bytes, last })) => self.forward_body(&bytes, last).await,
                    Ok(None) if self.is_sending => break,
                    Ok(None) => return Ok(()),
                    Err(error) => return self.close_with(&format!("-ERR {error}\r\n")).await,
                }
            }
            if !self.read().await? {
                return self.close_with("").await;
            }
        }
    }

    async fn close_with(&mut self, last: &str) -> io::Result<()> {
        close_with(&self.common.env, &mut self.client, last.as_bytes()).await;
        Ok(())
    }

    /// Answers a command without the server, or prepares the server connection for the command.
    async fn begin_command(&mut self, head: &RequestHead) -> io::Result<Command> {
        let kind = Kind::classify(head, &self.common.read_commands.borrow());
        let own_reply = match kind {
            Kind::Refused => Some(refusal(head)),
            Kind::Mode => Some("+OK".to_owned()),
            Kind::Subscribe => self.wait_until_fresh().await.map(|why| format!("-{why}")),
            Kind::Read | Kind::Connection | Kind::Unsubscribe => None,
        };
        let own_reply = match own_reply {
            None => self.prepare_server(logins::is_login(head)).await?,
            line => line,
        };
        if let Some(line) = own_reply {
            self.client.write_all(format!("{line}\r\n").as_bytes()).await?;
            return Ok(Command::Dropped);
        }
        let mut prefix = BytesMut::new();
        self.replies.awaited = match kind {
            Kind::Read => {
                encode_command(&[b"INFO", b"replication"], &mut prefix);
                Awaited::Info
            }
            Kind::Connection if self.subscription.is_none() => Awaited::Reply,
            _ => Awaited::Marker,
        };
        Ok(Command::Forwarded(prefix))
    }

    /// Connects to the server, and lets a login wait for the journal's users. Returns the error line if the server lacks them.
    async fn prepare_server(&mut self, is_login: bool) -> io::Result<Option<String>> {
        let common = self.common;
        let run_id = match &self.server {
            Some(_) if !is_login => return Ok(None),
            Some(server) => server.run_id,
            None => connect_as_proxy(&common.context).await?.1.run_id,
        };
        if !logins::wait_for_users(common, run_id, is_login).await {
            let unfit = common.unfit_reason(run_id);
            return Ok(Some(format!("-{}", unfit.as_deref().unwrap_or(LACKS_USERS))));
        }
        if self.server.is_none() {
            // The server logs a connection in as `default` when it accepts it. So this connection is opened after the wait.
            let round = logins::round(common, run_id);
            let ((conn, input), reached) = connect_for_client(&common.context).await?;
            if reached != run_id {
                return Err(io::Error::other("the server has restarted"));
            }
            self.server = Some(Server {
                conn,
                run_id,
                round,
                input,
            });
        }
        Ok(None)
    }

    /// Waits until the server has caught up. If the server does not catch up, returns the reason. Waiting is better than an error, because
    /// few client libraries subscribe again after an error.
    async fn wait_until_fresh(&mut self) -> Option<String> {
        if self.subscription.is_some() {
            return None;
        }
        let mut statuses = self.common.subscriber_status.subscribe();
        let until = self.common.env.now().plus(RELEASE_DEADLINE);
        while statuses.changed().await.is_ok() {
            let status = statuses.borrow_and_update().clone();
            match status.refusal {
                Some(why) if status.is_master || self.common.env.now() >= until => return Some(why),
                Some(_) => {}
                None => {
                    self.subscription = Some((statuses, status.closings));
                    break;
                }
            }
        }
        None
    }

    /// Forwards the next bytes of the command.
    async fn forward_body(&mut self, bytes: &[u8], is_last: bool) {
        if let (Some(Command::Forwarded(prefix)), Some(server)) = (&mut self.command, &mut self.server) {
            // A read is preceded by the proxy's `INFO`, whose reply shows whether the server's data is recent enough. Send both in one
            // socket write, so that no other command comes between them.
            let mut all = prefix.split();
            all.extend_from_slice(bytes);
            if is_last && self.replies.awaited == Awaited::Marker {
                encode_command(&[self.common.marker.as_bytes()], &mut all);
            }
            // Ignore a failed write. A server closes the connection after it has refused an argument that is too long. The next read gets
            // the server's error reply, and then sees that the connection is closed.
            let _ = server.conn.write_all(&all).await;
        }
        if is_last {
            self.command = None;
        }
    }

    /// Waits for bytes from the client or the server, and passes the server's replies on to the client. Returns false if the connection
    /// must end.
    async fn read(&mut self) -> io::Result<bool> {
        let env = &self.common.env;
        let is_unwanted = self.replies.awaited == Awaited::Discarded || !self.is_sending;
        let unwanted_since = is_unwanted.then(|| self.unwanted_since.unwrap_or_else(|| env.now()));
        self.unwanted_since = unwanted_since.filter(|_| self.command.is_none());
        // The scanner limits a request's size. While a reply is pending, the client is read only to detect that it has left.
        let has_space =
            self.command.is_some() || self.replies.is_idle() || self.input.len() < REQUEST_HOLD_BYTES_MAX;
        let may_read = self.is_sending && has_space;
        self.input.reserve(CLIENT_READ_BYTES_MIN);
        let common = self.common;
        let login = self.server.as_ref().and_then(|it| Some((it.run_id, it.round?)));
        let revoked = async {
            match login {
                Some((run_id, round)) => logins::round_ends(common, run_id, round).await,
                None => pending().await,
            }
        };
        let from_server = async {
            let Some(server) = &mut self.server else {
                return pending().await;
            };
            server.input.reserve(CLIENT_READ_BYTES_MIN);
            let read = server.conn.read_buf(&mut server.input).await;
            read.is_ok_and(|n| n > 0).then_some(server)
        };
        let closing = async {
            let Some((statuses, closings)) = &mut self.subscription else {
                return pending().await;
            };
            drop(statuses.wait_for(|status| status.closings != *closings).await);
        };
        let unwanted = async {
            let Some(since) = self.unwanted_since else {
                return pending().await;
            };
            env.sleep_until(since.plus(UNWANTED_MAX)).await;
        };
        tokio::select! {
            biased;
            () = closing => return Ok(false),
            () = revoked => return Ok(false),
            server = from_server => {
                let Some(Server { input, run_id, .. }) = server else { return Ok(false) };
                let (mut output, mut is_refused) = (BytesMut::new(), false);
                self.replies.filter(input, &mut output, |reply| common.refusal_reason(*run_id, reply).inspect(|_| is_refused = true))?;
                self.client.write_all(&output).await?;
                return Ok(!(is_refused && common.is_region_stale()));
            }
            read = self.client.read_buf(&mut self.input), if may_read => self.is_sending = read? > 0,
            () = unwanted => return Ok(false),
        }
        Ok(true)
    }
}
