//! Tests an instance with shards on hosts with agents, from its declaration to its deletion.

use crate::lab::{A1, A2, CLIENT, Host, Lab, WAIT_TIMEOUT, clusters, wait_for};
use redis::{Cmd, RedisResult, Value};
use redoubt_tests::eventually;
use std::fs;

const KEYS: usize = 60;

fn declare(lab: &Lab, keys: &str) {
    lab.declare(&format!(
        "rules.one.master = 'east'
        {}
        [instances.orders]
        rule = 'one'
        containers = 2
        secret = 'orders'
        archive = '{}/archive'
        replay.archive-every = '1s'
        {keys}",
        clusters(&[A1, A2]),
        lab.dir().display()
    ));
}

async fn send(address: &str, command: &Cmd) -> RedisResult<Value> {
    let mut connection = CLIENT.connect(address).await?;
    redis::cmd("AUTH")
        .arg("sesame")
        .exec_async(&mut connection)
        .await?;
    command.query_async(&mut connection).await
}

/// Sends a command to the first shard, and follows a redirection.
async fn call(command: Cmd) -> Value {
    eventually("a reply", WAIT_TIMEOUT, || async {
        let reply = send(&A1.address(6379), &command).await;
        match reply.as_ref().err().and_then(|error| error.redirect_node()) {
            Some((address, _)) => send(address, &command).await,
            None => reply,
        }
    })
    .await
}

/// Waits until the instance is as declared. Checks that it has all keys, and that they are spread over `shards` shards.
async fn check_keys(lab: &Lab, shards: usize) {
    let plan = lab.settled().await;
    for key in 0..KEYS {
        assert_eq!(
            call(Cmd::get(key)).await,
            Value::BulkString(key.to_string().into())
        );
    }
    let mut sizes = Vec::<usize>::new();
    for instance in &plan.instances {
        let size = send(instance["address"].as_str().unwrap(), &redis::cmd("DBSIZE")).await;
        sizes.push(redis::from_redis_value_ref(&size.unwrap()).unwrap());
    }
    assert_eq!(
        (sizes.len(), sizes.iter().sum(), sizes.contains(&0)),
        (shards, KEYS, false),
        "{sizes:?}"
    );
}

/// This test takes more than 10 s, because the operator watches each of three rounds of starts for 2 s, and moves 11,000 slots.
#[tokio::test]
async fn a_dataset_keeps_its_keys_while_it_grows_fails_over_and_shrinks() {
    let Some(lab) = Lab::enter() else { return };
    lab.write("secrets/orders", "sesame\n");
    let secrets = format!("--secrets-dir={}/secrets", lab.dir().display());
    for host in [A1, A2] {
        lab.start_agent(host, &[&secrets]).await;
    }
    lab.write_members(&[("journal-1", A1)]);
    declare(&lab, "shards = 2");
    let operator = lab.start_operator("op-1", CLIENT, &[]);
    for key in 0..KEYS {
        assert_eq!(call(Cmd::set(key, key)).await, Value::Okay);
    }

    declare(&lab, "");
    operator
        .wait_for_log("the setting `shards` can't be added to an instance, or removed")
        .await;

    declare(&lab, "shards = 3");
    operator.wait_for_log("slots from orders-1 to orders-3").await;
    operator.stop().await;
    lab.start_operator("op-2", CLIENT, &[]);
    check_keys(&lab, 3).await;

    let master = Host::named(lab.settled().await.master("orders-3").unwrap());
    lab.process(master, "orders-3", "server").unwrap().kill().await;
    declare(&lab, "shards = 2");
    check_keys(&lab, 2).await;
    let is_removed = || {
        [A1, A2]
            .iter()
            .all(|host| !lab.workload_dir(*host, "orders-3").exists())
    };
    wait_for("the removal of the third shard's cells", is_removed).await;

    declare(&lab, "shards = 2\ndelete = true");
    assert!(lab.settled().await.instances.is_empty());
    let files = fs::read_dir(lab.bases_dir())
        .unwrap()
        .map(|file| file.unwrap().path());
    assert_eq!(
        files
            .filter(|path| path.extension() == Some("rdb".as_ref()))
            .count(),
        3
    );
    assert!(lab.events().await.iter().all(|event| event.subject != "orders"));
}
