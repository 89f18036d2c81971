use super::*;
use bytes::Bytes;
use redoubt_resp::reply::Value;

fn head(line: &str) -> RequestHead {
    let args: Vec<Bytes> = line
        .split(' ')
        .map(|w| Bytes::copy_from_slice(w.as_bytes()))
        .collect();
    RequestHead {
        arg_count: args.len(),
        args,
    }
}

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

#[test]
fn pause_commands_are_parsed_as_the_server_parses_them() {
    use PauseAction::{Asks, Odd, Wrong};
    for (line, want) in [
        (
            "CLIENT PAUSE 100",
            Some(Asks(PauseRequest::Pause(PauseKind::All, 100))),
        ),
        (
            "client pause 0 all",
            Some(Asks(PauseRequest::Pause(PauseKind::All, 0))),
        ),
        (
            "CLIENT Pause 7 Write",
            Some(Asks(PauseRequest::Pause(PauseKind::Write, 7))),
        ),
        (
            "CLIENT PAUSE 9223372036854775807",
            Some(Asks(PauseRequest::Pause(PauseKind::All, i64::MAX as u64))),
        ),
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
    let hidden = RequestHead {
        arg_count: 3,
        args: vec!["CLIENT".into(), "PAUSE".into()],
    };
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
    let word = |w: &str| Value::Bulk(Bytes::copy_from_slice(w.as_bytes()));
    let command = |name: &str, flags: &[&str], subcommands: Vec<Value>| {
        let mut fields = vec![Value::Int(0); 9];
        fields[0] = word(name);
        fields[2] = Value::Array(flags.iter().map(|f| word(f)).collect());
        fields.push(Value::Array(subcommands));
        Value::Array(fields)
    };
    let writes = WriteCommands::of(&Value::Array(vec![
        command("set", &["write", "denyoom"], vec![]),
        command("get", &["readonly", "fast"], vec![]),
        command(
            "function",
            &[],
            vec![
                command("function|load", &["write"], vec![]),
                command("function|list", &[], vec![]),
            ],
        ),
    ]));
    for line in ["SET k v", "Function Load x", "EVAL x 0", "pfcount x"] {
        assert!(writes.may_write(&head(line)), "{line}");
    }
    for line in ["GET k", "FUNCTION LIST", "FUNCTION", "EVAL_RO x 0", "NONE"] {
        assert!(!writes.may_write(&head(line)), "{line}");
    }
}
