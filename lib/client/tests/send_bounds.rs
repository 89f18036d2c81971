//! The client's futures and streams are `Send`. The programs rely on that to use them from any task.

use redoubt_client::{Appender, Client, Tailer};
use redoubt_types::{Epoch, HolderId, Offset};
use std::time::Duration;

fn sendable<T: Send>(value: T) -> T {
    value
}

#[test]
fn every_call_is_a_future_that_any_task_may_run() {
    fn calls(client: &'static Client, appender: &'static mut Appender, tailer: &'static mut Tailer) {
        let d = Duration::ZERO;
        let (holder, epoch) = (HolderId::new(1).unwrap(), Epoch::FIRST);
        drop(sendable(client.describe(d)));
        drop(sendable(client.acquire(holder, "", d, d)));
        drop(sendable(client.renew(
            epoch,
            holder,
            redoubt_types::limits::RPC_DEADLINE,
            d,
        )));
        drop(sendable(client.release(epoch, holder, None, d)));
        drop(sendable(client.bootstrap(d)));
        drop(sendable(client.status()));
        drop(sendable(client.tail_confirmer().confirm(d)));
        drop(sendable(client.report_replay("", &[], &[], &[])));
        drop(sendable(appender.next()));
        drop(sendable(tailer.next()));
        drop(sendable(client.tail(Offset::ZERO, true)));
    }
    let _: fn(&'static Client, &'static mut Appender, &'static mut Tailer) = calls;
}

#[test]
fn an_appender_keeps_its_auto_traits() {
    fn has_auto_traits<T: Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    has_auto_traits::<Appender>();
}
