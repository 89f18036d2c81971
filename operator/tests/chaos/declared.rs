//! Checks that the lab has reached the declared state. It asks the kernel, the cells and the journal first, and the operator last.

use super::address;
use super::deployment::{INSTANCE, NODES, PORT};
use super::fault::CELL_PROCESSES;
use crate::lab::{EAST, HOSTS, Host, Lab, WAIT_TIMEOUT, WEST};
use redoubt_tests::{eventually, redoubt, words_of};
use serde_json::Value;
use std::error::Error;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

const CHECK_PAUSE: Duration = Duration::from_millis(200);

/// The hosts' current roles.
#[derive(Debug)]
pub(super) struct Roles {
    pub(super) cells: Vec<Host>,
    pub(super) master: Host,
    /// The host of the operator that holds the lease.
    pub(super) operator: Host,
}

/// Waits for the declared state.
pub(super) async fn wait_until_reached(lab: &Lab) -> Roles {
    eventually("the declared state", WAIT_TIMEOUT, || async {
        sleep(CHECK_PAUSE).await;
        check(lab).await
    })
    .await
}

async fn check(lab: &Lab) -> Result<Roles, Box<dyn Error>> {
    let cells = check_processes(lab)?;
    let master = address::probe(&HOSTS).await?.host;
    require(EAST.contains(&master), format!("the master is {master}"))?;
    for &cell in cells.iter().filter(|&&cell| cell != master) {
        get_health(cell, "/replica").await?;
    }
    let writer = check_journal(INSTANCE).await?;
    require(writer == master, format!("{master} serves, and {writer} writes"))?;
    let operator = check_journal(redoubt_store::JOURNAL).await?;
    let plan = lab.plan().await?;
    require(
        plan.settled && plan.master(INSTANCE) == Some(master.name),
        format!("{plan:?}"),
    )?;
    Ok(Roles {
        cells,
        master,
        operator,
    })
}

/// Checks that two cells run in the eastern data centre and one in the western. Also checks that every process of these cells is running
/// and not frozen. Returns the cells' hosts.
fn check_processes(lab: &Lab) -> Result<Vec<Host>, String> {
    let mut cells = HOSTS.to_vec();
    cells.retain(|&host| lab.workload_dir(host, INSTANCE).exists());
    let spread = [EAST, WEST].map(|centre| centre.iter().filter(|host| cells.contains(host)).count());
    require(spread == [2, 1], format!("the cells are on {cells:?}"))?;
    for &host in &cells {
        for name in CELL_PROCESSES {
            let runs = lab
                .process(host, INSTANCE, name)
                .is_some_and(|process| !process.is_frozen());
            require(runs, format!("the {name} of {host} does not run"))?;
        }
    }
    Ok(cells)
}

/// Checks that every node votes in the journal, and that a writer holds the lease. Returns the writer's host.
async fn check_journal(name: &str) -> Result<Host, Box<dyn Error>> {
    let endpoints = NODES.map(|(_, host)| host.address(7100)).join(",");
    let line = format!("status --endpoints {endpoints} --journal {name} --output json");
    let (code, output, errors) = redoubt(&words_of(&line)).await;
    require(code == 0, errors)?;
    let status: Value = serde_json::from_str(&output)?;
    let nodes = status["nodes"].as_array().unwrap().iter();
    let voters = nodes.filter(|node| node["role"] == "leader" || node["role"] == "follower");
    require(
        voters.count() == NODES.len() && status["writer"]["lease"] == "held",
        output,
    )?;
    Ok(Host::named(status["writer"]["name"].as_str().unwrap()))
}

/// Requests `route` from a proxy's metrics port and returns the JSON body. Any status other than 200 is an error.
pub(super) async fn get_health(host: Host, route: &str) -> Result<Value, Box<dyn Error>> {
    let mut stream = host.tcp(&host.address(PORT + 3)).await?;
    stream
        .write_all(format!("GET {route} HTTP/1.0\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    timeout(WAIT_TIMEOUT / 10, stream.read_to_string(&mut response)).await??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    require(head.split(' ').nth(1) == Some("200"), format!("{route}: {body}"))?;
    Ok(serde_json::from_str(body)?)
}

fn require(condition: bool, error: String) -> Result<(), String> {
    condition.then_some(()).ok_or(error)
}
