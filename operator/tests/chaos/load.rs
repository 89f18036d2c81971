//! Runs one client for each virtual IP. Each client appends numbers to a list, and remembers which numbers were acknowledged.

use super::address::connect;
use super::deployment::{PORT, VIRTUAL_IPS};
use crate::lab::{Host, WAIT_TIMEOUT};
use redis::AsyncCommands;
use redoubt_tests::eventually;
use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// A client reconnects if it gets no reply within this time.
const REPLY_WAIT: Duration = Duration::from_secs(2);

/// The acknowledged numbers for each address. The address is also the key of its list.
pub(super) struct Load([(&'static str, watch::Receiver<Vec<u64>>); 2]);

impl Load {
    pub(super) fn start() -> Load {
        Load(VIRTUAL_IPS.map(|ip| {
            let (sender, acknowledged) = watch::channel(Vec::new());
            tokio::spawn(write(ip, sender));
            (ip, acknowledged)
        }))
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|(_, numbers)| numbers.borrow().len()).sum()
    }

    /// Waits until each client has had another write acknowledged.
    pub(super) async fn progress(&self) {
        for (ip, mut acknowledged) in self.0.clone() {
            acknowledged.mark_unchanged();
            let changed = timeout(WAIT_TIMEOUT, acknowledged.changed()).await;
            changed.expect(ip).unwrap();
        }
    }

    /// Reads the list through each address. Asserts that the first reply has every acknowledged number once and in order, and that each
    /// cell's server eventually holds the same list.
    pub(super) async fn assert_kept(&self, cells: &[Host]) {
        for (ip, acknowledged) in &self.0 {
            let acknowledged = acknowledged.borrow().clone();
            let read = || async { connect(ip).await?.lrange(ip, 0, -1).await };
            let list: Vec<u64> = eventually("a read", WAIT_TIMEOUT, read).await;
            let distinct = BTreeSet::from_iter(&list).len();
            assert_eq!(distinct, list.len(), "{ip}: a write was applied twice");
            let mut rest = list.iter();
            for number in &acknowledged {
                assert!(
                    rest.any(|held| held == number),
                    "{ip}: write {number} is lost or out of order"
                );
            }
            for &cell in cells {
                eventually("an equal replica", WAIT_TIMEOUT, || begins_with(cell, ip, &list)).await;
            }
        }
    }
}

async fn begins_with(cell: Host, key: &str, list: &[u64]) -> Result<(), Box<dyn Error>> {
    let mut server = cell.connect(&format!("127.0.0.1:{}", PORT + 1)).await?;
    let copy: Vec<u64> = server.lrange(key, 0, -1).await?;
    match copy.starts_with(list) {
        true => Ok(()),
        false => Err(format!(
            "{cell} has {} numbers, and the master had {}",
            copy.len(),
            list.len()
        )
        .into()),
    }
}

/// Sends each number once. A number that gets no reply may or may not be in the list.
async fn write(ip: &'static str, acknowledged: watch::Sender<Vec<u64>>) {
    let mut numbers = 1u64..;
    loop {
        sleep(WRITE_PAUSE).await;
        let Ok(Ok(mut connection)) = timeout(REPLY_WAIT, connect(ip)).await else {
            continue;
        };
        for number in &mut numbers {
            let Ok(Ok(())) = timeout(REPLY_WAIT, connection.rpush(ip, number)).await else {
                break;
            };
            acknowledged.send_modify(|numbers| numbers.push(number));
            sleep(WRITE_PAUSE).await;
        }
    }
}
