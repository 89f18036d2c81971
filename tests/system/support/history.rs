//! Generates a journal's history while its cells are stopped.

use redoubt_client::{AppendStart, Client, Session};
use redoubt_resp::stream::encode_command;
use redoubt_tests::eventually;
use redoubt_types::{HolderId, LineageStep, ReplId, RunId, WallTime};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Makes a takeover for each of `times`. Each new master runs `INCR generated` at its time.
pub(crate) async fn take_over_at(journal: &Client, times: impl IntoIterator<Item = WallTime>) {
    let (holder, mut bytes) = (HolderId::new(77).unwrap(), bytes::BytesMut::new());
    encode_command(&[b"SELECT", b"0"], &mut bytes);
    encode_command(&[b"INCR", b"generated"], &mut bytes);
    let (bytes, server) = (
        bytes.freeze(),
        journal
            .describe(SOON)
            .await
            .unwrap()
            .writer
            .session
            .unwrap()
            .server,
    );
    for time in times {
        let acquire = || journal.acquire(holder, "generator", Duration::from_secs(2), SOON);
        let grant = eventually("the lease", SOON, acquire).await;
        let (epoch, at, mut id) = (grant.epoch, grant.position.tail, [9; 20]);
        id[..8].copy_from_slice(&epoch.get().to_le_bytes());
        let session = Session {
            epoch,
            run_id: RunId::from_random(id),
            at,
            server: server.clone(),
        };
        journal.record_session(&session, SOON).await.unwrap();
        let step = LineageStep {
            replid: ReplId::from_random(id),
            from: at,
            epoch: Some(epoch),
        };
        journal.record_lineage(&step, SOON).await.unwrap();
        let (replid, chain) = (step.replid, grant.position.tail_chain);
        let mut appender = journal.appender(AppendStart {
            epoch,
            replid,
            start: at,
            chain,
        });
        appender.push(bytes.clone(), time);
        appender.next().await.unwrap();
        journal.release(epoch, holder, None, SOON).await.unwrap();
    }
}

/// Returns the present time, `count` times.
pub(crate) fn now(count: usize) -> impl Iterator<Item = WallTime> {
    let env = redoubt_env::Env::real();
    (0..count).map(move |_| env.wall())
}
