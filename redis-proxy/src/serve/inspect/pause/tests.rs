use super::*;
use crate::session::pause::Pause;
use crate::test_support::{at, entry, head};
use redoubt_resp::reply::Value;

#[test]
fn pause_commands_are_parsed_as_the_server_parses_them() {
    use PauseAction::{Asks, Odd, Wrong};
    use PauseKind::{All, Write};
    let pauses = |kind, ms| Some(Asks(PauseRequest::Pause(kind, ms)));
    for (line, want) in [
        ("CLIENT PAUSE 100", pauses(All, 100)),
        ("client pause 0 all", pauses(All, 0)),
        ("CLIENT Pause 7 Write", pauses(Write, 7)),
        ("CLIENT PAUSE 9223372036854775807", pauses(All, i64::MAX as u64)),
        ("CLIENT UNPAUSE", Some(Asks(PauseRequest::Unpause))),
        ("CLIENT UNPAUSE x", Some(Wrong)),
        ("CLIENT PAUSE", Some(Wrong)),
        ("CLIENT PAUSE 01", Some(Wrong)),
        ("CLIENT PAUSE +1", Some(Wrong)),
        ("CLIENT PAUSE -1", Some(Wrong)),
        ("CLIENT PAUSE x y z", Some(Wrong)),
        ("CLIENT PAUSE 9223372036854775808", Some(Wrong)),
        ("CLIENT PAUSE 1 x", Some(Wrong)),
        // Valkey 9.1 accepts this form.
        ("CLIENT PAUSE 1 2 3", Some(Odd)),
        ("CLIENT LIST", None),
        ("CLIENT", None),
        ("PAUSE 1", None),
    ] {
        assert_eq!(classify_pause_command(&head(line)), want, "{line}");
    }
    let hidden = RequestHead::new(vec!["CLIENT".into(), "PAUSE".into()], 3);
    assert_eq!(classify_pause_command(&hidden), Some(Odd));
}

#[test]
fn a_marker_code_decodes_to_its_request() {
    for request in [
        PauseRequest::Unpause,
        PauseRequest::Pause(PauseKind::All, 0),
        PauseRequest::Pause(PauseKind::Write, i64::MAX as u64),
    ] {
        assert_eq!(PauseRequest::of_code(&request.code()), Some(request));
        assert!(
            request.code().len() <= 64,
            "a marker's code has 64 letters at most"
        );
    }
    assert_eq!(PauseRequest::of_code("07"), None);
}

#[test]
fn the_latest_end_and_the_stronger_kind_win() {
    let pause = Pause::default();
    let now = |pause: &Pause| pause.paused.borrow().map(|p| (p.kind, p.until));
    pause.apply(PauseRequest::Pause(PauseKind::Write, 100), at(0));
    pause.apply(PauseRequest::Pause(PauseKind::All, 50), at(10));
    assert_eq!(now(&pause), Some((PauseKind::All, at(100))));
    pause.apply(PauseRequest::Pause(PauseKind::Write, 500), at(20));
    assert_eq!(now(&pause), Some((PauseKind::All, at(520))));
    // An expired pause does not count.
    pause.apply(PauseRequest::Pause(PauseKind::Write, 1), at(520));
    assert_eq!(now(&pause), Some((PauseKind::Write, at(521))));
    pause.apply(PauseRequest::Unpause, at(520));
    assert_eq!(now(&pause), None);
}

#[test]
fn the_command_table_decides_which_commands_may_write() {
    let function = [
        entry("function|load", "write", 0, &[]),
        entry("function|list", "", 0, &[]),
    ];
    let writes = WriteCommands::of(&Value::Array(vec![
        entry("set", "write denyoom", 0, &[]),
        entry("get", "readonly fast", 0, &[]),
        entry("function", "", 0, &function),
    ]));
    for line in ["SET k v", "Function Load x", "EVAL x 0", "pfcount x"] {
        assert!(writes.may_write(&head(line)), "{line}");
    }
    for line in ["GET k", "FUNCTION LIST", "FUNCTION", "EVAL_RO x 0", "NONE"] {
        assert!(!writes.may_write(&head(line)), "{line}");
    }
}
