//! Tests the members file with real journal nodes and a real etcd. The planner's table-driven tests are in `operator/lib/members`.

mod edits;
mod service;

use crate::lab::{A1, A2, A3, CLIENT, EAST, Event, Host, Lab, WAIT_TIMEOUT, clusters, output_of};
use redoubt_agent::Agents;
use redoubt_env::Env;
use redoubt_env::planted::patience;
use redoubt_executor::{Executor, ExecutorFlags, Failure};
use redoubt_members::{Outcome, Plan, Quorum, Service, Step};
use redoubt_security::{ClusterTls, Reloads};
use redoubt_tests::{binary, ensure, eventually};
use redoubt_workload::{Fleet, Token};
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PLAN_PAUSE: Duration = Duration::from_millis(200);

#[tokio::test]
async fn two_operators_bootstrap_one_journal_and_a_third_finishes_it() {
    let Some(lab) = Lab::enter() else { return };
    let start = |host: Host, dir: &str| {
        let mut node = host.command(binary("redoubt-journal"));
        node.arg("--allow-plaintext");
        lab.spawn(
            host.name,
            node.args(["--name", host.name, "--listen", &host.address(7100), "--dir", dir]),
        )
    };
    let text = EAST
        .map(|host| format!("[members.{host}]\naddress = '{}'\n", host.address(7100)))
        .concat();
    lab.write("members.toml", &text);
    let nodes = EAST.map(|host| start(host, host.name));
    let fresh = || quorum(&lab, Service::Journal, &[]);
    let (mut first, mut second) = (fresh(), fresh());
    let is_step = |plan: &Plan| matches!(plan, Plan::Take { .. });
    let (plan, _) = tokio::join!(plan_until(&mut first, is_step), plan_until(&mut second, is_step));
    let Plan::Take { step, .. } = plan else {
        unreachable!()
    };
    assert!(!step.needs_lease());
    for (host, node) in EAST.iter().zip(&nodes) {
        node.freeze();
        let mut copy = Command::new("cp");
        copy.args(["-a", host.name, &format!("{host}-empty")]);
        output_of(copy.current_dir(lab.dir()));
        node.thaw();
    }
    tokio::join!(
        take_step(&mut first, &step, Token::NONE),
        take_step(&mut second, &step, Token::NONE)
    );
    tokio::join!(settle(&mut first), settle(&mut second));
    let founders = service::voters(Service::Journal, &first.endpoints()).await;

    // Recreate the state of a bootstrap that was interrupted after its first node. That node knows its cluster, and has committed nothing.
    for node in nodes {
        node.kill().await;
    }
    fs::copy(lab.dir().join("a1/identity"), lab.dir().join("a1-empty/identity")).unwrap();
    let _nodes = EAST.map(|host| start(host, &format!("{host}-empty")));
    let mut third = fresh();
    assert_eq!(third.perform(&step, Token::NONE).await.unwrap(), Outcome::Skipped);
    assert!(settle(&mut third).await[0].starts_with("finish the bootstrap"));
    let voters = service::voters(Service::Journal, &third.endpoints()).await;
    assert_eq!(voters, founders);

    // Truncate the members file. One readable address is enough to find all members.
    lab.write("members.toml", &text[..text.len() / 2]);
    eventually("all endpoints", WAIT_TIMEOUT, || async {
        let mut fourth = fresh();
        assert!(matches!(fourth.plan().await, Plan::Refuse(why) if why.contains("line 4")));
        let expected = EAST.map(|host| host.address(7100));
        ensure(fourth.endpoints() == expected, "no quorum")
    })
    .await;
}

#[tokio::test]
async fn the_operator_corrects_restarts_and_replaces_journal_nodes() {
    let Some(lab) = Lab::enter() else { return };
    for host in EAST {
        lab.start_agent(host, &[]).await;
    }
    lab.declare(&clusters(&EAST));
    lab.write_members(&[("j1", A1), ("j2", A2), ("j3", A3)]);
    let text = fs::read_to_string(lab.dir().join("members.toml")).unwrap();
    lab.plan_until("the first step", |plan| {
        plan.tasks.iter().any(|task| task["what"] == "start j1 on a1")
    })
    .await;

    // In the first version of the file that the operator reads, j3 has an address that does not belong to j3's host.
    let wrong = text.replace(&A3.address(7100), &CLIENT.address(7100));
    lab.write("members.toml", &wrong);
    lab.start_operator("op-1", CLIENT, &[]);
    let mut observer = quorum(&lab, Service::Journal, &EAST);
    plan_until(&mut observer, mentions("assign requested address")).await;
    lab.write("members.toml", &text);
    lab.settled().await;
    let endpoints = EAST.map(|host| host.address(7100));
    let founders = service::voters(Service::Journal, &endpoints).await;

    lab.write("members.toml", &format!("hung-after = '1s'\n{text}"));
    let hung = lab.process(A2, "j2", "node").unwrap();
    hung.freeze();
    hung.wait_for_exit().await;
    lab.write("members.toml", &text);
    plan_until(&mut observer, is_settled).await;
    assert_eq!(service::voters(Service::Journal, &endpoints).await, founders);

    // Damage j1's copy of the operator's own journal, so that it fails to open. The copy stays closed even after the damage is repaired.
    let node = lab.process(A1, "j1", "node").unwrap();
    let journals = fs::read_dir(lab.workload_dir(A1, "j1").join("data/journals")).unwrap();
    let identity = journals
        .map(|entry| entry.unwrap().path().join("identity"))
        .find(|path| path.exists())
        .unwrap();
    let intact = fs::read(&identity).unwrap();
    fs::write(&identity, "damaged").unwrap();
    node.kill().await;
    node.wait_for_log("closed on this node until the node restarts")
        .await;
    fs::write(&identity, intact).unwrap();
    let node = lab.process(A1, "j1", "node").unwrap();
    plan_until(&mut observer, mentions("journal operator is closed on j1")).await;
    lab.write("members.toml", &format!("hung-after = '1s'\n{text}"));
    node.wait_for_exit().await;
    lab.write("members.toml", &text);
    plan_until(&mut observer, is_settled).await;

    lab.write("members.toml", &format!("replace-after = '2s'\n{text}"));
    let damaged = lab.process(A3, "j3", "node").unwrap();
    let data = lab.workload_dir(A3, "j3").join("data");
    damaged.freeze();
    fs::rename(&data, lab.dir().join("lost")).unwrap();
    fs::write(&data, "not a directory").unwrap();
    damaged.kill().await;
    eventually("a new directory", WAIT_TIMEOUT, || async { fs::read_dir(&data) }).await;
    lab.write("members.toml", &text);
    plan_until(&mut observer, is_settled).await;
    let voters = service::voters(Service::Journal, &endpoints).await;
    assert_eq!(voters[..2], founders[..2]);
    assert_ne!(voters[2].id, founders[2].id);

    lab.write("members.toml", "");
    lab.plan_until("the refusal", |plan| {
        format!("{:?}", plan.notes).contains("it lists no members")
    })
    .await;
    let is_removal = |event: &Event| event.what == "remove j3 from the members";
    assert!(lab.events().await.iter().any(is_removal));
}

#[tokio::test]
async fn etcd_runs_with_tls_and_a_wiped_founder_creates_no_new_cluster() {
    let Some(lab) = Lab::enter() else { return };
    lab.start_agent(A1, &[]).await;
    let (certs, ip) = (lab.dir().join("certs"), A1.ip().to_string());
    let mut command = Command::new(binary("redoubt"));
    output_of(command.arg("certs").arg(&certs).args(["--node", &ip]));
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| certs.join(format!("node-{ip}/{name}.pem")));
    let text = format!(
        "tls = {{ ca = {ca:?}, cert = {cert:?}, key = {key:?} }}
         settings = {{ trusted-ca-file = {ca:?}, cert-file = {cert:?}, key-file = {key:?}, client-cert-auth = true }}
         members.e1 = {{ host = 'a1', address = '{ip}:2380', client = 'https://{ip}:2379' }}"
    );
    lab.write("etcd-members.toml", &text);
    let mut quorum = quorum(&lab, Service::Etcd, &[A1]);
    assert_eq!(
        settle(&mut quorum).await,
        [
            "bootstrap etcd with e1 on a1",
            "seal e1 on a1",
            "restart e1 on a1"
        ]
    );

    let founder = lab.process(A1, "e1", "etcd").unwrap();
    let data = lab.workload_dir(A1, "e1").join("data");
    founder.freeze();
    fs::rename(&data, lab.dir().join("lost")).unwrap();
    founder.kill().await;
    founder.wait_for_log("cannot fetch cluster info").await;
    assert!(!data.join("member/wal").exists());
}

#[tokio::test]
async fn the_file_is_used_only_after_two_reads_are_equal() {
    let Some(lab) = Lab::enter() else { return };
    lab.write("members.toml", "count = 3\n");
    let mut quorum = quorum(&lab, Service::Journal, &[]);
    let write = async { lab.write("members.toml", "count = 3\n[members") };
    let (plan, _) = futures_util::join!(quorum.plan(), write);
    assert!(
        matches!(&plan, Plan::Wait(why) if why.ends_with("is being written")),
        "{plan:?}"
    );
    assert!(matches!(quorum.plan().await, Plan::Refuse(why) if why.contains("line 2")));
}

fn file_name(service: Service) -> &'static str {
    match service {
        Service::Journal => "members.toml",
        Service::Etcd => "etcd-members.toml",
    }
}

/// Returns a `Quorum`, set up as in an operator that has these hosts.
fn quorum(lab: &Lab, service: Service, hosts: &[Host]) -> Quorum {
    let (env, tls) = (Env::real(), ClusterTls::default());
    let executor = Executor::new(&env, &ExecutorFlags::default()).unwrap();
    let agents = Agents::new(&env, &executor, &tls, &Reloads::default()).unwrap();
    let fleet = Fleet::new(&env);
    for host in hosts {
        fleet.insert(host.name, Arc::new(agents.site(host.name, &host.agent_address())));
    }
    let file = lab.dir().join(file_name(service));
    Quorum::new(&env, &executor, &fleet, service, &file)
}

fn is_settled(plan: &Plan) -> bool {
    *plan == Plan::Settled
}

fn mentions(text: &str) -> impl Fn(&Plan) -> bool {
    move |plan| format!("{plan:?}").contains(text)
}

/// Makes plans until a plan meets the condition, and returns that plan.
async fn plan_until(quorum: &mut Quorum, mut condition: impl FnMut(&Plan) -> bool) -> Plan {
    let began = Instant::now();
    loop {
        let plan = quorum.plan().await;
        if condition(&plan) {
            return plan;
        }
        assert!(
            began.elapsed() < patience(WAIT_TIMEOUT),
            "the plan is still {plan:?}"
        );
        tokio::time::sleep(PLAN_PAUSE).await;
    }
}

/// Takes a step, and returns false if it was skipped. A step is tried only once, so after a timeout the caller must plan again, as an
/// operator does.
async fn take_step(quorum: &mut Quorum, step: &Step, token: Token) -> bool {
    let result = quorum.perform(step, token).await;
    println!("{step}: {result:?}");
    assert!(!matches!(result, Err(Failure::Refused(_))));
    !matches!(result, Ok(Outcome::Skipped))
}

/// Takes steps until none is left, and returns them.
async fn settle(quorum: &mut Quorum) -> Vec<String> {
    let mut steps = Vec::new();
    for task in 1..20 {
        let plan = plan_until(quorum, |plan| matches!(plan, Plan::Settled | Plan::Take { .. })).await;
        let Plan::Take { step, .. } = plan else {
            return steps;
        };
        if take_step(quorum, &step, Token { epoch: 1, task }).await {
            steps.push(step.to_string());
        }
    }
    panic!("the steps do not end: {steps:?}");
}
