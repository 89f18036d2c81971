//! Lets a server send one reply too few or too many for some commands (H37).
//!
//! The ordinary clients check each reply, so they notice another client's reply, a lost write and a repeated one. The proxy closes them at
//! the next receipt. So a further client gets no receipts, and checks only that no reply shows an uncommitted write.

use super::{Injection, Target};
use crate::check::durable;
use crate::check::history::{LISTS_PER_DB, List, Token};
use crate::cluster::clients::connect;
use crate::cluster::{Cell, Cluster};
use crate::machine::{self, random::Random};
use redoubt_resp::reply::Value;
use redoubt_server_model::{Fault, NAME_WITHOUT_PING};

impl Injection {
    pub(super) async fn miscount_replies(&self) {
        let Target::Cell(cell) = self.target else { return };
        let Some(server) = cell.model.get() else { return };
        self.begin(&format!("{} sends too few or too many replies", cell.server.name));
        server.begin_fault(Fault::Miscounts);
        let mut random = machine::random::sequence(("miscounts", self.fault.number));
        let reads = async {
            loop {
                let _any_end = read_without_receipts(self.cluster, cell, &mut random).await;
                self.cluster.env.sleep(random.millis(16..=63)).await;
            }
        };
        tokio::select! {
            biased;
            () = self.last() => {}
            () = reads => {}
        }
        server.end_fault(Fault::Miscounts);
    }
}

/// Reads a key that nobody writes, and the lists that the other clients write, in turns.
async fn read_without_receipts(cluster: &Cluster, cell: &Cell, random: &mut Random) -> Option<()> {
    let (env, mut connection) = (&cluster.env, connect(&cluster.env, cell).await?);
    // `WATCH` keeps the client on its dedicated connection.
    let greeting: &[&[&str]] = &[&["CLIENT", "SETNAME", NAME_WITHOUT_PING], &["WATCH", "unused"]];
    connection.send(greeting).await.ok()?;
    for turn in 0..40 {
        let list = List(0, random.below(LISTS_PER_DB)).key();
        let key = if turn % 2 == 0 { "unused" } else { &list };
        connection.send(&[&["LINDEX", key, "-1"]]).await.ok()?;
        while let Ok(reply) = env.timeout(random.millis(2..=31), connection.reply()).await {
            if let Value::Bulk(last) = reply.ok()? {
                durable::check(Token::parse(&last), "a read after a miscount");
            }
        }
    }
    Some(())
}
