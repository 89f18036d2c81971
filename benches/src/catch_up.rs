//! Measures how fast a returning replica catches up, from the journal and from a stock master's backlog.

use crate::bases::{follow, offset, tail};
use crate::cpu::processes_of;
use crate::load::{ClientSet, Load, Target, Test, Timing, fill};
use crate::open::mib;
use crate::targets::{markdown, median};
use crate::threads::{ThreadUse, Threads, format_threads};
use redoubt_tests::{DevCluster, Options, Server, free_port, info_field};
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

const KEYS: u64 = 10_000;
const POLL: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(clap::Args)]
pub(crate) struct CatchUpArgs {
    /// MiB that the replica misses in each round, at least.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=900))]
    mib: u64,
    /// Size of a value.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(12..=8192))]
    bytes: u16,
    /// SETs that the writer sends at once. Fewer make smaller entries.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pipeline: u16,
    /// Rounds. The table shows the median.
    #[arg(long, default_value = "1")]
    rounds: NonZeroUsize,
}

/// Runs the benchmark and prints the table.
///
/// # Errors
/// When a reply is wrong, or a replica does not catch up.
pub(crate) async fn run(args: CatchUpArgs) -> Result<(), String> {
    let cluster = DevCluster::start(
        Options::default()
            .flags("journal", crate::nodes::NO_COMPACTIONS)
            .replicas(0),
    )
    .await;
    let stock = Server::start(&["--repl-backlog-size", "1gb", "--repl-diskless-sync-delay", "0"]).await;
    let redoubt = Source {
        write_port: cluster.port("proxy-1"),
        feed_port: cluster.port("replay-1"),
        processes: processes_of(&cluster).ok_or("the cluster is down")?,
        replica: Server::start(&[]).await,
    };
    let redis = Source {
        write_port: stock.port,
        feed_port: stock.port,
        processes: vec![("master".to_owned(), stock.pid())],
        replica: Server::start(&[]).await,
    };
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds.get() {
        ours.push(redoubt.round(&args, async || tail(&cluster).await).await?);
        let end = async || offset(stock.port, "master_repl_offset").await;
        theirs.push(redis.round(&args, end).await?);
    }
    let mut table = markdown("source | MiB/s | CPU µs per MiB");
    for (name, rounds) in [("Redoubt", ours), ("a stock master", theirs)] {
        let (rate, threads) = median(rounds, |(rate, _)| *rate);
        table.add_row([name.to_owned(), format!("{rate:.0}"), format_threads(&threads)]);
    }
    println!("{table}");
    Ok(())
}

/// A system that feeds a replica.
struct Source {
    write_port: u16,
    feed_port: u16,
    processes: Vec<(String, u32)>,
    replica: Server,
}

impl Source {
    /// Returns MiB per second, and each thread's usage per MiB. `end` returns the offset of the stream's end.
    async fn round(
        &self,
        args: &CatchUpArgs,
        end: impl AsyncFn() -> u64,
    ) -> Result<(f64, Vec<ThreadUse>), String> {
        let target = Target::local(self.write_port, KEYS);
        let load = Load::new(Test::Set, 1, args.bytes.into()).pipelined(args.pipeline.into());
        let timing = Timing::without_warm_up(Duration::from_millis(10));
        fill(target, load.bytes).await;
        let from = end().await;
        self.replicate_to(from).await?;
        // Nothing listens on this port, so the replica stays disconnected.
        follow(&self.replica, free_port()).await;
        while end().await - from < args.mib << 20 {
            let writer = ClientSet::connect(target, 1).await;
            let run = writer.run(load, target, timing, &[]).await;
            run.first_wrong.map_or(Ok(()), Err)?;
        }

        let to = end().await;
        let processes = [&self.processes[..], &[("replica".to_owned(), self.replica.pid())]].concat();
        let (before, began) = (Threads::sample(&processes), Instant::now());
        self.replicate_to(to).await?;
        let rate = mib(to - from) / began.elapsed().as_secs_f64();
        let threads = Threads::sample(&processes).per_operation(&before, (to - from) >> 20);
        Ok((rate, threads))
    }

    /// Connects the replica, and waits until it has the stream up to `end`.
    async fn replicate_to(&self, end: u64) -> Result<(), String> {
        follow(&self.replica, self.feed_port).await;
        let mut conn = self.replica.connect().await;
        let mut field = async |name| info_field(&mut conn, "replication", name).await;
        let arrives = async {
            while field("slave_repl_offset").await.parse().unwrap_or(0) < end
                || field("master_link_status").await != "up"
            {
                tokio::time::sleep(POLL).await;
            }
        };
        let arrived = tokio::time::timeout(TIMEOUT, arrives).await;
        arrived.map_err(|_| format!("the replica did not catch up within {TIMEOUT:?}"))
    }
}
