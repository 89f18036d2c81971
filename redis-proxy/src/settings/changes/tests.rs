use super::*;

fn hz() -> Vec<Change> {
    vec![Change::Value(SettingName::Parameter("hz".into()))]
}

fn server_with(value: &str) -> Values {
    names_in(&hz()).map(|name| (name.clone(), value.into())).collect()
}

/// Returns a session whose server has `hz 10`, and a connection that has forwarded `steps`.
fn forwarded(steps: impl IntoIterator<Item = Step>) -> (Changes, ConnectionChanges) {
    let (mut changes, mut connection) = (
        Changes::new(server_with("10"), &SettingsTable::default()),
        ConnectionChanges::default(),
    );
    for (number, step) in (1..).map(Some).zip(steps) {
        connection.on_forward(&mut changes, Forwarded { number, step });
    }
    (changes, connection)
}

/// Runs a check at `second`, while the server has `value`. Returns whether the check commits that value.
fn commits(changes: &mut Changes, second: u64, value: &str) -> bool {
    changes.begin_check(BootTime::new(Duration::from_secs(second)));
    let edit = changes.compare(None, Some(&server_with(value)));
    let has_value = edit.entries.iter().any(|entry| entry.value == Some(value.into()));
    changes.end_check(edit);
    has_value
}

#[test]
fn h32_an_accepted_command_is_recorded_although_it_changes_nothing() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    connection.on_reply(&mut changes, 1, false);
    assert!(commits(&mut changes, 0, "10"));
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn a_refused_command_records_nothing() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    assert!(!commits(&mut changes, 0, "10"));
    connection.on_reply(&mut changes, 1, true);
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn h32_a_change_is_recorded_before_its_reply_is_read() {
    let (mut changes, _connection) = forwarded([Step::Changes(hz())]);
    assert!(commits(&mut changes, 0, "20"));
}

#[test]
fn h32_a_transaction_is_recorded_after_its_end() {
    let (mut changes, mut connection) =
        forwarded([Step::Queues(hz()), Step::EndsTransaction { executes: true }]);
    connection.on_reply(&mut changes, 1, false);
    assert!(commits(&mut changes, 0, "10"));
    connection.on_reply(&mut changes, 2, false);
    assert!(commits(&mut changes, 0, "20"));
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn h32_a_reply_during_a_check_gets_the_next_check() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    changes.begin_check(BootTime::default());
    connection.on_reply(&mut changes, 1, false);
    changes.end_check(SettingsEdit::default());
    assert!(commits(&mut changes, 0, "20"));
}

#[test]
fn h32_a_commit_with_an_unknown_outcome_is_repeated_although_the_value_is_back() {
    let (mut changes, _connection) = forwarded([Step::Changes(hz())]);
    changes.begin_check(BootTime::default());
    changes.compare(None, Some(&server_with("20")));
    assert!(commits(&mut changes, 0, "10"));
}

#[test]
fn a_closed_connection_is_watched_for_a_while() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    connection.on_close(&mut changes, BootTime::default());
    assert!(!commits(&mut changes, 0, "10"));
    assert!(commits(&mut changes, 60, "20"));
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn an_undo_restores_known_values_and_deletes_no_user_that_the_proxy_could_not_read() {
    let (mut changes, _connection) = forwarded([
        Step::Changes(hz()),
        Step::Changes(vec![Change::Value(SettingName::User("a".into()))]),
    ]);
    assert_eq!(
        Vec::from_iter(changes.undo().into_iter().map(|entry| entry.value)),
        [Some("10".into())]
    );
}

#[test]
fn unanswered_changes_are_bounded() {
    let (_, connection) = forwarded((0..40_000).map(|_| Step::Changes(hz())));
    assert!(connection.is_overloaded());
}

#[test]
fn h32_only_an_executed_command_closes_connections_or_adds_unlisted_events() {
    let events = SettingName::Parameter(EVENTS.into());
    let all = || {
        let closes = Change::Closes("ann".into());
        vec![
            Change::Value(events.clone()),
            Change::UnlistedEvents("n".into()),
            closes,
        ]
    };
    for (executes, value, closed) in [(true, "AKEn", 1), (false, "AKE", 0)] {
        let (mut changes, mut connection) =
            forwarded([Step::Queues(all()), Step::EndsTransaction { executes }]);
        (1..=2).for_each(|number| connection.on_reply(&mut changes, number, false));
        changes.begin_check(BootTime::default());
        let edit = changes.compare(None, Some(&Values::from([(events.clone(), "AKE".into())])));
        assert_eq!(
            (edit.entries[0].value.clone(), edit.closed_users.len()),
            (Some(value.into()), closed)
        );
        assert_eq!(connection.bytes, 0);
    }
}
