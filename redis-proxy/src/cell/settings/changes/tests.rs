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
        Changes::new(server_with("10"), &SettingsTable::default(), 0),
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
fn h32_a_queued_change_is_read_before_exec_only_if_multi_was_refused() {
    for is_refused in [false, true] {
        let (mut changes, mut connection) = forwarded([
            Step::BeginsTransaction,
            Step::Queues(hz()),
            Step::EndsTransaction { executes: false },
        ]);
        connection.on_reply(&mut changes, 1, is_refused);
        (2..=3).for_each(|number| connection.on_reply(&mut changes, number, false));
        let names = changes.begin_check(BootTime::default());
        assert_eq!((names.len(), connection.bytes), (usize::from(is_refused), 0));
    }
}

#[test]
fn h32_a_change_that_is_only_queued_is_recorded_after_exec() {
    let (mut changes, mut connection) =
        forwarded([Step::OnlyQueues(hz()), Step::EndsTransaction { executes: true }]);
    connection.on_reply(&mut changes, 1, false);
    assert!(!commits(&mut changes, 0, "10"));
    connection.on_reply(&mut changes, 2, false);
    assert!(commits(&mut changes, 0, "10"));
    assert_eq!(connection.bytes, 0);
}

#[test]
fn a_refused_command_records_nothing() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    assert!(!commits(&mut changes, 0, "10"));
    connection.on_reply(&mut changes, 1, true);
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn h37_a_change_that_runs_after_its_supposed_reply_is_recorded() {
    let (mut changes, mut connection) = forwarded([Step::Changes(hz())]);
    connection.on_unproven_reply(&mut changes, 1, true, BootTime::default());
    assert!(!commits(&mut changes, 0, "10"));
    assert!(commits(&mut changes, 1, "20"));
}

#[test]
fn h37_an_unproven_reply_closes_a_users_connections_only_if_the_servers_count_has_changed() {
    for (is_error, executed) in [(false, 0), (true, 1)] {
        let (mut changes, mut connection) = forwarded([Step::Changes(vec![Change::Closes("app".into())])]);
        connection.on_unproven_reply(&mut changes, 1, is_error, BootTime::default());
        changes.on_count(executed);
        changes.begin_check(BootTime::default());
        assert_eq!(changes.compare(None, None).closed_users.len() as u64, executed);
    }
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

/// Returns a session whose server has the user `ann` with these rules, after it has forwarded `all`.
fn with_ann(rules: &str, number: Option<u64>, all: Vec<Change>) -> (Changes, ConnectionChanges) {
    let known = Values::from([(SettingName::User("ann".into()), rules.into())]);
    let mut changes = Changes::new(known, &SettingsTable::default(), 0);
    let (mut connection, step) = (ConnectionChanges::default(), Step::Changes(all));
    connection.on_forward(&mut changes, Forwarded { number, step });
    (changes, connection)
}

/// Returns the numbers of entries and closings that a check commits.
fn check_ann(changes: &mut Changes) -> (usize, usize) {
    changes.begin_check(BootTime::default());
    let edit = changes.compare(
        Some(&Values::from([(SettingName::User("ann".into()), "on".into())])),
        None,
    );
    (edit.entries.len(), edit.closed_users.len())
}

#[test]
fn h32_a_command_without_a_known_reply_counts_once_the_server_has_executed_one() {
    let all = vec![
        Change::Value(SettingName::User("ann".into())),
        Change::Closes("ann".into()),
    ];
    let (mut changes, _connection) = with_ann("", None, all);
    assert!(changes.needs_count());
    changes.on_count(0);
    assert_eq!(check_ann(&mut changes), (0, 0));
    changes.on_count(1);
    assert_eq!(check_ann(&mut changes), (1, 1));
    assert_eq!(changes.undo(), [], "the earlier rules are unknown");
}

#[test]
fn h32_a_reset_closes_a_user_only_if_it_loses_a_channel() {
    for (rules, kept, closings) in [
        ("on &a", "&b", 1),
        ("on &a", "&a", 0),
        ("on (&a)", "&*", 0),
        ("on", "&b", 0),
    ] {
        let reset = Change::ResetsChannels("ann".into(), vec![kept.into()]);
        let (mut changes, mut connection) = with_ann(rules, Some(1), vec![reset]);
        connection.on_reply(&mut changes, 1, false);
        assert_eq!(check_ann(&mut changes).1, closings, "{rules} {kept}");
    }
}

#[test]
fn a_queued_name_is_not_read_at_every_barrier() {
    let (mut changes, mut connection) = forwarded([Step::Queues(hz())]);
    connection.on_reply(&mut changes, 1, false);
    commits(&mut changes, 0, "10");
    assert_eq!(changes.begin_check(BootTime::default()), []);
}

#[test]
fn no_password_is_removable_until_a_nopass_is_checked() {
    let (name, now) = (SettingName::User("ann".into()), BootTime::default());
    let known = Values::from([(name.clone(), b"on #aa".to_vec())]);
    let mut changes = Changes::new(known, &SettingsTable::default(), 0);
    let mut connection = ConnectionChanges::default();
    let step = Step::Changes(vec![Change::Value(name), Change::DropsPasswords("ann".into())]);
    connection.on_forward(
        &mut changes,
        Forwarded {
            number: Some(1),
            step,
        },
    );
    let removable_after_check = |changes: &mut Changes| {
        changes.begin_check(now);
        changes.end_check(SettingsEdit::default());
        changes.removable_passwords(b"ann", now).len()
    };
    assert_eq!(removable_after_check(&mut changes), 0);
    connection.on_reply(&mut changes, 1, true);
    assert_eq!(removable_after_check(&mut changes), 1);
}
