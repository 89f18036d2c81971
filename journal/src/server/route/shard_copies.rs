//! Reads this node's copies of the shards in a listing, each on its own thread.

use crate::copy::JournalCopy;
use crate::host::{CopyHandle, Host};
use crate::open_copy::OpenCopy;
use futures_util::future::join_all;
use redoubt_env::net::BoxFuture;
use redoubt_proto::v1::ListShardsRequest;
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(super) struct ShardCopies<'a> {
    host: &'a Host,
    copies: Vec<ShardCopy>,
}

struct ShardCopy {
    number: u64,
    /// The copy that a quorum has confirmed, if the request asks for that. A reopened copy may be behind, so only this one may be read.
    /// After a failed confirmation it refers to no copy.
    confirmed: Option<Weak<OpenCopy>>,
}

impl<'a> ShardCopies<'a> {
    /// Waits for the confirmations that `request` asks for, for at most `within`.
    pub(super) async fn confirm(
        host: &'a Host,
        handles: &[Arc<CopyHandle>],
        request: &ListShardsRequest,
        within: Duration,
    ) -> ShardCopies<'a> {
        let mut copies = Vec::new();
        for handle in handles {
            let is_named = request.confirm.iter().any(|name| name == handle.name.as_str());
            let (number, needs_quorum) = (handle.number, request.confirm_all || is_named);
            let confirmation = needs_quorum.then(|| handle.call(confirm_copy));
            copies.push(async move {
                let confirmed = match confirmation {
                    // The timer runs on the caller's thread, because the copy's thread may be stalled.
                    Some(confirmation) => match host.env.timeout(within, confirmation).await {
                        Ok(Ok(confirmed)) => Some(confirmed),
                        _ => Some(Weak::new()),
                    },
                    None => None,
                };
                ShardCopy { number, confirmed }
            });
        }
        let copies = join_all(copies).await;
        ShardCopies { host, copies }
    }

    /// Returns one result for each handle. It is `None` if the copy is closed or late, or lacks its confirmation.
    pub(super) fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&JournalCopy) -> T + Copy + Send + 'static,
    ) -> BoxFuture<'a, Vec<Option<T>>> {
        let (host, mut jobs) = (self.host, Vec::new());
        for copy in &self.copies {
            let confirmed = copy.confirmed.clone();
            jobs.push(host.job(copy.number, move |open| {
                let may_read = confirmed.is_none_or(|confirmed| confirmed.as_ptr() == Arc::as_ptr(&open));
                may_read.then(|| read(&open.copy))
            }));
        }
        Box::pin(async move {
            let results = host.run_jobs(jobs).await;
            Vec::from_iter(results.into_iter().map(Option::flatten))
        })
    }
}

async fn confirm_copy(open: Arc<OpenCopy>) -> Weak<OpenCopy> {
    let confirmed = open.copy.confirm().await;
    match confirmed {
        Ok(()) => Arc::downgrade(&open),
        _ => Weak::new(),
    }
}
