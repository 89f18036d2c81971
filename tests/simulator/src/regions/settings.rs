//! Changes users and a parameter in whichever region serves, and compares them in the end.

use crate::cluster::admin::DEADLINE;
use crate::cluster::clients::connect_to;
use crate::cluster::programs::SERVER_PORT;
use crate::cluster::users::{PARAMETER, call};
use crate::cluster::{Cell, Cluster, PROXY_PORT, Stage};
use crate::machine::clock;
use crate::machine::random::{self, Random};
use redoubt_env::Env;
use redoubt_resp::reply::Value;

fn all_cells(cluster: &Cluster) -> Vec<&'static Cell> {
    [0, 1].map(|region| cluster.journal(region).cells.get()).concat()
}

async fn send(env: &Env, cell: &Cell, port: u16, line: &str) -> Option<Value> {
    call(env, &mut connect_to(env, cell, port).await?, line)
        .await?
        .ok()
}

/// Repeats a command until it is acknowledged, as the manual says. Returns whether any attempt has got no answer.
async fn acknowledged(cluster: &Cluster, line: &str, random: &mut Random) -> bool {
    let (env, mut is_in_doubt) = (&cluster.env, false);
    loop {
        if let Some(mut connection) = connect_to(env, random.pick(&all_cells(cluster)), PROXY_PORT).await {
            match call(env, &mut connection, line).await {
                Some(Ok(_)) => return is_in_doubt,
                reply => is_in_doubt |= reply.is_none(),
            }
        }
        env.sleep(random.millis(16..=255)).await;
    }
}

/// Runs until the faults end.
pub(super) async fn change(cluster: &Cluster) {
    let (env, mut random) = (&cluster.env, random::sequence("settings"));
    let (mut users, mut in_doubt) = (Vec::new(), Vec::new());
    while *cluster.stage.borrow() == Stage::Faults {
        let number = clock::now().as_millis();
        let line = match random.below(4) {
            0 => format!("CONFIG SET {PARAMETER} {number}"),
            1 => format!("ACL SETUSER guest reset on >secret-{number}"),
            2 => "ACL DELUSER guest".to_owned(),
            _ => {
                users.push((clock::now(), format!("user-{number}")));
                format!("ACL SETUSER user-{number} on >secret")
            }
        };
        if acknowledged(cluster, &line, &mut random).await {
            in_doubt.push(line);
        }
        env.sleep(random.millis(64..=2047)).await;
    }
    // A promotion may have lost the repetition.
    drop(cluster.admin.lock().await);
    if !cluster.regions.forks.lock().is_empty() {
        for line in in_doubt {
            acknowledged(cluster, &line, &mut random).await;
        }
    }
    cluster.regions.users.set(Some(users));
}

/// Checks that all servers of both regions have the same settings, with every user that was created after the last fork.
pub(super) async fn check(cluster: &Cluster) -> Result<(), String> {
    let (env, regions) = (&cluster.env, &cluster.regions);
    let created = regions
        .users
        .get()
        .ok_or("a change of a setting gets no answer")?;
    let stored = cluster.journal(0).client(env).settings(DEADLINE).await;
    let stored = stored.map_err(|error| format!("the settings can't be read: {error}"))?;
    // The model has no `CONFIG GET *`, so no proxy knows a parameter's first value. If a promotion has lost the first change, a server keeps it.
    let has_one_value = regions.forks.lock().is_empty() || stored.entries.iter().any(|it| !it.name.is_user());
    let mut found = Vec::new();
    for cell in all_cells(cluster) {
        let users = cell.model.get().ok_or("a server has not started")?.passwords();
        let mut kept = created.iter().filter(|(at, _)| regions.agree_since(*at));
        if let Some((_, name)) = kept.find(|(_, name)| users.iter().all(|user| user.0 != name)) {
            return Err(format!(
                "an acknowledged setting is lost: {} lacks {name}",
                cell.name
            ));
        }
        let parameter = send(env, cell, SERVER_PORT, &format!("CONFIG GET {PARAMETER}")).await;
        let parameter = parameter.ok_or("a server does not answer")?;
        found.push((&cell.name, (has_one_value.then_some(parameter), users)));
    }
    found.dedup_by(|one, other| one.1 == other.1);
    match found.len() {
        1 => Ok(()),
        _ => Err(format!("the servers' settings differ: {found:?}")),
    }
}
