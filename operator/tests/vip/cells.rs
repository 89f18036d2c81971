//! Tests that the virtual IP follows the journal's writer. The tests start the cells themselves, without an operator.

use super::*;
use crate::lab::{A1, A2, B1, WEST};
use redoubt_tests::{CellPlan, Launcher, on_path};

/// Twice the default lease, so that an overloaded machine does not cause an unplanned failover.
const LEASE: Duration = Duration::from_secs(3);

/// Starts a cell and its agent, and returns the agent.
pub(super) async fn start_cell(lab: &Lab, host: Host, agent_flags: &[&str]) -> Process {
    let mut plan = CellPlan::at(host.name, ENDPOINTS, [6379, 7201, 7301]);
    plan.description.advertise = Some(host.address(6379));
    let launcher = Launcher::new(lab.dir().join(format!("cell-{host}"))).ip("[::]");
    let enter = format!("{} netns exec {host}", on_path("ip").display());
    let mut cell = launcher.namespace(&enter).cell(plan);
    cell.proxy
        .add_flags(&format!("--lease-ms {} --has-virtual-ip", LEASE.as_millis()));
    cell.start_processes();
    // The processes end with the lab.
    std::mem::forget(cell);
    reply(&host.address(6379), "SET started yes").await;
    start_agent(lab, host, agent_flags).await
}

async fn start_agent(lab: &Lab, host: Host, flags: &[&str]) -> Process {
    let shared = [&virtual_ip_flag("journal:default"), "--endpoints", ENDPOINTS];
    lab.start_agent(host, &[&shared, flags].concat()).await
}

pub(super) async fn wait_for_writer(host: Host) {
    let client = client();
    eventually("a takeover", WAIT_TIMEOUT, || async {
        match client.describe(WAIT_TIMEOUT).await.unwrap().writer.holder_name {
            name if name == host.name => Ok(()),
            name => Err(name),
        }
    })
    .await;
}

#[tokio::test]
async fn the_address_follows_the_writer() {
    let Some(lab) = Lab::enter() else { return };
    start_journal(&lab).await;
    start_cell(&lab, A1, &[]).await;
    start_cell(&lab, A2, &[]).await;
    wait_until_held_by(&[A1], "the start").await;
    reply(ADDRESSES[0], "SET key value").await;
    assert_eq!(reply(ADDRESSES[1], "GET key").await, "value");

    let client = client();
    eventually("a fit standby", WAIT_TIMEOUT, || {
        client.hand_over(Some("a2"), WAIT_TIMEOUT)
    })
    .await;
    wait_for_writer(A2).await;
    wait_until_held_by(&[A2], "a handover").await;
    wait_for_announcement(A2).await;

    // The connections from a2 to the nodes stay open, but no packet arrives on them.
    A2.silence();
    wait_for_writer(A1).await;
    wait_until_held_by(&[A1], "a takeover from a silent host").await;
    wait_for_announcement(A1).await;
    for address in ADDRESSES {
        assert_eq!(reply(address, "GET key").await, "value");
    }
}

#[tokio::test]
async fn the_address_stays_until_another_host_may_have_taken_over() {
    let Some(lab) = Lab::enter() else { return };
    raise_priority();
    let nodes = start_journal(&lab).await;
    start_cell(&lab, A1, &[]).await;
    wait_until_held_by(&[A1], "the start").await;
    let monitor = Monitor::start(&lab, A1).await;
    let mut connection = CLIENT.connect(ADDRESSES[0]).await.unwrap();

    let leader = client().describe(WAIT_TIMEOUT).await.unwrap().leader;
    let is_leader = |host: &Host| Some(host.address(7100)) == leader;
    let leader = WEST.into_iter().find(is_leader).unwrap();
    leader.freeze();
    let (written, ()) = tokio::join!(call(&mut connection, "SET key value"), tokio::time::sleep(LEASE));
    written.unwrap();
    monitor.assert_nothing_was_removed();

    leader.thaw();
    futures_util::future::join_all(nodes.iter().map(Process::stop)).await;
    tokio::time::sleep(LONGER_THAN_A_LIFETIME.max(LEASE)).await;
    for host in WEST {
        start_node(&lab, host);
    }
    wait_for_writer(A1).await;
    assert_eq!(call(&mut connection, "GET key").await.unwrap(), "value");
    monitor.assert_nothing_was_removed();

    // One node still names a1 as the writer. But a1 can't reach the other two nodes, and they could appoint another writer.
    let others = || WEST.into_iter().filter(|host| *host != B1);
    others().for_each(Host::silence);
    wait_until_held_by(&[], "the loss of a majority, with a lease of 3 s").await;
    others().for_each(Host::heal);
    wait_until_held_by(&[A1], "its return").await;
}

#[tokio::test]
async fn a_client_at_the_wrong_host_is_never_served_old_data() {
    let Some(lab) = Lab::enter() else { return };
    start_journal(&lab).await;
    let agent = start_cell(&lab, A1, &["--leave-addresses"]).await;
    start_cell(&lab, A2, &[]).await;
    wait_until_held_by(&[A1], "the start").await;
    // The worst case: the virtual IP stays on a1 because a1's agent is stopped, and the client ignores announcements that the IP has moved.
    agent.stop().await;
    point_client_at(A1, "permanent");
    let mut earlier = CLIENT.connect(ADDRESSES[0]).await.unwrap();
    call(&mut earlier, "SET key old").await.unwrap();

    // Cut a1 off from the journal's nodes. The client still reaches a1, but a1 can't learn that another cell has become the writer.
    A1.run_ip("route add blackhole 10.77.0.20/30");
    wait_for_writer(A2).await;
    wait_until_held_by(&[A1, A2], "a takeover during maintenance").await;
    reply(&A2.address(6379), "SET key new").await;
    let mut server = A1.connect("127.0.0.1:7201").await.unwrap();
    assert_eq!(call(&mut server, "GET key").await.unwrap(), "old");
    let later = async { call(&mut CLIENT.connect(ADDRESSES[1]).await?, "GET key").await };
    let healing = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        A1.run_ip("route delete blackhole 10.77.0.20/30");
    };
    let (earlier, later, ()) = tokio::join!(call(&mut earlier, "GET key"), later, healing);
    for read in [earlier, later] {
        assert!(matches!(read.as_deref(), Ok("new") | Err(_)), "{read:?}");
    }

    // Now a1 forwards the client to the new master.
    for address in ADDRESSES {
        assert_eq!(reply(address, "GET key").await, "new");
    }
    assert_eq!(CLIENT.neighbour(IPS[0]), Some(A1));
    start_agent(&lab, A1, &[]).await;
    wait_until_held_by(&[A2], "the end of maintenance").await;
}
