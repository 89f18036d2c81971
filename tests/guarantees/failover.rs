//! Service resumes automatically after a master is killed, alone or with its proxy. The restarted server receives the journal up to its
//! tail and is promoted under a new epoch. No write that was acknowledged or read is lost.

mod no_acked_write_lost;

use redoubt_tests::{
    DevCluster, Options, PausePoint, Random, TokenWriters, assert_catches, ensure, env_seed, eventually,
    info_field, wait_equal,
};
use redoubt_types::Epoch;
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(10);
/// The time allowed for a server to restart, receive the journal and be promoted, on two shared cores.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

async fn epoch(cluster: &DevCluster) -> Epoch {
    cluster.describe(SOON).await.writer.epoch.expect("a writer")
}

async fn run_id(cluster: &DevCluster) -> String {
    let mut master = cluster.connect("master-1").await;
    info_field(&mut master, "server", "run_id").await
}

/// Measures the longest time without an acknowledged write.
struct OutageTimer {
    stop: Arc<AtomicBool>,
    longest: tokio::task::JoinHandle<Duration>,
}

impl OutageTimer {
    fn start(acked: impl Fn() -> u64 + Send + 'static) -> OutageTimer {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let longest = tokio::spawn(async move {
            let (mut last, mut since, mut longest) = (acked(), Instant::now(), Duration::ZERO);
            while !stopped.load(Ordering::SeqCst) {
                let now = acked();
                if now != last {
                    longest = longest.max(since.elapsed());
                    (last, since) = (now, Instant::now());
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            longest.max(since.elapsed())
        });
        OutageTimer { stop, longest }
    }

    async fn end(self) -> Duration {
        self.stop.store(true, Ordering::SeqCst);
        self.longest.await.expect("no panic")
    }
}

/// The processes that one round kills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Master,
    Proxy,
    Both,
}

impl Victim {
    fn names(self) -> &'static [&'static str] {
        match self {
            Victim::Master => &["master-1"],
            Victim::Proxy => &["proxy-1"],
            Victim::Both => &["master-1", "proxy-1"],
        }
    }
}

/// Suspends the followers and waits for `duration`. Writes then reach the master but can't be committed, so none may be acknowledged.
/// Returns the suspended nodes.
async fn suspend_quorum(cluster: &DevCluster, tokens: &TokenWriters, duration: Duration) -> Vec<String> {
    if duration.is_zero() {
        return Vec::new();
    }
    let mut writer = cluster.client_with_key(SOON).await;
    let followers = cluster.other_nodes(&cluster.leader().await);
    for node in &followers {
        cluster.signal(node, Signal::STOP);
    }
    // The followers may have stored the load's last writes, which the leader can commit much later. They can't have this write.
    writer.send(&[b"SET", b"k", b"without a quorum"]).await;
    eventually("no acknowledgement without a quorum", SOON, || async {
        let before = tokens.acked();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let acked = tokens.acked();
        ensure(acked == before, format!("{acked} after {before}"))
    })
    .await;
    writer.assert_silent(duration, "a write without a quorum").await;
    followers
}

/// Kills the victim under load, and waits until clients are served again under a new epoch. Returns the length of the outage.
async fn kill_and_wait(
    cluster: &DevCluster,
    tokens: &TokenWriters,
    victim: Victim,
    quorum_gone: Duration,
) -> Duration {
    tokens.wait_for_progress(100, RECOVERY_TIMEOUT).await;
    let (before, run_before) = (cluster.describe(SOON).await, run_id(cluster).await);
    let outage_timer = OutageTimer::start(tokens.counter());
    let stopped = suspend_quorum(cluster, tokens, quorum_gone).await;
    let killed: Vec<u32> = victim.names().iter().map(|name| cluster.kill(name)).collect();
    for node in &stopped {
        cluster.signal(node, Signal::CONT);
    }
    for (name, pid) in victim.names().iter().zip(killed) {
        cluster.wait_for_restart(name, pid).await;
    }
    let epoch_before = before.writer.epoch;
    eventually("a new epoch", RECOVERY_TIMEOUT, || async {
        let now = cluster.describe(SOON).await.writer.epoch;
        ensure(now > epoch_before, format!("{now:?}"))
    })
    .await;
    // The killed processes acknowledge nothing more, so this progress belongs to the new epoch.
    tokens.wait_for_progress(100, RECOVERY_TIMEOUT).await;
    let outage = outage_timer.end().await;

    let (after, run_after) = (cluster.describe(SOON).await, run_id(cluster).await);
    let session = after.writer.session.expect("a session");
    assert_eq!(
        session.run_id.to_string(),
        run_after,
        "what serves is not what was recorded"
    );
    assert_eq!(
        Some(session.epoch),
        after.writer.epoch,
        "the epoch serves without having named its server"
    );
    let mut master = cluster.connect("master-1").await;
    let replid = info_field(&mut master, "replication", "master_replid").await;
    assert_eq!(
        after.lineage.last().replid.to_string(),
        replid,
        "what serves has no name in the lineage"
    );
    if victim == Victim::Proxy {
        assert_eq!(run_before, run_after, "the master was not touched");
        assert_eq!(
            before.lineage, after.lineage,
            "a live master is resumed, not promoted again"
        );
    } else {
        assert_ne!(run_before, run_after);
        let grown = after.lineage.len() > before.lineage.len();
        assert!(
            grown,
            "a server that was fed and promoted has a replid of its own"
        );
    }
    outage
}

/// Stops the load, and asserts that no token is missing. A token is a unique value that a client wrote. Every token that was acknowledged
/// or read must be on the master, on the replica, and in a server rebuilt from the journal alone.
async fn assert_nothing_missing(cluster: &DevCluster, tokens: TokenWriters) {
    let outcome = tokens.stop().await;
    println!(
        "{} tokens acknowledged, {} connections broken",
        outcome.acked_count(),
        outcome.broken
    );
    let mut proxy = cluster.connect("proxy-1").await;
    outcome.assert_kept_by(&mut proxy).await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut cluster.connect("replica-1").await).await;
    let fresh = cluster.rebuild_new_server().await;
    let mut fresh = fresh.connect().await;
    outcome.assert_kept_by(&mut fresh).await;
    wait_equal(&mut master, &mut fresh).await;
}

async fn kill_under_load(victim: Victim) {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 8, "failover");
    for quorum_gone in [Duration::ZERO, Duration::from_millis(300), Duration::ZERO] {
        let outage = kill_and_wait(&cluster, &tokens, victim, quorum_gone).await;
        println!("{victim:?} killed, {quorum_gone:?} after the quorum was gone: outage {outage:?}");
    }
    assert_nothing_missing(&cluster, tokens).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_killed_master_is_served_again_by_itself_and_nothing_is_missing() {
    kill_under_load(Victim::Master).await;
}

#[tokio::test]
async fn master_and_proxy_killed_together_are_served_again_and_nothing_is_missing() {
    kill_under_load(Victim::Both).await;
}

/// Kills the master and lets the proxy promote the restarted server. Then kills the proxy after it has sent REPLICAOF NO ONE, but before it
/// has recorded the new replid in the journal's lineage.
async fn kill_proxy_before_the_lineage_record(
    cluster: &DevCluster,
    tokens: &TokenWriters,
    pause: &PausePoint,
) {
    const HELD: &str = "held before the lineage record";
    let before = cluster.describe(SOON).await;
    let (held_before, run_before) = (
        cluster.log("proxy-1").matches(HELD).count(),
        run_id(cluster).await,
    );
    pause.hold();
    cluster.kill("master-1");
    eventually("a promotion without a name", RECOVERY_TIMEOUT, || async {
        let held = cluster.log("proxy-1").matches(HELD).count() > held_before;
        ensure(held, "the proxy is not there yet")
    })
    .await;
    let mut master = cluster.connect("master-1").await;
    let (promoted, replid) = (
        info_field(&mut master, "server", "run_id").await,
        info_field(&mut master, "replication", "master_replid").await,
    );
    assert_ne!(promoted, run_before);
    assert_eq!(info_field(&mut master, "replication", "role").await, "master");
    assert_eq!(
        cluster.describe(SOON).await.lineage,
        before.lineage,
        "the lineage knows it already"
    );
    let acked = tokens.acked();
    let (syncs, killed) = (cluster.full_syncs(), cluster.kill("proxy-1"));
    pause.release();
    cluster.wait_for_restart("proxy-1", killed).await;
    tokens.wait_for_progress(100, RECOVERY_TIMEOUT).await;

    assert!(tokens.acked() > acked);
    let after = cluster.describe(SOON).await;
    let session = after.writer.session.expect("a session");
    assert_eq!(
        session.run_id.to_string(),
        promoted,
        "the next proxy finishes what the last one began"
    );
    assert_eq!(info_field(&mut master, "server", "run_id").await, promoted);
    let named = after.lineage.last();
    assert_eq!(
        named.replid.to_string(),
        replid,
        "the promoted server's replid is named"
    );
    assert_eq!(named.from, before.position.tail.max(named.from));
    assert!(after.writer.epoch > before.writer.epoch);
    assert_eq!(
        cluster.full_syncs(),
        syncs,
        "the promoted server is not fed again"
    );
}

#[tokio::test]
async fn the_next_proxy_finishes_a_promotion_interrupted_before_the_lineage_record() {
    let pause = PausePoint::new("pause_before_lineage");
    let options = Options::default().bugs(pause.planted());
    let mut cluster = DevCluster::start(options).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 8, "failover");
    for _ in 0..2 {
        tokens.wait_for_progress(100, RECOVERY_TIMEOUT).await;
        let outage_timer = OutageTimer::start(tokens.counter());
        kill_proxy_before_the_lineage_record(&cluster, &tokens, &pause).await;
        println!(
            "the proxy was killed before the lineage record: outage {:?}",
            outage_timer.end().await
        );
    }
    assert_nothing_missing(&cluster, tokens).await;
    cluster.down().await;
}

#[test]
fn catches_a_promotion_that_the_next_proxy_does_not_finish() {
    assert_catches(
        "the_next_proxy_finishes_a_promotion_interrupted_before_the_lineage_record",
        "resume_only_what_is_named",
    );
}

/// The fault of one random round.
#[derive(Clone, Copy, Debug)]
enum Round {
    Kill(Victim, Duration),
    BeforeLineage,
}

/// Returns `count` random rounds. The same seed gives the same rounds (splitmix64).
fn random_rounds(seed: u64, count: usize) -> Vec<Round> {
    let mut rng = Random::new(seed, 0);
    let mut next = |below| rng.below(below);
    let mut round = || {
        let victim = match next(4) {
            0 => Victim::Master,
            1 => Victim::Proxy,
            2 => Victim::Both,
            _ => return Round::BeforeLineage,
        };
        let gone = if next(2) == 0 { 0 } else { next(800) };
        Round::Kill(victim, Duration::from_millis(gone))
    };
    (0..count).map(|_| round()).collect()
}

/// Set `REDOUBT_TEST_SEED` to repeat a run.
#[tokio::test]
async fn a_random_mix_of_kills_loses_nothing() {
    let seed = env_seed("REDOUBT_TEST_SEED");
    let pause = PausePoint::new("pause_before_lineage");
    let options = Options::default().bugs(pause.planted()).restart("200ms");
    let mut cluster = DevCluster::start(options).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 8, "mix");
    for round in random_rounds(seed, 6) {
        let began = epoch(&cluster).await;
        match round {
            Round::Kill(victim, gone) => {
                let outage = kill_and_wait(&cluster, &tokens, victim, gone).await;
                println!("{round:?} in epoch {began}: outage {outage:?}");
            }
            Round::BeforeLineage => {
                tokens.wait_for_progress(100, RECOVERY_TIMEOUT).await;
                let outage_timer = OutageTimer::start(tokens.counter());
                kill_proxy_before_the_lineage_record(&cluster, &tokens, &pause).await;
                println!(
                    "{round:?} in epoch {began}: outage {:?}",
                    outage_timer.end().await
                );
            }
        }
    }
    assert_nothing_missing(&cluster, tokens).await;
    cluster.down().await;
}
