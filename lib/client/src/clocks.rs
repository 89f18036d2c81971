//! Reads the nodes' clocks, for the [common time](crate::common_time).

use crate::client::Client;
use crate::common_time::{CommonTime, lead};
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_proto::v1;
use redoubt_types::WallTime;
use redoubt_types::limits::RPC_DEADLINE;
use std::convert::Infallible;
use std::time::Duration;

const READ_EVERY: Duration = Duration::from_secs(10);
/// The pause while no majority of the nodes has ever agreed. It doubles up to [`READ_EVERY`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// A request for the lease waits this long for a silent node's clock.
const CONFIRM_WAIT: Duration = Duration::from_millis(200);

impl Client {
    /// Returns the time for an entry. That is this host's wall clock, unless [`Client::follow_clocks`] shows that clock to be far off.
    pub fn common_time(&self) -> WallTime {
        let env = &self.inner.env;
        match planted::on("writer_trusts_its_clock") {
            true => env.wall(),
            false => lock(&self.inner.common_time).correct(env.wall(), env.now()),
        }
    }

    /// Reads the nodes' clocks for ever, for [`Client::common_time`].
    pub async fn follow_clocks(self) -> Infallible {
        let (time, mut pause) = (&self.inner.common_time, FIRST_PAUSE);
        lock(time).is_followed = true;
        loop {
            self.read_clocks().await;
            pause = match lock(time).is_confirmed {
                true => READ_EVERY,
                false => READ_EVERY.min(2 * pause),
            };
            self.inner.env.sleep(pause).await;
        }
    }

    /// Reads the clocks at once if no majority has agreed yet. The nodes may have started after this process, in its pause.
    pub(crate) async fn confirm_time(&self) {
        let lacks_majority = |time: &CommonTime| time.is_followed && !time.is_confirmed;
        if lacks_majority(&lock(&self.inner.common_time)) {
            let _late = self.inner.env.timeout(CONFIRM_WAIT, self.read_clocks()).await;
        }
    }

    async fn read_clocks(&self) {
        let (env, nodes) = (&self.inner.env, &self.inner.nodes);
        let read = |node| async move {
            let mut hosts = nodes.hosts(node).ok()?;
            let call = hosts.read_clock(v1::ReadClockRequest::default());
            let answer = nodes.call(RPC_DEADLINE, call).await.ok()?;
            Some(lead(WallTime::from_ms(answer.wall_ms), env.now()))
        };
        let record = |node| async move {
            let (clock, own) = (read(node).await, lead(env.wall(), env.now()));
            lock(&self.inner.common_time).record((node, nodes.len()), clock, own);
        };
        join_all((0..nodes.known_count()).map(record)).await;
    }
}
