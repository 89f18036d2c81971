//! Tests capture (the proxy's reading of the replication stream) between a real redis-server and a real journal node. The journal gets the
//! same bytes wherever the link is cut. Capture never reads from another server and never skips a gap.

mod in_process;
#[expect(dead_code, reason = "the proxy's own tests use the rest")]
#[path = "../../../redis-proxy/tests/fake_journal/server.rs"]
mod server;

use bytes::BytesMut;
use in_process::{CaptureSetup, target, write_varied_commands};
use redoubt_env::Env;
use redoubt_proxy::session::EndReason;
use redoubt_proxy::session::capture::link::{AttachError, Link, Target};
use redoubt_proxy::session::capture::overlap::{self, OverlapError};
use redoubt_proxy::upstream::Control;
use redoubt_types::limits::BACKLOG_BYTES;
use redoubt_types::{Offset, ReplId, RunId};
use server::Server;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a command whose words are separated by spaces, and waits for its reply.
async fn call(control: &mut Control, line: &str) {
    let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    control.call(&args, TIMEOUT).await.unwrap();
}

async fn attach_at(env: &Env, target: &Target, from: Offset) -> Link {
    let mut target = target.clone();
    target.from = from;
    Link::attach(env, &target).await.unwrap().0
}

async fn read_at_least(env: &Env, link: &mut Link, len: usize) -> BytesMut {
    let mut seen = BytesMut::new();
    while seen.len() < len {
        seen.reserve(64 * 1024);
        let read = env.timeout(TIMEOUT, link.read(&mut seen)).await;
        assert_ne!(read.unwrap().unwrap(), 0);
    }
    seen
}

#[tokio::test]
async fn a_link_resumes_after_a_cut_with_identical_bytes() {
    let env = Env::real();
    let server = Server::start(&env).await;
    let at_start = target(&env, &server).await;
    let (mut whole, _) = Link::attach(&env, &at_start).await.unwrap();
    let mut writer = server.control(&env).await;
    let (mut cut, mut resumes) = (BytesMut::new(), 0usize);
    for round in 0..20 {
        write_varied_commands(&mut writer, round).await;
        let from = at_start.from.advance(cut.len() as u64);
        let mut link = attach_at(&env, &at_start, from).await;
        // Read an arbitrary part of the available bytes, so that the link is dropped in the middle of a command.
        let target_len = cut.len() + 1 + (round * 977) % 4000;
        while cut.len() < target_len {
            let mut piece = BytesMut::with_capacity((target_len - cut.len()).min(700));
            match env
                .timeout(Duration::from_millis(50), link.read(&mut piece))
                .await
            {
                Ok(read) => assert_ne!(read.unwrap(), 0),
                Err(_) => break,
            }
            cut.extend_from_slice(&piece);
        }
        resumes += 1;
    }
    let seen = read_at_least(&env, &mut whole, cut.len()).await;
    assert!(cut.len() > 20_000 && resumes == 20, "{} bytes", cut.len());
    assert_eq!(
        cut,
        seen[..cut.len()],
        "what was read in pieces is not what was read whole"
    );
}

#[tokio::test]
async fn h09_a_link_is_proved_by_run_id_and_role_before_it_is_used() {
    let env = Env::real();
    let server = Server::start(&env).await;
    let valid_target = target(&env, &server).await;
    let other = Target {
        run_id: RunId::from_random([9; 20]),
        ..valid_target.clone()
    };
    assert!(matches!(
        Link::attach(&env, &other).await,
        Err(AttachError::Other(_))
    ));
    let mut control = server.control(&env).await;
    call(&mut control, "REPLICAOF 127.0.0.1 1").await;
    assert!(matches!(
        Link::attach(&env, &valid_target).await,
        Err(AttachError::Other(_))
    ));
    let gone = Target {
        upstream: "127.0.0.1:1".to_owned().into(),
        ..valid_target
    };
    assert!(matches!(
        Link::attach(&env, &gone).await,
        Err(AttachError::Gone(_))
    ));
}

#[tokio::test]
async fn a_full_sync_is_never_taken() {
    let env = Env::real();
    let server = Server::start(&env).await;
    let valid_target = target(&env, &server).await;
    for (case, wrong) in [
        (
            "another history",
            Target {
                under: ReplId::from_random([9; 20]),
                ..valid_target.clone()
            },
        ),
        (
            "past the end",
            Target {
                from: valid_target.from.advance(1_000_000),
                ..valid_target.clone()
            },
        ),
    ] {
        let refused = Link::attach(&env, &wrong).await;
        assert!(matches!(refused, Err(AttachError::NotContinued(_))), "{case}");
    }
    assert!(Link::attach(&env, &valid_target).await.is_ok());
}

#[tokio::test]
async fn capture_does_not_wait_for_a_delayed_full_sync() {
    let env = Env::real();
    let server = Server::start(&env).await;
    let mut control = server.control(&env).await;
    call(&mut control, "CONFIG SET repl-diskless-sync-delay 600").await;
    let valid_target = target(&env, &server).await;
    let from = valid_target.from.advance(1_000_000);
    let refused = Link::attach(&env, &Target { from, ..valid_target }).await;
    assert!(matches!(refused, Err(AttachError::NotContinued(_))));
}

#[tokio::test]
async fn h11_a_busy_script_is_waited_for() {
    let env = Env::real();
    let server = Server::start(&env).await;
    let valid_target = target(&env, &server).await;
    let mut busy = server.control(&env).await;
    let script = env.spawn(async move {
        let _ = busy.call(&[b"EVAL", b"while true do end", b"0"], TIMEOUT).await;
    });
    let mut control = server.control(&env).await;
    let mut attempts = 0;
    let refused = loop {
        match Link::attach(&env, &valid_target).await {
            Err(refused) => break refused,
            Ok(_) => attempts += 1,
        }
        assert!(attempts < 1000, "the script never kept the server busy");
    };
    assert!(matches!(refused, AttachError::NotNow(_)), "{refused}");
    call(&mut control, "SCRIPT KILL").await;
    env.timeout(TIMEOUT, script).await.unwrap();
    assert!(Link::attach(&env, &valid_target).await.is_ok());
}

#[tokio::test]
async fn a_session_survives_cut_links_and_the_journal_has_the_masters_bytes() {
    let setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    call(
        &mut writer,
        &format!("CONFIG SET repl-backlog-size {BACKLOG_BYTES}"),
    )
    .await;
    for round in 0..30 {
        write_varied_commands(&mut writer, round).await;
        if round % 3 == 0 {
            call(&mut writer, "CLIENT KILL TYPE replica").await;
        }
    }
    let end = setup.final_offset(&mut writer).await;
    setup.wait_committed(end).await;
    assert_eq!(setup.session.ended(), None);
    let wanted = end.since(setup.target.from).unwrap() as usize;
    let (mut whole, _) = Link::attach(&setup.env, &setup.target).await.unwrap();
    let seen = read_at_least(&setup.env, &mut whole, wanted).await;
    let journal = setup.journal_bytes(end).await;
    assert_eq!(journal.len(), wanted);
    assert_eq!(journal[..], seen[..wanted]);
}

#[tokio::test]
async fn h03_a_value_larger_than_an_entry_arrives_whole() {
    let setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    let big = vec![b'v'; 5 * 1024 * 1024];
    call(&mut writer, "SET before 1").await;
    writer.call(&[b"SET", b"big", &big], TIMEOUT).await.unwrap();
    call(&mut writer, "SET after 1").await;
    let end = setup.offset().await;
    setup.wait_committed(end).await;
    let tail = setup.client.describe(TIMEOUT).await.unwrap().position;
    assert_eq!((tail.tail, tail.pending_end), (end, end));
}

#[tokio::test]
async fn h12_capture_never_acknowledges_more_than_is_committed() {
    let mut setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    write_varied_commands(&mut writer, 1).await;
    let before = setup.offset().await;
    setup.wait_committed(before).await;
    setup.wait_acked(before).await;
    setup.stop_journal().await;
    // Nothing can be committed any more.
    let committed = setup.session.hold.committed();
    write_varied_commands(&mut writer, 2).await;
    let after = setup.offset().await;
    assert!(committed < after);
    // Wait long enough for several periodic ACKs. No ACK may exceed the committed offset.
    for _ in 0..25 {
        let acked = setup.acked_offset().await;
        assert!(
            acked <= Some(committed),
            "{acked:?} were acknowledged, {committed} are committed"
        );
        setup.env.sleep(Duration::from_millis(100)).await;
    }
    setup.start_journal().await;
    setup.wait_committed(after).await;
    setup.wait_acked(after).await;
}

#[tokio::test]
async fn h12_clients_are_held_back_while_capture_is_down() {
    let mut setup = CaptureSetup::new().await;
    assert!(!*setup.session.pressure.watch().borrow());
    setup.server.kill();
    let mut pressure = setup.session.pressure.watch();
    setup
        .env
        .timeout(TIMEOUT, pressure.wait_for(|on| *on))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        setup.session.ended(),
        None,
        "a cut link is not a change of server"
    );
}

#[tokio::test]
async fn h13_a_backlog_that_was_overrun_while_capture_was_cut_ends_the_session() {
    let mut setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    call(&mut writer, "CONFIG SET repl-backlog-size 16384").await;
    write_varied_commands(&mut writer, 1).await;
    setup.wait_committed(setup.offset().await).await;
    // Use one transaction, so that capture can't reconnect before the backlog is overwritten.
    let big = vec![b'v'; 1024 * 1024];
    call(&mut writer, "MULTI").await;
    call(&mut writer, "CLIENT KILL TYPE replica").await;
    writer.call(&[b"SET", b"big", &big], TIMEOUT).await.unwrap();
    call(&mut writer, "EXEC").await;
    let reason = setup.wait_for_end().await;
    assert!(matches!(reason, EndReason::CaptureLost(_)), "{reason}");
}

#[tokio::test]
async fn h09_a_second_promotion_of_the_master_ends_the_session() {
    let mut setup = CaptureSetup::new().await;
    let mut control = setup.server.control(&setup.env).await;
    call(&mut control, "REPLICAOF 127.0.0.1 1").await;
    call(&mut control, "REPLICAOF NO ONE").await;
    let reason = setup.wait_for_end().await;
    assert!(matches!(reason, EndReason::ServerChanged(_)), "{reason}");
}

#[tokio::test]
async fn a_stopping_proxy_commits_the_last_bytes_of_a_dead_master() {
    let mut setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    write_varied_commands(&mut writer, 3).await;
    let end = setup.final_offset(&mut writer).await;
    setup.server.kill();
    setup.stop();
    assert_eq!(setup.wait_for_end().await, EndReason::Shutdown);
    assert_eq!(setup.client.describe(TIMEOUT).await.unwrap().position.tail, end);
}

#[tokio::test]
async fn h16_the_overlap_is_compared_with_the_journals_own_bytes() {
    let setup = CaptureSetup::new().await;
    let mut writer = setup.server.control(&setup.env).await;
    write_varied_commands(&mut writer, 4).await;
    let end = setup.offset().await;
    setup.wait_committed(end).await;
    let CaptureSetup { env, client, .. } = &setup;
    let from = Offset::new(end.get() - 1000);
    let mut link = attach_at(env, &setup.target, from).await;
    assert_eq!(overlap::compare(env, client, &mut link, from, end).await, Ok(()));
    // Compare the journal with another server's bytes at the same offsets.
    let stranger = Server::start(env).await;
    let stranger_target = target(env, &stranger).await;
    let mut control = stranger.control(env).await;
    control
        .call(&[b"SET", b"k", &vec![b'z'; 200_000]], TIMEOUT)
        .await
        .unwrap();
    let from = stranger_target.from.advance(10_000);
    let to = from.advance(1000);
    let mut link = attach_at(env, &stranger_target, from).await;
    write_varied_commands(&mut writer, 5).await;
    setup.wait_committed(setup.offset().await).await;
    let differs = overlap::compare(env, client, &mut link, from, to).await;
    assert!(
        matches!(differs, Err(OverlapError::Differs { .. })),
        "{differs:?}"
    );
}

#[test]
fn catches_the_planted_bugs_of_capture() {
    for (test, bug) in [
        (
            "h12_capture_never_acknowledges_more_than_is_committed",
            "h12_ack_captured",
        ),
        (
            "h12_clients_are_held_back_while_capture_is_down",
            "h12_forward_while_down",
        ),
        (
            "a_write_larger_than_a_replicas_buffer_is_captured_whole",
            "replicas_output_is_limited",
        ),
    ] {
        redoubt_env::planted::assert_catches(test, bug);
    }
}

/// A script writes more at once than the server's output buffer limit allows for a replica.
#[tokio::test]
async fn a_write_larger_than_a_replicas_buffer_is_captured_whole() {
    const MB: usize = 64;
    let setup = CaptureSetup::new().await;
    let mut control = setup.server.control(&setup.env).await;
    let limit: &[&[u8]] = &[
        b"CONFIG",
        b"SET",
        b"client-output-buffer-limit",
        b"replica 8mb 8mb 1",
    ];
    assert_eq!(control.call(limit, TIMEOUT).await.unwrap().as_str(), Some("OK"));
    // Capture applies the settings that it needs each time it connects.
    let before = setup.acked_offset().await;
    assert!(before.is_some(), "capture is no replica");
    call(&mut control, "CLIENT KILL TYPE replica").await;
    call(&mut control, "SET k v").await;
    setup.wait_acked(setup.offset().await).await;
    let script = "for n = 1, tonumber(ARGV[1]) do redis.call('SET', 'k:' .. n, ARGV[2]) end return 1";
    let (n, value) = (MB.to_string(), vec![b'v'; 1 << 20]);
    let written = control
        .call(&[b"EVAL", script.as_bytes(), b"0", n.as_bytes(), &value], TIMEOUT)
        .await;
    assert_eq!(written.unwrap().as_int(), Some(1));
    setup.wait_committed(setup.offset().await).await;
    assert_eq!(setup.session.ended(), None);
}
