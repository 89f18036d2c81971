//! Tests the takeover's hazards. Each test plays a *table*, which is a list of events with the expected actions. Another test checks that
//! the tables catch the planted bugs.

use super::*;

/// Returns the first rows of a table. They end while the server is receiving the journal, after epoch 2 was granted at tail 500.
fn about_to_be_fed() -> Vec<(Event, &'static str)> {
    vec![
        (Event::Started, "look"),
        (inspected(replica(50, 2, 500)), "acquire"),
        (granted(2, served_by(40)), "look"),
        (inspected(replica(50, 2, 400)), "prepare"),
        (Event::Done, "wait"),
        (Event::Done, "look"),
    ]
}

#[test]
fn h16_a_replica_without_all_data_is_not_promoted() {
    let mut loading_failed = replica(50, 2, 500);
    loading_failed.replication.link_up = false;
    let mut syncing = replica(50, 2, 500);
    syncing.replication.sync_in_progress = true;
    let mut loading = replica(50, 2, 500);
    loading.server.loading = true;
    let mut unapplied = replica(50, 2, 500);
    unapplied.replication.slave_repl_offset = Some(Offset::new(450));
    for state in [loading_failed, syncing, loading, unapplied, replica(50, 2, 499)] {
        let mut core = core();
        core.play(&about_to_be_fed());
        core.play(&[(inspected(state), "wait"), (Event::Done, "look")]);
        core.play(&[(inspected(replica(50, 2, 500)), "record session 2 at 500")]);
    }
    // This server is at the tail, but it does not yet have the journal's newest replid, which begins exactly at the tail.
    core().play(&[
        (Event::Started, "look"),
        (inspected(replica(50, 1, 500)), "acquire"),
        (
            granted(2, last_writer(record(1, 40, 500), &[(1, 0), (2, 500)], 500)),
            "look",
        ),
        (inspected(replica(50, 1, 500)), "prepare"),
        (Event::Done, "wait"),
        (Event::Done, "look"),
        (inspected(replica(50, 2, 500)), "record session 2 at 500"),
    ]);
    // Each of these servers has changed since the takeover began.
    for (state, action) in [
        (replica(51, 2, 500), "begin again"),
        (replica(50, 2, 501), "release 2"),
        (master(50, 3, Some((2, 500)), 500), "begin again"),
    ] {
        let mut core = core();
        core.play(&about_to_be_fed());
        core.play(&[(inspected(state), action)]);
        assert!(!core.holds_epoch());
    }
}

#[test]
fn h16_the_check_is_made_again_right_before_the_promotion() {
    let mut core = core();
    core.play(&about_to_be_fed());
    core.play(&[
        (inspected(replica(50, 2, 500)), "record session 2 at 500"),
        (Event::Done, "promote 2 at 500"),
        (Event::NotPromoted("its link went down".into()), "begin again"),
        (Event::Done, "look"),
    ]);
}

#[test]
fn h16_a_differing_overlap_is_refused_and_the_lease_released() {
    let mut core = core();
    core.play(&first_start()[..7]);
    core.play(&[
        (Event::CaptureDiffers("byte 3".into()), "release 1"),
        (Event::Done, "refused"),
        (Event::Done, "look"),
        // The server stays refused, even after another cell has taken over and the server has received more of the journal.
        (inspected(replica(50, 2, 500)), "refused"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "acquire"),
    ]);
}

#[test]
fn h17_a_replica_that_skipped_commands_is_not_promoted() {
    let mut core = core();
    core.play(&about_to_be_fed());
    let mut skipped = replica(50, 2, 500);
    skipped.server.unexpected_error_replies = Some(3);
    core.play(&[
        (inspected(skipped), "release 2"),
        (Event::Done, "refused"),
        (Event::Done, "look"),
        // No further epoch is acquired for the same process, even if it now reports no skipped commands.
        (inspected(replica(50, 2, 500)), "refused"),
        (Event::Done, "look"),
        (inspected(replica(51, 2, 500)), "acquire"),
    ]);
}

#[test]
fn h17_a_replica_incompatible_with_the_last_master_is_not_promoted() {
    let kinds: [fn(&mut ServerState); 4] = [
        |state| state.server.version = (7, 0, 14),
        |state| state.settings.databases = 4,
        |state| state.settings.read_only = false,
        |state| state.settings.ignores_maxmemory = false,
    ];
    for differs in kinds {
        let mut core = core();
        let other = |offset| {
            let mut state = replica(50, 2, offset);
            differs(&mut state);
            inspected(state)
        };
        let mut last = record(1, 40, 0);
        last.as_mut().unwrap().server = "redis 7.0.15, 16 databases".into();
        core.play(&[
            (Event::Started, "look"),
            (other(500), "acquire"),
            (granted(2, last_writer(last, &[(1, 0), (2, 0)], 500)), "look"),
            (other(500), "prepare"),
            (Event::Done, "release 2"),
            (Event::Done, "refused"),
            (Event::Done, "look"),
            (other(500), "refused"),
        ]);
    }
}

#[test]
fn h17_a_server_in_cluster_mode_fits_any_recorded_number_of_databases() {
    let mut state = replica(50, 2, 500);
    state.settings.databases = 0;
    assert_eq!(state.description(), "redis 7.0.15");
    for (server, fits) in [
        ("redis 7.0.15, 16 databases", true),
        ("redis 7.0.15, 1 databases", true),
        ("redis 7.0.15", true),
        ("redis 7.2.4, 1 databases", false),
    ] {
        let mut last = record(1, 40, 0).unwrap();
        last.server = server.into();
        assert_eq!(state.not_to_be_promoted(Some(&last)).is_none(), fits, "{server}");
    }
}

#[test]
fn h17_an_older_master_of_the_journals_history_is_not_even_fed() {
    let mut core = core();
    let mut stale = master(50, 1, None, 400);
    stale.server.version = (7, 0, 14);
    core.play(&[
        (Event::Started, "look"),
        (inspected(stale), "describe"),
        (
            described(last_writer(record(1, 40, 0), &[(1, 0), (2, 300)], 500)),
            "refused",
        ),
    ]);
}

/// Commands that were skipped before this takeover count too, because the server has been a replica since its start.
#[test]
fn h17_commands_that_were_skipped_long_ago_count_too() {
    let mut core = core();
    let skipped = |offset| {
        let mut state = replica(50, 2, offset);
        state.server.unexpected_error_replies = Some(40);
        state
    };
    core.play(&[
        (Event::Started, "look"),
        (inspected(skipped(500)), "acquire"),
        (granted(2, served_by(40)), "look"),
        (inspected(skipped(500)), "prepare"),
        (Event::Done, "release 2"),
        (Event::Done, "refused"),
    ]);
}

#[test]
fn h18_a_stalled_replica_releases_the_lease() {
    let mut core = core();
    core.play(&about_to_be_fed());
    let inspect_at =
        |core: &mut Takeover, s| summarize(&core.step(inspected(replica(50, 2, 450)), second(s)));
    assert_eq!(inspect_at(&mut core, 10), "wait", "it moves");
    core.step(Event::Done, second(12));
    assert_eq!(inspect_at(&mut core, 12), "wait");
    core.step(Event::Done, second(13));
    assert_eq!(inspect_at(&mut core, 13), "release 2");
    assert!(!core.holds_epoch());
    // The cell does not try to acquire the lease again until its server's offset advances, so other cells can take the lease.
    let journal = || described(served_by(40));
    core.play(&[
        (Event::Done, "begin again"),
        (Event::Done, "look"),
        (inspected(replica(50, 2, 450)), "describe"),
        (journal(), "refused"),
        (Event::Done, "look"),
        (inspected(replica(50, 2, 451)), "describe"),
        (journal(), "acquire"),
    ]);
}

#[test]
fn h26_a_cell_fed_from_another_journal_releases_the_lease() {
    let journal = || described(served_by(40));
    // A server that is fed from another journal has other replids. A server that is fed from the cluster as it was before a recovery has
    // the same replids, but more bytes.
    for (replid, offset) in [(9, 100), (2, 600), (1, 1)] {
        let mut core = core();
        core.play(&about_to_be_fed());
        core.play(&[
            (inspected(replica(50, replid, offset)), "release 2"),
            (Event::Done, "begin again"),
            (Event::Done, "look"),
            (inspected(replica(50, replid, offset + 14)), "describe"),
            (journal(), "refused"),
            (Event::Done, "look"),
            // The replay service now feeds the server from the right journal.
            (inspected(replica(50, 2, 300)), "describe"),
            (journal(), "acquire"),
        ]);
    }
}

/// Returns a grant whose previous writer had a lease of 3 s. That writer's clock is 500 ms ahead of the test's clock, which stands at
/// 1,000,000 ms.
fn granted_ahead(e: u64, last_writer: LastWriter) -> Event {
    let Event::Granted(mut g) = granted(e, last_writer) else {
        panic!()
    };
    (g.previous_wall, g.previous_lease) = (WallTime::from_ms(1_000_500), Duration::from_secs(3));
    Event::Granted(g)
}

#[test]
fn h10_a_new_cell_waits_for_the_previous_writers_clock() {
    let mut core = core();
    core.play(&about_to_be_fed());
    let mut core = Takeover::new(REPLAY.to_owned());
    let fed = || inspected(replica(50, 2, 500));
    core.play(&[
        (Event::Started, "look"),
        (fed(), "acquire"),
        (granted_ahead(2, served_by(40)), "look"),
        (fed(), "prepare"),
        (Event::Done, "record session 2 at 500"),
        (Event::Done, "promote 2 at 500"),
        (
            promoted(master(50, 3, Some((2, 500)), 500)),
            "capture 2 at 500 overlap 40",
        ),
        (Event::Captured(id(3)), "record lineage 3 from 500"),
        (Event::Done, "wait"),
        (Event::Done, "serve 2 under 3"),
        // The same process does not wait again for its next epoch.
        (ended(EndReason::ServerChanged("killed".into())), "begin again"),
        (Event::Done, "look"),
        (fed(), "acquire"),
        (granted_ahead(3, served_by(40)), "look"),
        (fed(), "record session 3 at 500"),
        (Event::Done, "promote 2 at 500"),
        (
            promoted(master(50, 4, Some((2, 500)), 500)),
            "capture 2 at 500 overlap 40",
        ),
        (Event::Captured(id(4)), "record lineage 4 from 500"),
        (Event::Done, "serve 3 under 4"),
    ]);
}

#[test]
fn h10_a_long_wait_for_the_clock_ends_when_the_server_is_lost_or_the_clock_is_set() {
    let (fed, own) = (
        || inspected(replica(50, 2, 500)),
        || master(50, 3, Some((2, 500)), 500),
    );
    let Event::Granted(mut grant) = granted(2, served_by(40)) else {
        panic!()
    };
    grant.previous_wall = WallTime::from_ms(2_000_000);
    let waiting = || {
        let mut core = core();
        core.play(&[
            (Event::Started, "look"),
            (fed(), "acquire"),
            (Event::Granted(grant.clone()), "look"),
            (fed(), "prepare"),
            (Event::Done, "record session 2 at 500"),
            (Event::Done, "promote 2 at 500"),
            (promoted(own()), "capture 2 at 500 overlap 40"),
            (Event::Captured(id(3)), "record lineage 3 from 500"),
            (Event::Done, "wait"),
            (Event::Done, "look"),
            (inspected(own()), "wait"),
            (Event::Done, "look"),
        ]);
        core
    };
    waiting().play(&[(Event::Failed("connection refused".into()), "release 2")]);
    waiting().play(&[(inspected(replica(51, 2, 500)), "release 2")]);
    let mut after_ntp = second(8);
    after_ntp.wall = WallTime::from_ms(3_000_000);
    for (moment, seconds_left) in [(second(27), 3), (after_ntp, 0)] {
        let mut core = waiting();
        let last_part = core.step(inspected(own()), moment);
        assert!(
            matches!(last_part, Action::Wait { pause, .. } if pause == Duration::from_secs(seconds_left)),
            "{last_part}"
        );
        core.play(&[(Event::Done, "serve 2 under 3")]);
    }
}

#[test]
fn h10_an_unserved_epoch_does_not_skip_the_clock_wait() {
    let journal = || last_writer(record(1, 40, 500), &[(1, 0), (2, 0)], 500);
    let fed = || inspected(replica(50, 2, 500));
    core().play(&[
        (Event::Started, "look"),
        (fed(), "acquire"),
        (granted_ahead(2, journal()), "look"),
        (fed(), "prepare"),
        (Event::Done, "record session 2 at 500"),
        (Event::Done, "promote 2 at 500"),
        (Event::NotPromoted("its replay went".into()), "begin again"),
        (Event::Done, "look"),
        (fed(), "acquire"),
        (granted_ahead(3, journal()), "look"),
        (fed(), "record session 3 at 500"),
        (Event::Done, "promote 2 at 500"),
        (
            promoted(master(50, 3, Some((2, 500)), 500)),
            "capture 2 at 500 overlap 40",
        ),
        (Event::Captured(id(3)), "record lineage 3 from 500"),
        (Event::Done, "wait"),
        (Event::Done, "serve 3 under 3"),
    ]);
    // The cell also waits when it resumes a master that was promoted but has never served clients. The last writer that served clients may
    // have been another cell.
    core().play(&[
        (Event::Started, "look"),
        (inspected(master(40, 3, Some((2, 500)), 514)), "describe"),
        (described(journal()), "acquire"),
        (granted_ahead(2, journal()), "look"),
        (
            inspected(master(40, 3, Some((2, 500)), 514)),
            "capture 2 at 500 overlap 26",
        ),
        (Event::Captured(id(3)), "record session 2 at 500"),
        (Event::Done, "record lineage 3 from 500"),
        (Event::Done, "wait"),
        (Event::Done, "serve 2 under 3"),
    ]);
}

/// Turns on each planted bug in turn, and checks that the matching test fails.
#[cfg(feature = "planted-bugs")]
#[test]
fn catches_the_planted_bugs_of_the_takeover() {
    let first = "the_first_start_of_an_empty_cluster_takes_every_step";
    for (test, bug) in [
        (
            "hazards::h16_a_replica_without_all_data_is_not_promoted",
            "h16_promote_without_link",
        ),
        (
            "hazards::h16_a_differing_overlap_is_refused_and_the_lease_released",
            "poison_is_forgotten",
        ),
        (
            "resuming_is_decided_by_the_grants_own_record",
            "resume_stale_record",
        ),
        (first, "serve_before_lineage"),
        (first, "h13_no_backlog"),
    ] {
        redoubt_env::planted::assert_catches(&format!("takeover::core::tests::{test}"), bug);
    }
}

/// An *adoption* begins a journal with the data of a running server. Until a proxy serves that server, the server has writes that exist
/// nowhere else. So the takeover may only *resume* the adopted server: keep it as the master, and capture its writes from the journal's
/// tail. If the cell has any other server, the takeover must leave that server unchanged.
#[test]
fn h22_an_unserved_adopted_server_is_never_fed_or_replaced() {
    let adopted = || last_writer(None, &[(1, 0)], 500);
    let server = || inspected(master(50, 1, None, 520));
    let replica_of_adopted = || {
        let mut replica = replica(70, 1, 520);
        replica.replication.master_port = Some(6379);
        replica
    };
    let mut core = core();
    core.play(&[
        (Event::Started, "look"),
        (server(), "describe"),
        (described(adopted()), "acquire"),
        (lease_held(1000, "adopting"), "wait"),
        (Event::Done, "look"),
        (server(), "describe"),
        (described(adopted()), "acquire"),
        (granted(2, adopted()), "look"),
        (server(), "capture 1 at 500 overlap 20"),
        (Event::CaptureRefused("+FULLRESYNC".into()), "begin again"),
        (Event::Done, "look"),
        (server(), "describe"),
        (described(adopted()), "refused"),
        (Event::Done, "look"),
        (server(), "describe"),
        (described(adopted()), "acquire"),
        (lease_held(1000, "adopting"), "wait"),
        (Event::Done, "look"),
        // The server was restarted. Its old replid is now its secondary replid.
        (inspected(master(51, 9, Some((1, 530)), 530)), "describe"),
        (described(adopted()), "refused"),
        (Event::Done, "look"),
        // A replica that has been fed all of the journal.
        (inspected(replica(60, 1, 500)), "acquire"),
        (granted(3, adopted()), "look"),
        (inspected(replica(60, 1, 500)), "release 3"),
        (Event::Done, "refused"),
        (Event::Done, "look"),
        // The adopted server is more than `UNCOMMITTED_BYTES_MAX` bytes ahead of the journal, so the takeover refuses to resume it. If the
        // proxy served this server, a failover could lose all the writes that the journal still lacks.
        (inspected(master(50, 1, None, 500 + (1 << 26))), "describe"),
        (described(adopted()), "refused"),
        (Event::Done, "look"),
        (inspected(replica_of_adopted()), "describe"),
        (described(adopted()), "refused"),
    ]);
    super::core().play(&[
        (Event::Started, "look"),
        (server(), "describe"),
        (described(adopted()), "acquire"),
        (granted(4, adopted()), "look"),
        (server(), "capture 1 at 500 overlap 20"),
        (Event::Captured(id(1)), "record session 4 at 500"),
        // The session record fails. The takeover begins again instead of retrying, because the server may have cut the capture link by the
        // time of a retry.
        (Event::Failed("no quorum".into()), "begin again"),
        (Event::Done, "look"),
        (server(), "describe"),
        (described(adopted()), "acquire"),
        (granted(5, adopted()), "look"),
        (server(), "capture 1 at 500 overlap 20"),
        (Event::Captured(id(1)), "record session 5 at 500"),
        (Event::Done, "serve 5 under 1"),
    ]);
}
