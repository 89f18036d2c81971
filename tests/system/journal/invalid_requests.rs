//! Sends writer requests that each have one invalid field, while the cluster is under load. The journal must refuse each request with the
//! matching reason, and the load must not be affected.

use crate::support::raw_journal::{
    OTHER_CLUSTER, OTHER_ID, RawJournal, SET, append, assert_refused, changed, entry, refusal_of,
    send_modified_append, set_payload,
};
use redoubt_proto::v1;
use redoubt_proto::v1::Reason;
use redoubt_proto::v1::Reason::{
    Checksum, Fenced, Framing, Invalid, LeaseHeld, Lineage, Mismatch, NotLeader, UnknownJournal, WrongCluster,
};
use redoubt_types::Chain;
use redoubt_types::limits::ENTRY_PAYLOAD_BYTES_ACCEPTED;

type Corruption = Box<dyn Fn(&mut v1::AppendRequest)>;

/// Returns ways to make an append invalid. Each stays invalid even though the background load keeps writing.
fn wrong_appends() -> Vec<(&'static str, Reason, Corruption)> {
    fn wrong(
        case: &'static str,
        reason: Reason,
        corrupt: impl Fn(&mut v1::AppendRequest) + 'static,
    ) -> (&'static str, Reason, Corruption) {
        (case, reason, Box::new(corrupt))
    }
    vec![
        wrong("another cluster", WrongCluster, |r| {
            r.cluster_id = OTHER_CLUSTER.into()
        }),
        wrong("no cluster's name", WrongCluster, |r| {
            r.cluster_id = "\u{1}garbage".into()
        }),
        wrong("another journal", UnknownJournal, |r| r.journal = "other".into()),
        wrong("no entry", Invalid, |r| r.entry = None),
        wrong("no epoch", Invalid, |r| entry(r).epoch = 0),
        wrong("an old epoch", Fenced, |r| entry(r).epoch = 1),
        wrong("an epoch to come", Invalid, |r| entry(r).epoch += 1),
        wrong("the last epoch of all", Invalid, |r| entry(r).epoch = u64::MAX),
        wrong("a wrong CRC", Checksum, |r| entry(r).payload_crc ^= 1),
        wrong("a changed payload", Checksum, |r| {
            entry(r).payload = SET.to_ascii_uppercase().into();
        }),
        wrong("another replid", Lineage, |r| entry(r).replid = OTHER_ID.into()),
        wrong("no replid", Invalid, |r| entry(r).replid = "xyz".into()),
        wrong("an offset beyond the end", Mismatch, |r| {
            entry(r).start += 1 << 40
        }),
        wrong("an offset before the end", Mismatch, |r| entry(r).start -= 1),
        wrong("the offset 0", Mismatch, |r| entry(r).start = 0),
        wrong("another chain", Mismatch, |r| entry(r).chain ^= 1),
        wrong("the empty chain", Mismatch, |r| {
            entry(r).chain = Chain::EMPTY.get()
        }),
        wrong("an end beyond 2^64", Invalid, |r| entry(r).start = u64::MAX),
        wrong("a payload that is too large", Invalid, |r| {
            set_payload(r, vec![b'x'; ENTRY_PAYLOAD_BYTES_ACCEPTED + 1]);
        }),
    ]
}

#[tokio::test]
async fn an_append_with_an_invalid_field_gets_the_matching_refusal() {
    let mut raw = RawJournal::start().await;
    for (case, reason, corrupt) in wrong_appends() {
        let response = send_modified_append(&mut raw, corrupt).await;
        assert_refused(case, refusal_of(&response), reason);
        if reason == Mismatch {
            let at = refusal_of(&response)
                .and_then(|r| r.position)
                .expect("a mismatch names the position");
            assert!(at.pending_end > 0 && at.tail <= at.pending_end);
        }
    }
    // The journal detects bad framing only in an append that starts exactly at the journal's end. The load keeps moving that end, so retry
    // after a `Mismatch` refusal.
    let bad_payloads: [(&str, &[u8]); 6] = [
        ("an empty payload", b""),
        ("garbage", b"\x00\xff\x16\x03\x01garbage"),
        ("an inline command", b"SET evil! v\r\n"),
        ("nesting", b"*1\r\n*1\r\n*1\r\n$1\r\nx\r\n"),
        ("a count that is too large", b"*9999999999\r\n$3\r\nSET\r\n"),
        (
            "a length that is too large",
            b"*2\r\n$3\r\nSET\r\n$9999999999\r\nx",
        ),
    ];
    for (case, payload) in bad_payloads {
        let response = loop {
            let response = send_modified_append(&mut raw, |r| set_payload(r, payload.to_vec())).await;
            if refusal_of(&response).is_none_or(|r| r.reason() != Mismatch) {
                break response;
            }
        };
        assert_refused(case, refusal_of(&response), Framing);
    }
    // A follower refuses an append.
    let request = raw.valid_append().await;
    let responses = append(&mut raw.follower, vec![request]).await;
    assert_refused("an append to a follower", refusal_of(&responses[0]), NotLeader);
    // After an invalid append, the stream stays open and later appends still get responses.
    let (mut wrong, mut old) = (raw.valid_append().await, raw.valid_append().await);
    entry(&mut wrong).payload_crc ^= 1;
    entry(&mut old).epoch = 1;
    let responses = append(&mut raw.leader, vec![wrong.clone(), old, wrong]).await;
    let reasons: Vec<_> = responses
        .iter()
        .map(|a| refusal_of(a).map(v1::Refusal::reason))
        .collect();
    assert_eq!(reasons, [Some(Checksum), Some(Fenced), Some(Checksum)]);
    raw.assert_unaffected().await;
}

#[tokio::test]
async fn a_writer_request_with_an_invalid_field_gets_the_matching_refusal() {
    let mut raw = RawJournal::start().await;
    let d = raw.describe().await;
    let (cluster, epoch) = (d.cluster.to_string(), d.writer.epoch.unwrap().get());
    let holder = d.writer.holder.unwrap().get();
    let long = "x".repeat(1 << 20);

    let acquire = v1::AcquireWriterRequest {
        holder_address: String::new(),
        cluster_id: cluster.clone(),
        journal: "default".into(),
        holder: 77,
        holder_name: "evil".into(),
        lease_ms: 1000,
        sent_wall_ms: 1,
    };
    let acquires = [
        ("a held lease", LeaseHeld, acquire.clone()),
        ("no holder", Invalid, changed(&acquire, |r| r.holder = 0)),
        ("no lease", Invalid, changed(&acquire, |r| r.lease_ms = 0)),
        (
            "an endless lease",
            Invalid,
            changed(&acquire, |r| r.lease_ms = u64::MAX),
        ),
        (
            "a long name",
            Invalid,
            changed(&acquire, |r| r.holder_name = long.clone()),
        ),
        (
            "another cluster",
            WrongCluster,
            changed(&acquire, |r| r.cluster_id = OTHER_CLUSTER.into()),
        ),
        (
            "a journal that does not exist",
            UnknownJournal,
            changed(&acquire, |r| r.journal = "other".into()),
        ),
    ];
    for (case, reason, request) in acquires {
        use v1::acquire_writer_response::Outcome;
        let response = raw.leader.acquire_writer(request).await.unwrap().into_inner();
        let refused = match &response.outcome {
            Some(Outcome::Refused(refused)) => Some(refused),
            _ => None,
        };
        assert_refused(&format!("acquire, {case}"), refused, reason);
    }

    for (case, reason, epoch, holder) in [
        ("an old epoch", Fenced, 1, holder),
        ("another holder", Fenced, epoch, 77),
        ("an epoch to come", Invalid, epoch + 1, holder),
        ("no epoch", Invalid, 0, holder),
        ("no holder", Invalid, epoch, 0),
    ] {
        let (cluster_id, journal) = (cluster.clone(), "default".to_owned());
        let renew = v1::RenewWriterRequest {
            cluster_id,
            journal,
            epoch,
            holder,
            sent_wall_ms: 1,
            only_confirm: false,
        };
        let response = raw.leader.renew_writer(renew.clone()).await.unwrap().into_inner();
        assert_refused(&format!("renew, {case}"), response.refused.as_ref(), reason);
        let release = v1::ReleaseWriterRequest {
            ended_wall_ms: 0,
            cluster_id: renew.cluster_id,
            journal: renew.journal,
            epoch,
            holder,
        };
        let response = raw.leader.release_writer(release).await.unwrap().into_inner();
        assert_refused(&format!("release, {case}"), response.refused.as_ref(), reason);
    }

    let session = v1::Session {
        epoch,
        run_id: OTHER_ID.into(),
        at: 1 << 50,
        server: "redis".into(),
    };
    for (case, reason, session) in [
        ("missing", Invalid, None),
        ("an old epoch", Fenced, Some(changed(&session, |r| r.epoch = 1))),
        (
            "no run id",
            Invalid,
            Some(changed(&session, |r| r.run_id = "x".into())),
        ),
        (
            "a long name",
            Invalid,
            Some(changed(&session, |r| r.server = long.clone())),
        ),
        ("not at the tail", Lineage, Some(session)),
    ] {
        let (cluster_id, journal) = (cluster.clone(), "default".to_owned());
        let request = v1::RecordSessionRequest {
            cluster_id,
            journal,
            session,
        };
        let response = raw.leader.record_session(request).await.unwrap().into_inner();
        assert_refused(
            &format!("session record, {case}"),
            response.refused.as_ref(),
            reason,
        );
    }

    let step = v1::LineageStep {
        replid: OTHER_ID.into(),
        from: 1 << 50,
        epoch,
    };
    for (case, reason, step) in [
        ("missing", Invalid, None),
        ("an old epoch", Fenced, Some(changed(&step, |r| r.epoch = 1))),
        ("no epoch", Lineage, Some(changed(&step, |r| r.epoch = 0))),
        (
            "no replid",
            Invalid,
            Some(changed(&step, |r| r.replid = long.clone())),
        ),
        ("not at the tail", Lineage, Some(step)),
    ] {
        let (cluster_id, journal) = (cluster.clone(), "default".to_owned());
        let request = v1::RecordLineageRequest {
            cluster_id,
            journal,
            step,
        };
        let response = raw.leader.record_lineage(request).await.unwrap().into_inner();
        assert_refused(
            &format!("lineage record, {case}"),
            response.refused.as_ref(),
            reason,
        );
    }

    let report = v1::ReplicaReport {
        address: long.clone(),
        ..Default::default()
    };
    for (case, replay, replicas) in [
        ("a long name", long.clone(), Vec::new()),
        ("a long address", "r".to_owned(), vec![report]),
        (
            "too many",
            "r".to_owned(),
            vec![v1::ReplicaReport::default(); 100_000],
        ),
    ] {
        let (cluster_id, journal) = (cluster.clone(), "default".to_owned());
        let request = v1::ReportReplicasRequest {
            cluster_id,
            journal,
            replay,
            replicas,
            ..Default::default()
        };
        let request = v1::ReportReplayRequest {
            report: Some(request),
            ..Default::default()
        };
        let response = raw
            .reports
            .report_replay(request)
            .await
            .unwrap()
            .into_inner()
            .response
            .unwrap();
        assert_refused(&format!("report, {case}"), response.refused.as_ref(), Invalid);
    }
    assert_eq!(
        raw.describe().await.writer.epoch.unwrap().get(),
        epoch,
        "the writer was disturbed"
    );
    raw.assert_unaffected().await;
}
