//! Publishes numbered messages, one after the other. A subscriber must get each acknowledged one once and in order, for as long as its
//! connection stays open.

use super::Shared;
use crate::machine::process;
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::collections::BTreeSet;
use std::time::Duration;

const PING_EVERY: Duration = Duration::from_millis(200);

pub(crate) struct News {
    channel: String,
    /// For each message so far, whether its `PUBLISH` was acknowledged.
    sent: Shared<Vec<bool>>,
}

impl News {
    pub(crate) fn new(channel: &str) -> Self {
        News {
            channel: channel.to_owned(),
            sent: Shared::default(),
        }
    }

    /// Publishes the next message. Returns `None` unless it is acknowledged.
    pub(crate) async fn publish(&self, connection: &mut Connection) -> Option<()> {
        let number = self.sent.lock().len();
        self.sent.lock().push(false);
        connection
            .call(&["PUBLISH", &self.channel, &number.to_string()])
            .await
            .ok()?
            .as_int()?;
        self.sent.lock()[number] = true;
        Some(())
    }

    /// Subscribes, calls `on_start`, and checks the messages until `is_over`. Returns `None` if the connection closes before that.
    pub(crate) async fn listen(
        &self,
        env: &Env,
        mut connection: Connection,
        on_start: impl FnOnce(),
        is_over: impl Fn() -> bool,
    ) -> Option<()> {
        let version = process::draw("news", |random| random.pick(&["2", "3"]));
        for command in [["HELLO", version], ["SUBSCRIBE", &self.channel]] {
            connection.call(&command).await.ok()?.reject_error(|_| ()).ok()?;
        }
        on_start();
        // The subscriber has all acknowledged messages before `checked`.
        let (mut received, mut checked) = (BTreeSet::new(), self.sent.lock().len());
        loop {
            // The last message may still be on its way to the master.
            let (is_last, due) = (is_over(), self.sent.lock().len().saturating_sub(1));
            connection.send(&[&["PING"]]).await.ok()?;
            loop {
                let reply = connection.reply().await.ok()?;
                let number = match reply.as_array() {
                    Some([_, _, Value::Bulk(text)]) => {
                        str::from_utf8(text).ok().and_then(|it| it.parse().ok())
                    }
                    _ => None,
                };
                if number.is_some_and(|number| !received.insert(number)) {
                    fail(&format!("a subscriber gets a message twice: {reply:?}"));
                }
                // A refused `PING` may overtake messages.
                let end = number.unwrap_or(if reply.as_error().is_some() { 0 } else { due });
                if let Some(missed) =
                    (checked..end).find(|it| self.sent.lock()[*it] && !received.contains(it))
                {
                    fail(&format!(
                        "a subscriber misses a message: {missed} on {}, before {reply:?}",
                        self.channel
                    ));
                }
                checked = checked.max(end);
                if number.is_none() {
                    break;
                }
            }
            if is_last {
                return Some(());
            }
            env.sleep(PING_EVERY).await;
        }
    }
}
