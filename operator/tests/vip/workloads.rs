//! Tests the virtual IPs that belong to workloads. The last test runs a real operator. The other tests act as the operator themselves.

use super::*;
use crate::lab::{A1, A2, A3, B1, WEST, clusters};
use redoubt_agent::Agents;
use redoubt_env::Env;
use redoubt_executor::{Executor, Weight};
use redoubt_store::Lease;
use redoubt_workload::{Action, Address, Cell, Kind, Server, Site, Token, Workload, master_key};

async fn perform(host: Host, task: u64, action: Action) {
    let env = Env::real();
    let executor = Executor::new(&env, &Default::default()).unwrap();
    let agents = Agents::new(&env, &executor, &Default::default(), &Default::default()).unwrap();
    let site = agents.site(host.name, &host.agent_address());
    site.perform(Token { epoch: 1, task }, Weight::Normal, &action)
        .await
        .unwrap();
}

fn server() -> Server {
    let address = |ip: &str, prefix| Address {
        ip: ip.parse().unwrap(),
        prefix,
    };
    Server {
        port: 6379,
        config: Vec::new(),
        secret: None,
        addresses: vec![address(IPS[0], 24), address(IPS[1], 64)],
        endpoints: ENDPOINTS.split(',').map(str::to_owned).collect(),
    }
}

fn apply(kind: Kind) -> Action {
    Action::Apply(Workload {
        name: "orders".to_owned(),
        containers: 1,
        kind,
    })
}

#[tokio::test]
async fn a_cells_address_is_added_and_removed_with_its_workload() {
    let Some(lab) = Lab::enter() else { return };
    raise_priority();
    let nodes = start_journal(&lab).await;
    redoubt("journal create orders");
    let agent = lab.start_supervised_agent(A1, &[]).await;
    let cell = Cell {
        server: server(),
        proxy: Default::default(),
        replay: Default::default(),
    };
    perform(A1, 1, apply(Kind::Cell(cell))).await;
    wait_until_held_by(&[A1], "the deployment").await;
    reply(ADDRESSES[0], "SET key value").await;

    agent.kill().await;
    lab.start_agent(A1, &[]).await;
    wait_until_held_by(&[A1], "a crash of the agent").await;
    assert_eq!(reply(ADDRESSES[1], "GET key").await, "value");

    // Restart the nodes while this test locks their `journals` directories. The nodes then accept connections, but can't open their named
    // journals.
    let monitor = Monitor::start(&lab, A1).await;
    futures_util::future::join_all(nodes.iter().map(Process::stop)).await;
    let _locks = WEST.map(|host| {
        let (env, journals) = (Env::real(), lab.dir().join(format!("node-{host}/journals")));
        env.files().create_dir(&journals).unwrap();
        env.files().lock_dir(&journals).unwrap()
    });
    for node in WEST.map(|host| start_node(&lab, host)) {
        node.wait_for_log("no named journal can be opened yet").await;
    }
    tokio::time::sleep(LONGER_THAN_A_LIFETIME).await;
    monitor.assert_nothing_was_removed();

    let workload = "orders".to_owned();
    perform(A1, 2, Action::Remove { workload }).await;
    wait_until_held_by(&[], "the removal").await;
}

#[tokio::test]
async fn a_plain_servers_address_follows_the_operators_store() {
    let Some(lab) = Lab::enter() else { return };
    start_journal(&lab).await;
    for host in [A1, A2] {
        lab.start_agent(host, &[]).await;
        perform(host, 1, apply(Kind::Plain(server()))).await;
    }
    let (env, nodes) = (Env::real(), client());
    let lease = eventually("the lease", WAIT_TIMEOUT, || {
        Lease::acquire(&env, &nodes, "test", WAIT_TIMEOUT)
    })
    .await;
    let appoint = |host: Host| lease.commit(vec![(master_key("orders"), Some(host.to_string()))]);
    appoint(A1).await.unwrap();
    wait_until_held_by(&[A1], "the first appointment").await;
    for address in ADDRESSES {
        assert!(reply(address, "INFO server").await.contains("tcp_port:6379"));
    }

    let monitor = Monitor::start(&lab, A1).await;
    A1.silence();
    B1.silence();
    wait_until_held_by(&[], "the loss of the master's host and a node").await;
    appoint(A2).await.unwrap();
    wait_until_held_by(&[A2], "the second appointment").await;
    wait_for_announcement(A2).await;

    // The former master's agent must not act on its old copy of the store.
    let log = || std::fs::read_to_string(lab.dir().join("agent-a1.log")).unwrap();
    let (logged, changes) = (log().len(), monitor.0.log().matches(IPS[0]).count());
    A1.heal();
    wait_for("the news on a1", || log()[logged..].contains("elsewhere")).await;
    assert_eq!(monitor.0.log().matches(IPS[0]).count(), changes);
}

#[tokio::test]
async fn the_master_moves_to_a_host_that_can_hold_the_address() {
    let Some(lab) = Lab::enter() else { return };
    for host in [A1, A3] {
        lab.start_agent(host, &[]).await;
    }
    let flags = format!(
        "--name a2 --dir a2 --allow-plaintext --listen {}",
        A2.agent_address()
    );
    let mut unprivileged = A2.command("setpriv");
    unprivileged
        .args(["--bounding-set=-net_admin", "--inh-caps=-net_admin"])
        .arg(binary("redoubt-agent"));
    lab.spawn("agent-a2", unprivileged.args(flags.split(' ')));
    lab.write_members(&[("journal-1", A1)]);
    let instance = "[rules.east]\nmaster = 'east'\nreplicas = []\n\
                    [instances.orders]\nrule = 'east'\ncontainers = 3\njournal = false\nallow-no-password = true\n\
                    addresses = ['10.77.0.100/24', 'fd77::100/64']";
    lab.declare(&format!("down-after = '2s'\n{}{instance}", clusters(&EAST)));
    lab.start_operator("op-1", CLIENT, &[]);
    let plan = lab
        .plan_until("a standby's problem", |plan| {
            format!("{:?}", plan.notes).contains("without CAP_NET_ADMIN")
                && matches!(plan.master("orders"), Some("a1" | "a3"))
        })
        .await;
    assert!(!plan.settled);

    let master = Host::named(plan.master("orders").unwrap());
    master.run_ip(&format!("address delete {}/64 dev eth0", master.ipv6()));
    wait_until_held_by(&[if master == A1 { A3 } else { A1 }], "the loss of IPv6").await;
}
