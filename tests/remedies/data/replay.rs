//! A replay's own warnings.

use super::{restart_replays, send, send_to_master, write_file};
use crate::deployment::{Deployment, Mode};
use redoubt_tests::sharded::{CellOptions, Process};
use redoubt_tests::{Authority, Server, free_address};

#[tokio::test]
#[ignore = "waits until the loops have failed for some seconds"]
async fn a_refused_replica_and_a_missing_target_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let file = write_file(&dir, "password", "secret");
    restart_replays(&mut deployment, |replay| {
        replay.set_flag("--listen-password-file", &file)
    })
    .await;
    let problem = deployment
        .wait_for("task_fails", "password is missing or wrong")
        .await;
    for cell in &deployment.cells {
        send(
            cell.server_port,
            "",
            &problem.quoted("CONFIG SET").replace("PASSWORD", "secret"),
        )
        .await;
    }
    deployment.wait_until_well().await;

    let (endpoints, journal) = (deployment.nodes.endpoints(), &deployment.journal);
    let line = format!(
        "--endpoints {endpoints} --journal {journal} --name copy --into redis://{}",
        free_address()
    );
    let mut replay = Process::new("redoubt-replay", &line, dir.path().join("log"));
    replay.start();
    let problem = deployment
        .wait_for("task_fails", "can't write to its target")
        .await;
    let target = Server::start(&[]).await;
    replay.set_flag(
        &format!("--{}", problem.quoted("into")),
        format!("redis://{}", target.address()),
    );
    replay.restart().await;
    send_to_master(&deployment, "", "SET k v").await;
    deployment.wait_until_well().await;
}

#[tokio::test]
async fn a_replay_s_certificate_is_renewed_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "replicas");
    let (cert, key) = authority.sign("replay");
    let (mut old, old_key) = (
        rcgen::CertificateParams::default(),
        rcgen::KeyPair::generate().unwrap(),
    );
    old.not_after = time::OffsetDateTime::now_utc() + time::Duration::DAY;
    std::fs::write(&cert, old.self_signed(&old_key).unwrap().pem()).unwrap();
    std::fs::write(&key, old_key.serialize_pem()).unwrap();
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let replay = &mut deployment.cells[0].replay;
    for (flag, value) in [
        ("--tls-listen", &free_address()),
        ("--tls-cert", &cert),
        ("--tls-key", &key),
    ] {
        replay.set_flag(flag, value);
    }
    replay.restart().await;
    deployment
        .wait_for("certificate", &cert)
        .await
        .advises("replace the file");
    authority.sign("replay");
    deployment.wait_until_well().await;
}
