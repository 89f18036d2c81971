//! Tests an instance on hosts with agents, from its declaration to its deletion.

use crate::lab::{
    A1, A2, B1, CLIENT, Event, Host, Lab, Plan, Process, WAIT_TIMEOUT, clusters, output_of, wait_for,
};
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, RedisResult};
use redoubt_tests::{REDIS_SERVER, Scrape, binary, eventually, query, try_exec};
use std::fs;
use std::process::Command;

const VIP: &str = "10.77.0.100:6379";
const PASSWORD: &str = "open sesame";

/// Declares the instance `orders` with the extra TOML `keys`. The master belongs on a1, and the replica on b1. The only journal node is on
/// a2.
fn declare(lab: &Lab, keys: &str) {
    lab.declare(&format!(
        "failback-after = '1s'
        {}
        [rules.two]
        master = 'east'
        replicas = ['west']
        [instances.orders]
        rule = 'two'
        containers = 2
        secret = 'orders'
        addresses = ['10.77.0.100/24']
        {keys}",
        clusters(&[A1, A2, B1])
    ));
}

/// Creates the instance, with TLS between all programs. Returns the operator and the agent of b1.
async fn create(lab: &Lab, keys: &str) -> (Process, Process) {
    create_with(lab, keys, &[]).await
}

/// Like [`create`], with extra flags for the operator.
async fn create_with(lab: &Lab, keys: &str, flags: &[&str]) -> (Process, Process) {
    let certs = lab.dir().join("certs");
    let cells = [A1, A2, B1].map(|host| format!("--cell={}", host.ip()));
    let mut command = Command::new(binary("redoubt"));
    output_of(
        command
            .arg("certs")
            .arg(&certs)
            .args(cells)
            .arg("--node=10.77.0.12"),
    );
    lab.write("secrets/orders", &format!("{PASSWORD}\n"));
    let node = certs.join("node-10.77.0.12").display().to_string();
    lab.write(
        "members.toml",
        &format!(
            "[members.journal-1]
        host = 'a2'
        address = '10.77.0.12:7100'
        settings = {{ cluster-cert = '{node}/cert.pem', cluster-key = '{node}/key.pem', editlog-bytes = '4MiB' }}"
        ),
    );
    declare(lab, keys);
    start_agent(lab, A1).await;
    start_agent(lab, A2).await;
    let agent = start_agent(lab, B1).await;
    let operator = start_operator(lab, "op-1", flags);
    wait_settled_on_a1(lab).await;
    (operator, agent)
}

fn credentials(lab: &Lab, owner: &str) -> [String; 4] {
    let dir = lab.dir().display();
    [
        format!("--cluster-ca={dir}/certs/ca.pem"),
        format!("--cluster-cert={dir}/certs/{owner}/cert.pem"),
        format!("--cluster-key={dir}/certs/{owner}/key.pem"),
        format!("--secrets-dir={dir}/secrets"),
    ]
}

async fn start_agent(lab: &Lab, host: Host) -> Process {
    let flags = credentials(lab, &format!("cell-{}", host.ip()));
    lab.start_agent(host, &flags.each_ref().map(String::as_str)).await
}

fn start_operator(lab: &Lab, name: &str, extra: &[&str]) -> Process {
    let [ca, cert, key, secrets] = &credentials(lab, "admin");
    let flags: [&str; 5] = [ca, cert, key, secrets, "--metrics=10.77.0.2:9100"];
    lab.start_operator(name, CLIENT, &[&flags, extra].concat())
}

async fn wait_settled_on_a1(lab: &Lab) -> Plan {
    lab.plan_until("a settled master on a1", |plan| {
        plan.settled && plan.master("orders") == Some("a1")
    })
    .await
}

async fn connect(address: &str) -> RedisResult<MultiplexedConnection> {
    let mut connection = CLIENT.connect(address).await?;
    try_exec(&mut connection, ("AUTH", PASSWORD)).await?;
    Ok(connection)
}

async fn write(word: &str) {
    eventually("a write", WAIT_TIMEOUT, || async {
        connect(VIP).await?.sadd::<_, _, ()>("words", word).await
    })
    .await;
}

async fn last_task(lab: &Lab) -> u64 {
    lab.events().await.last().unwrap().task
}

/// Waits until a task that is newer than the task `earlier` is done. An older task may have the same text, because a master on a busy
/// machine can lose its lease at any time.
async fn wait_for_task(lab: &Lab, earlier: u64, what: &str) -> Event {
    let is_done = |event: &Event| event.task > earlier && event.what == what && event.result == "done";
    lab.wait_for_event(what, is_done).await
}

async fn roll_out_a_setting(lab: &Lab, keys: &str) {
    declare(lab, &format!("{keys}\nconfig = ['hz 7']"));
    wait_settled_on_a1(lab).await;
    for host in [A1, B1] {
        // A cell's server is on loopback, behind its proxy.
        let address = if keys.is_empty() {
            "127.0.0.1:6380".to_owned()
        } else {
            host.address(6379)
        };
        let mut server = host.connect(&address).await.unwrap();
        let (hz,): (Vec<String>,) = redis::pipe()
            .cmd("AUTH")
            .arg(PASSWORD)
            .ignore()
            .cmd("CONFIG")
            .arg(&["GET", "hz"])
            .query_async(&mut server)
            .await
            .unwrap();
        assert_eq!(hz, ["hz", "7"], "on {host}");
    }
}

/// Deletes the instance while a client increments a counter, and checks that the last base has every acknowledged write.
async fn delete(lab: &Lab, keys: &str, words: &[&str]) {
    // After a handover, the old master's host keeps the address for a moment. A connection to that host breaks when the address moves.
    wait_for("the address on a1 alone", || {
        !A1.virtual_ips().is_empty() && B1.virtual_ips().is_empty()
    })
    .await;
    write(words[0]).await;
    let earlier = last_task(lab).await;
    let mut counter = connect(VIP).await.unwrap();
    let mut acknowledged: u64 = counter.incr("count", 1).await.unwrap();
    declare(lab, &format!("{keys}\ndelete = true"));
    while let Ok(count) = counter.incr("count", 1).await {
        acknowledged = count;
    }
    let deleted = wait_for_task(lab, earlier, "delete the instance").await;
    assert!(lab.settled().await.instances.is_empty());
    for host in [A1, B1] {
        // The operator does not wait for a slow agent once that agent has accepted the removal.
        wait_for("the removal of the data", || {
            !lab.workload_dir(host, "orders").exists()
        })
        .await;
        eventually("the end of the address", WAIT_TIMEOUT, || async {
            host.virtual_ips().pop().map_or(Ok(()), Err)
        })
        .await;
    }

    let bases = fs::read_dir(lab.bases_dir())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let [base] = &bases
        .filter(|name| !name.ends_with(".settings"))
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    assert!(deleted.outcome.contains(base), "{deleted:?}");
    lab.spawn(
        "base",
        CLIENT
            .command(REDIS_SERVER)
            .args(["--dbfilename", base, "--dir"])
            .arg(lab.bases_dir()),
    );
    let (mut kept, count): (Vec<String>, u64) = eventually("the base to load", WAIT_TIMEOUT, || async {
        redis::pipe()
            .smembers("words")
            .get("count")
            .query_async(&mut CLIENT.connect("127.0.0.1:6379").await?)
            .await
    })
    .await;
    kept.sort();
    assert_eq!(kept, words);
    assert!(count >= acknowledged, "the base has {count} of {acknowledged}");
}

#[tokio::test]
async fn cells_are_created_failed_over_changed_and_deleted() {
    let Some(lab) = Lab::enter() else { return };
    create(&lab, "").await;
    write("before").await;

    let earlier = last_task(&lab).await;
    A1.kill();
    let failover = wait_for_task(&lab, earlier, "demote a1, promote b1").await;
    assert!(failover.outcome.contains("b1 serves"), "{failover:?}");
    write("during").await;
    A1.heal();
    start_agent(&lab, A1).await;
    wait_settled_on_a1(&lab).await;

    let metrics = Scrape::fetch("10.77.0.2:9100").await.unwrap();
    assert_eq!(metrics.value("redoubt_operator_acting"), 1.0);
    assert!(metrics.value("redoubt_operator_tasks_total") >= 4.0);

    let tls = &credentials(&lab, "admin")[..3];
    let earlier = last_task(&lab).await;
    let mut by_hand = Command::new(binary("redoubt"));
    by_hand.args(["failover", "--journal", "orders", "--endpoints"]);
    output_of(by_hand.arg(A2.address(7100)).args(tls));
    let handover = wait_for_task(&lab, earlier, "demote a1, promote b1").await;
    assert!(
        handover.why.contains("a1 has given its lease back"),
        "{handover:?}"
    );
    wait_settled_on_a1(&lab).await;

    roll_out_a_setting(&lab, "").await;
    let create_user = || async { try_exec(&mut connect(VIP).await?, ("ACL", "SETUSER", "reports")).await };
    eventually("a new user", WAIT_TIMEOUT, create_user).await;
    delete(&lab, "", &["before", "during"]).await;
    let journals = output_of(
        Command::new(binary("redoubt"))
            .args(["journal", "list", "--endpoints", &A2.address(7100)])
            .args(tls),
    );
    assert!(
        journals.contains("operator") && !journals.contains("orders"),
        "{journals}"
    );
    restore_the_last_base(&lab, &["before", "during"]).await;
}

/// Creates the deleted instance again. The first declarations name a missing and a damaged file.
async fn restore_the_last_base(lab: &Lab, words: &[&str]) {
    let base = fs::read_dir(lab.bases_dir())
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path()
        .with_extension("rdb");
    let bytes = fs::read(&base).unwrap();
    fs::write(lab.bases_dir().join("cut.rdb"), &bytes[..bytes.len() - 4]).unwrap();
    for file in ["missing.rdb", "cut.rdb"] {
        declare(lab, &format!("restore.base = '{file}'"));
        let has_failed = |event: &Event| event.result == "failed" && event.outcome.contains(file);
        lab.wait_for_event("a failed restore", has_failed).await;
        assert!(!lab.workload_dir(A1, "orders").exists());
    }
    let earlier = last_task(lab).await;
    declare(lab, "delete = true");
    wait_for_task(lab, earlier, "delete the instance").await;

    declare(lab, &format!("restore.base = {base:?}"));
    wait_settled_on_a1(lab).await;
    let read = || async { connect(VIP).await?.smembers("words").await };
    let mut restored: Vec<String> = eventually("a read", WAIT_TIMEOUT, read).await;
    restored.sort();
    assert_eq!(restored, words);
    let users: Vec<String> = query(&mut connect(VIP).await.unwrap(), ("ACL", "USERS")).await;
    assert_eq!(users, ["default", "reports"]);
}

#[tokio::test]
async fn plain_servers_are_created_failed_over_changed_and_deleted() {
    const PLAIN: &str = "journal = false";
    let Some(lab) = Lab::enter() else { return };
    create(&lab, PLAIN).await;
    let plan = lab.run_operator_command(&["plan"]).await.unwrap();
    assert!(plan.contains("can lose acknowledged writes"), "{plan}");
    write("before").await;
    eventually("replication", WAIT_TIMEOUT, || async {
        let mut replica = connect(&B1.address(6379)).await?;
        replica.srandmember::<_, String>("words").await
    })
    .await;

    // A master that restarts without its data must not wipe its replica.
    let earlier = last_task(&lab).await;
    A1.kill();
    fs::remove_dir_all(lab.workload_dir(A1, "orders").join("data")).unwrap();
    A1.heal();
    start_agent(&lab, A1).await;
    wait_for_task(&lab, earlier, "demote a1, promote b1").await;
    wait_settled_on_a1(&lab).await;

    // A master that was cut off is demoted when it returns.
    let mut stale = connect(&A1.address(6379)).await.unwrap();
    A1.silence();
    write("during").await;
    A1.heal();
    wait_settled_on_a1(&lab).await;
    assert!(stale.sadd::<_, _, ()>("words", "stale").await.is_err());

    lab.write("secrets/next", "another password");
    let keys = &format!("{PLAIN}\nsecond-secret = 'next'");
    roll_out_a_setting(&lab, keys).await;
    let mut master = CLIENT.connect(&A1.address(6379)).await.unwrap();
    try_exec(&mut master, ("AUTH", "another password")).await.unwrap();
    delete(&lab, keys, &["before", "during"]).await;
}

#[tokio::test]
async fn a_task_survives_crashes_of_operator_and_agent_and_runs_once() {
    const TASK: &str = "deploy 1 container to b1";
    let Some(lab) = Lab::enter() else { return };
    // With the default tries, the task would fail after two seconds, and the operator would begin another.
    let patience = ["--command-tries=100", "--command-time-limit=1h"];
    let (operator, agent) = create_with(&lab, "", &patience).await;
    let earlier = last_task(&lab).await;

    // The task stays open while the agent can't store it.
    let (records, moved_records) = (lab.agent_dir(B1).join("records"), lab.dir().join("away"));
    fs::rename(&records, &moved_records).unwrap();
    declare(&lab, "config = ['hz 7']");
    let is_open = |plan: &Plan| {
        plan.notes
            .iter()
            .any(|note| note.to_string().contains(&format!("under way: {TASK}")))
    };
    lab.plan_until("an open task", is_open).await;
    operator.kill().await;
    agent.kill().await;
    // No operator runs, so the store can't change. The wait only covers a `plan` that fails to read it in time.
    lab.plan_until("the task after the crashes", is_open).await;

    fs::rename(&moved_records, &records).unwrap();
    start_agent(&lab, B1).await;
    let successor = start_operator(&lab, "op-2", &[]);
    wait_settled_on_a1(&lab).await;

    let mut events = lab.events().await;
    events.retain(|event| event.task > earlier && event.what == TASK);
    let [event] = &events[..] else {
        panic!("{events:#?}")
    };
    assert_eq!((event.operator.as_str(), event.result.as_str()), ("op-2", "done"));
    assert!(successor.log().contains(&format!("resuming: {TASK}")));
}

#[tokio::test]
async fn foreign_servers_and_undeclared_instances_are_left_alone() {
    let Some(lab) = Lab::enter() else { return };
    let (operator, _) = create(&lab, "").await;
    lab.spawn(
        "foreign",
        B1.command(REDIS_SERVER)
            .args(["--port", "7000", "--protected-mode", "no"]),
    );
    let mut foreign = eventually("a foreign server", WAIT_TIMEOUT, || {
        CLIENT.connect("10.77.0.21:7000")
    })
    .await;
    let () = foreign.set("precious", 1).await.unwrap();

    // Remove `orders` from the file. Declare one new instance with the address of `orders`, and another with the foreign server's port.
    lab.declare(&format!(
        "{}
        [rules]
        two = {{ master = 'east', replicas = ['west'] }}
        [instances]
        cache = {{ rule = 'two', containers = 2, port = 7000, journal = false, allow-no-password = true }}
        carts = {{ rule = 'two', containers = 1, port = 8000, addresses = ['10.77.0.100/24'], allow-no-password = true }}",
        clusters(&[A1, A2, B1])
    ));
    for line in [
        "orders: it is missing from the declaration and keeps running",
        "carts: no cell serves yet; instance orders still has the address 10.77.0.100",
        "the server at this address does not belong to the instance",
        "cache: start the ended processes on b1",
    ] {
        operator.wait_for_log(line).await;
    }
    assert_eq!(foreign.incr("precious", 1).await, Ok(2));
    for host in [A1, A2] {
        assert!(!lab.workload_dir(host, "carts").exists());
    }
    write("still served").await;
}

/// Starts an agent on a1, which runs the journal node too, and an operator. `orders` has one container.
async fn start_on_one_host(lab: &Lab) -> [Process; 2] {
    lab.write_members(&[("journal-1", A1)]);
    declare_on_one_host(lab, "config = ['maxmemory 50mb']");
    [
        lab.start_agent(A1, &[]).await,
        lab.start_operator("op-1", CLIENT, &[]),
    ]
}

fn declare_on_one_host(lab: &Lab, keys: &str) {
    let instance = "[rules.one]\nmaster = 'east'\n[instances.orders]\nrule = 'one'\ncontainers = 1\nallow-no-password = true";
    lab.declare(&format!("{}{instance}\n{keys}", clusters(&[A1])));
}

#[tokio::test]
async fn a_wrong_setting_is_named_and_changes_nothing() {
    const REFUSAL: &str = "a1 refuses the settings, so nothing changes there: config line 1 (maxmemmory)";
    let Some(lab) = Lab::enter() else { return };
    let _processes = start_on_one_host(&lab).await;
    wait_settled_on_a1(&lab).await;
    assert!(
        lab.operator_output(&["plan", "--exit-code"])
            .await
            .status
            .success()
    );
    let record = || fs::read(lab.agent_dir(A1).join("records/orders.json")).unwrap();
    let before = record();

    declare_on_one_host(&lab, "config = ['maxmemmory 100mb']");
    let is_refused = |event: &Event| event.result == "failed" && event.outcome.contains(REFUSAL);
    lab.wait_for_event("the refusal", is_refused).await;
    let output = lab.operator_output(&["plan", "--exit-code"]).await;
    assert_eq!(output.status.code(), Some(3));
    let plan = lab.run_operator_command(&["plan"]).await.unwrap();
    for line in [
        "orders: change: config maxmemmory: (not set) -> 100mb",
        "orders: change: config maxmemory: 50mb -> (not set)",
        "orders: this change restarts the master, and no replica can take over",
        REFUSAL,
    ] {
        assert!(plan.contains(line), "{plan}");
    }
    assert_eq!(record(), before);
}

#[tokio::test]
async fn an_instance_that_would_expose_its_data_or_a_password_is_not_created() {
    let Some(lab) = Lab::enter() else { return };
    let [_agent, operator] = start_on_one_host(&lab).await;
    declare_on_one_host(
        &lab,
        "[instances]
        open = { rule = 'one', containers = 1, port = 7000 }
        shown = { rule = 'one', containers = 1, port = 8000, secret = 's', config = ['user app on >hunter2'] }
        valid = { rule = 'one', containers = 1, port = 9000, allow-no-password = true }",
    );
    operator.wait_for_log("open: its declaration is refused").await;
    lab.plan_until("the valid instance", |plan| plan.master("valid").is_some())
        .await;
    let plan = lab.run_operator_command(&["plan"]).await.unwrap();
    for (name, key) in [
        ("open", "allow-no-password"),
        ("shown", "allow-readable-passwords"),
    ] {
        let refusal = format!("`{key} = true`), so it is not created");
        assert!(plan.contains(&refusal), "{plan}");
        assert!(!lab.workload_dir(A1, name).exists());
    }
}

#[tokio::test]
async fn a_failed_start_is_a_failed_task() {
    let Some(lab) = Lab::enter() else { return };
    // No check can find that another program has the server's port.
    let _taken = A1.run_in_network(|| std::net::TcpListener::bind("127.0.0.1:6380").unwrap());
    let _processes = start_on_one_host(&lab).await;
    for kind in ["deploy", "revive"] {
        let has_failed = |event: &Event| {
            let is_task = event.subject == "orders" && event.kind == kind;
            is_task && event.result == "failed" && event.outcome.contains("a1 did not start: server exited")
        };
        lab.wait_for_event("a failed start", has_failed).await;
    }
}
