//! Measures a change of one user, a handover and `GET`, for journals with few and with many users.

use super::goals::Goals;
use super::logins::SHARE_MIN;
use super::{Part, TargetsArgs, markdown, median_of};
use crate::load::{ClientSet, Load, Target, Timing, add_user, fill};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Server, connect, ensure, eventually, exec, succeeded, try_connect_as, try_exec,
    words_of,
};
use std::time::{Duration, Instant};

const SIZES: [usize; 3] = [100, 1000, 10_000];
const CHANGES: usize = 200;
const HANDOVERS: usize = 3;
const SOON: Duration = Duration::from_secs(60);
/// The goal for a change with the most users, as a multiple of a change with the fewest.
const GROWTH_MAX: f64 = 1.5;
const HANDOVER_SECONDS_MAX: f64 = 1.0;
const KEYS: u64 = 10_000;

/// Creates the users in one pipeline, and returns the seconds.
async fn create(conn: &mut MultiplexedConnection, users: usize) -> Result<f64, String> {
    let mut pipeline = redis::pipe();
    for n in 0..users {
        let line = format!("SETUSER tenant-{n} on >secret ~tenant-{n}:* +@read +@write -@dangerous +info");
        pipeline.cmd("ACL").arg(words_of(&line));
    }
    let began = Instant::now();
    pipeline
        .exec_async(conn)
        .await
        .map_err(|error| error.to_string())?;
    Ok(began.elapsed().as_secs_f64())
}

/// Returns the milliseconds of one change.
async fn change(conn: &mut MultiplexedConnection, user: usize, round: usize) -> f64 {
    let began = Instant::now();
    exec(
        conn,
        words_of(&format!(
            "ACL SETUSER tenant-{user} resetpass >secret >round-{round}"
        )),
    )
    .await;
    began.elapsed().as_secs_f64() * 1e3
}

async fn wait_until_well(cluster: &DevCluster) {
    eventually("a well journal", SOON, || async {
        let (code, health, _) = cluster.admin(&["health"]).await;
        ensure(code == 0, health)
    })
    .await;
}

/// Returns the longest time between two acknowledged writes of a user during a handover, in seconds.
async fn hand_over(cluster: &DevCluster) -> f64 {
    wait_until_well(cluster).await;
    let port = cluster.port("proxy-1");
    let (mut last, mut longest, mut conn) = (Instant::now(), Duration::ZERO, None);
    let mut write = async || loop {
        if let Some(open) = &mut conn
            && try_exec(open, ("INCR", "tenant-7:count")).await.is_ok()
        {
            longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            return tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
        conn = try_connect_as(port, "tenant-7", "secret").await.ok();
    };
    tokio::select! {
        biased;
        done = cluster.admin(&["failover"]) => drop(succeeded(done)),
        never = async { loop { write().await } } => never,
    }
    write().await;
    longest.as_secs_f64()
}

/// Returns the median rate of clients that log in, as a share of the anonymous round just before each round.
async fn logged_in_share(args: &TargetsArgs, anonymous: Target, load: Load) -> Result<f64, String> {
    let timing = Timing {
        measured: args.seconds / 2,
        ..args.timing(load)
    };
    let rate = async |target: Target| {
        let run = ClientSet::connect(target, load.clients)
            .await
            .run(load, target, timing, &[])
            .await;
        run.first_wrong.clone().map_or(Ok(run.per_second()), Err)
    };
    let mut shares = Vec::new();
    for _ in 0..3 * args.rounds.get() {
        let baseline = rate(anonymous).await?;
        shares.push(rate(anonymous.logged_in()).await? / baseline);
    }
    Ok(median_of(shares))
}

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let loads = args.loads(Part::Users);
    let shares = String::from_iter(
        loads
            .iter()
            .map(|load| format!(" | {}: logged in × anonymous", load.name())),
    );
    let mut table = markdown(&format!(
        "users | one pipeline of all, s | one change, ms | the same on a stock server | longest pause of a handover, s{shares}"
    ));
    let mut changes = Vec::new();
    for users in SIZES {
        eprintln!("measuring {users} users");
        let (cluster, stock) = tokio::join!(
            DevCluster::start(Options::default().cells(2).replicas(0)),
            Server::start(&[])
        );
        wait_until_well(&cluster).await;
        let writer = cluster.describe(SOON).await.writer.holder_name;
        let port = cluster.port(&writer);
        let (mut admin, mut direct) = (connect(port).await, stock.connect().await);
        let creation = create(&mut admin, users).await?;
        create(&mut direct, users).await?;
        let (mut own, mut peer) = (Vec::new(), Vec::new());
        for round in 0..CHANGES {
            own.push(change(&mut admin, round * 37 % users, round).await);
            peer.push(change(&mut direct, round * 37 % users, round).await);
        }
        let [own, peer] = [own, peer].map(median_of);
        changes.push(own);

        add_user(port).await;
        let (target, mut shares) = (Target::local(port, KEYS).with_greeting(true), Vec::new());
        fill(target, super::SMALL_BYTES).await;
        for &load in &loads {
            let share = logged_in_share(args, target, load).await?;
            let label = format!("{users} users, {}: logged in × anonymous", load.name());
            goals.main.at_least(&label, share, SHARE_MIN);
            shares.push(share);
        }
        let mut pause = 0.0_f64;
        for _ in 0..HANDOVERS {
            pause = pause.max(hand_over(&cluster).await);
        }
        let label = format!("{users} users: longest pause of a handover, s");
        goals.main.at_most(&label, pause, HANDOVER_SECONDS_MAX);
        let figures = [creation, own, peer, pause].into_iter().chain(shares);
        table.add_row(
            [users.to_string()]
                .into_iter()
                .chain(figures.map(|figure| format!("{figure:.2}"))),
        );
    }
    let growth = changes[SIZES.len() - 1] / changes[0];
    goals
        .main
        .at_most("one change: most users × fewest", growth, GROWTH_MAX);
    println!("Many users:\n\n{table}\n");
    Ok(())
}
