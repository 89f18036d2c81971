//! Planned work under load raises no false alarm, and no problem outlasts its cause. `make calm` runs this for half an hour.

use crate::acts::{save_by_default, send, start_with};
use crate::deployment::{Deployment, Mode, Problem, SOON, problems};
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{TokenWriters, connect, env_number, eventually, try_connect_as, try_exec};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const USERS: usize = 100;
/// How long a problem may last after the end of an action. A restarted server needs that time for its sync.
const SETTLE_MAX: Duration = Duration::from_secs(10);
/// How long the verdict must stay `well` after each action.
const QUIET_FOR: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    HandOver,
    Compact,
    ChangeUser,
    RestartNode(usize),
    RestartReplays,
    RestartStandby,
}

impl Action {
    /// Whether the action is a true cause of the problem.
    fn explains(self, problem: &Problem) -> bool {
        let kinds: &[&str] = match self {
            Action::HandOver => &["no_writer", "cell_unfit"],
            Action::Compact | Action::ChangeUser => &[],
            Action::RestartNode(_) => &["member_missing", "member_lags"],
            Action::RestartReplays | Action::RestartStandby => &["cell_unfit"],
        };
        kinds.contains(&&*problem.kind)
    }

    async fn perform(self, deployment: &mut Deployment, round: usize) {
        match self {
            Action::HandOver => drop(deployment.run("redoubt failover --journal data-1").await),
            Action::Compact => drop(deployment.run("redoubt compact --journal data-1").await),
            Action::ChangeUser => {
                let line = format!("ACL SETUSER user-{} ~round-{round}:*", round % USERS);
                send(deployment.cells[0].port, &line).await;
            }
            Action::RestartNode(node) => {
                deployment.nodes.stop(node).await;
                deployment.nodes.start_node(node);
            }
            Action::RestartReplays => {
                for cell in &mut deployment.cells {
                    cell.replay.stop().await;
                    cell.replay.start();
                }
            }
            Action::RestartStandby => {
                let standby = deployment.standby().await;
                for process in deployment.cells[standby].processes() {
                    process.stop().await;
                    process.start();
                }
            }
        }
    }
}

/// Writes as one user, and connects again after each error.
async fn write_as(port: u16, user: usize) {
    loop {
        if let Ok(mut conn) = try_connect_as(port, &format!("user-{user}"), "secret").await {
            while try_exec(&mut conn, ("INCR", format!("count-{user}")))
                .await
                .is_ok()
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
#[ignore = "it runs for minutes"]
async fn planned_work_raises_no_problem_that_outlasts_its_cause() {
    let run_for = Duration::from_secs(60 * env_number("CALM_MINUTES").unwrap_or(1));
    let mut deployment = start_with(Mode::Plain, CellOptions::default(), save_by_default).await;
    let (ports, endpoints) = (
        [0, 1].map(|cell| deployment.cells[cell].port),
        deployment.nodes.endpoints(),
    );
    let mut users = tokio::task::JoinSet::new();
    for user in 0..USERS {
        send(
            ports[0],
            &format!("ACL SETUSER user-{user} on >secret ~count-* +@all -@dangerous +info"),
        )
        .await;
        users.spawn(write_as(ports[user % 2], user));
    }
    let writers = TokenWriters::start(ports[0], 2, "calm");
    deployment.wait_until_well().await;
    let verdict = async || problems(&["--endpoints", &endpoints, "--journal", "data-1"]).await;

    let actions = [
        Action::HandOver,
        Action::Compact,
        Action::ChangeUser,
        Action::RestartReplays,
        Action::RestartStandby,
    ];
    let actions = actions.into_iter().chain((0..3).map(Action::RestartNode)).cycle();
    // For each action, how often it ran, and the longest time from its end to the last problem.
    let (began, mut seen) = (Instant::now(), BTreeMap::<Action, (u32, Duration)>::new());
    for (round, action) in actions.enumerate().take_while(|_| began.elapsed() < run_for) {
        let is_well = async || {
            let problems = verdict().await;
            assert!(
                problems.iter().all(|problem| action.explains(problem)),
                "{action:?}: {problems:#?}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
            problems.is_empty()
        };
        tokio::select! {
            biased;
            () = action.perform(&mut deployment, round) => {}
            never = async { loop { is_well().await; } } => never,
        }
        let (ended, mut lasted) = (Instant::now(), Duration::ZERO);
        while ended.elapsed() < lasted + QUIET_FOR {
            if !is_well().await {
                lasted = ended.elapsed();
            }
            assert!(lasted < SETTLE_MAX, "{action:?}: {:#?}", verdict().await);
        }
        let (count, longest) = seen.entry(action).or_default();
        (*count, *longest) = (*count + 1, lasted.max(*longest));
    }
    let outcome = writers.stop().await;
    eventually("a served client", SOON, || {
        crate::acts::try_send(ports[0], "PING")
    })
    .await;
    outcome.assert_kept_by(&mut connect(ports[0]).await).await;
    println!(
        "{} acknowledged tokens are kept. Actions, and their longest problem: {seen:.1?}",
        outcome.acked_count()
    );
}
